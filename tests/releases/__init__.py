"""Checks the two promises to users against recordings of each release: its names keep working, and its data opens whole."""
