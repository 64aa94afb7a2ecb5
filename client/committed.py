"""Reads fetched record batches like a read_committed consumer. Mirrors share the code."""

from broker.network.committed import OBJECT_BYTES, committed_batches, committed_records, size_in_memory

__all__ = ["OBJECT_BYTES", "committed_batches", "committed_records", "size_in_memory"]
