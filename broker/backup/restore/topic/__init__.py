"""The restore of one topic into the running cluster (docs/adr/0104)."""
