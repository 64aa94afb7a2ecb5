"""Cluster ids: 16 random bytes. Each forced recovery (`chronik admin force-membership`) adds one to the last four.

So the nodes that a recovery left behind have another cluster id than the recovered cluster, and no session between them is possible.
"""

from __future__ import annotations

_COUNTER_BYTES = 4
_COUNTER_RANGE = 1 << 8 * _COUNTER_BYTES


def next_recovery(cluster_id: bytes) -> bytes:
    """The id of the cluster after one more forced recovery."""
    return cluster_id[:-_COUNTER_BYTES] + ((_counter(cluster_id) + 1) % _COUNTER_RANGE).to_bytes(_COUNTER_BYTES, "big")


def is_recovery_of(newer: bytes, older: bytes) -> bool:
    """Whether `newer` is the cluster `older` after one or more forced recoveries. False if either is empty."""
    if len(newer) != len(older) or not newer or newer[:-_COUNTER_BYTES] != older[:-_COUNTER_BYTES]:
        return False
    return 0 < (_counter(newer) - _counter(older)) % _COUNTER_RANGE < _COUNTER_RANGE // 2


def _counter(cluster_id: bytes) -> int:
    return int.from_bytes(cluster_id[-_COUNTER_BYTES:], "big")
