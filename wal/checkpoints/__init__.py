"""Checkpoint and catalog files: the state of all logs as of one flush."""
