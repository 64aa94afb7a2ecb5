"""Chronik's own job protocol: the headers, settings and queries that it adds to Kafka's share groups (docs/internals/jobs.md).

Nodes and clients both import these modules, which do no I/O. Only `client` sends requests, and a node never imports it.
"""
