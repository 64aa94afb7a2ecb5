"""The positions of groups and queues, from a backup into the running cluster (docs/adr/0125)."""
