"""Formats of the contents of records: JSON, and schemas from a registry."""
