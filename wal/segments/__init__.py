"""Committed entries of a partition on disk: format, list, reads, rewrites and checks."""
