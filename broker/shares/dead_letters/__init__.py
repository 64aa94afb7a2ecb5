"""Writes dead letters, and keeps the index of those that are open."""
