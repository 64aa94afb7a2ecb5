"""Keeps a Delta table current with a topic, exactly once (docs/adr/0129)."""
