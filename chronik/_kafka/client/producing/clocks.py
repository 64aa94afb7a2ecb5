"""Warns when the clock of a sender differs from the cluster's.

The sender computes timestamps and the end of a delay, and the cluster compares them with its own time.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from math import inf

from chronik._clock import monotonic, wall_time
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import MetadataCache
from chronik._kafka.client.errors import ClientError

DIFFERENCE_S_MAX = 2.0
CHECK_EVERY_S = 600.0

log = logging.getLogger("chronik")
_reporters: dict[str | None, MetadataCache] = {}
"""The cache whose clients have warned, by cluster id. Topics with different timeouts, and Celery, each have a cache of their own."""


def maybe_check_clock(client: Client) -> None:
    """Compare the clocks, unless the clients that share this cache have found a difference, or have compared them lately. A process warns once."""
    cache = client.cache
    if monotonic() < cache.clock_due_s:
        return
    cache.clock_due_s = monotonic() + CHECK_EVERY_S
    with suppress(ClientError, OSError):  # the records do not depend on it
        warning = client.attempt(lambda: _compare(client))
        if warning is not None:
            cache.clock_due_s = inf
            is_first = _reporters.setdefault(cache.cluster_id, cache) is cache
            if is_first:
                log.warning("%s", warning)


def proven_lead_s(asked_s: float, node_s: float, answered_s: float) -> float:
    """Return by how much our clock is at least ahead, or behind if negative. The node has read its own between our two readings."""
    return max(asked_s - node_s, 0.0) + min(answered_s - node_s, 0.0)


def _compare(client: Client) -> str | None:
    connection = client.any()
    asked_s = wall_time()
    node_ms = connection.wall_time_ms()
    lead_s = 0.0 if node_ms is None else proven_lead_s(asked_s, node_ms / 1000, wall_time())
    if abs(lead_s) <= DIFFERENCE_S_MAX:
        return None
    direction, effect = ("ahead of", "late") if lead_s > 0 else ("behind", "early")
    return (
        f"The clock of this machine is {abs(lead_s):.0f} s {direction} that of the broker at {connection.address}. "
        f"Jobs that it sends with a delay run {effect} by that much, and the timestamps of its records are off. Synchronize both clocks with NTP"
    )
