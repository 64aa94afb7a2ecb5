"""Derives the positions that groups and queues get, and counts the jobs that these repeat or drop. Pure."""
