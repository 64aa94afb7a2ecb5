"""Turns a backup into the metadata and the logs of a new cluster, before its nodes start (docs/adr/0093). Knows no network."""
