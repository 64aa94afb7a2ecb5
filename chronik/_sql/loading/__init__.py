"""Writes rows to a topic as records that read back the same (docs/adr/0129)."""
