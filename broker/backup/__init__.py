"""Continuous backup of a cluster to a bucket, and its restore (ADR 93)."""
