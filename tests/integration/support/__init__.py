"""Helpers for tests with real nodes."""
