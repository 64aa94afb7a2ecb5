"""The REST proxy: Confluent's API v2, and producing by v3 (docs/adr/0094)."""
