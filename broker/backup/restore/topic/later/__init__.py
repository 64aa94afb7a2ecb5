"""Keeps the records that came after the backup, when a restore replaces a topic (docs/adr/0146)."""
