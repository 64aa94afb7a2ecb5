"""Maps a group id or a transactional id to the partition that coordinates it, as Kafka's clients and brokers do."""

from __future__ import annotations

from functools import lru_cache


@lru_cache(16)  # the longest name takes 3 ms, and each part of a large request repeats it
def java_hash(text: str) -> int:
    """Java's `String.hashCode`: a polynomial in 31 over the UTF-16 units, as a signed 32-bit number."""
    value = 0
    for unit in memoryview(text.encode("utf-16", "surrogatepass")).cast("H")[1:]:  # without the byte order mark
        value = ((value << 5) - value + unit) & 0xFFFFFFFF
    return value - (1 << 32) if value & 0x80000000 else value


def partition_for(key: str, partitions: int) -> int:
    """Kafka's mapping: |hash| mod partitions. The smallest 32-bit number has no absolute value and counts as 0."""
    value = java_hash(key)
    return (0 if value == -(1 << 31) else abs(value)) % partitions
