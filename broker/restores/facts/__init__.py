"""Reads what a plan needs from the bucket and from the running cluster."""
