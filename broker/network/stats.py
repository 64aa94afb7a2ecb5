"""Counters of the network layer: plain integers, written on the loop thread, read by the metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from broker.metrics import Family
from chronik._kafka.security.quotas import ALL_QUOTAS
from wal.troubles import Troubles

LATENCY_BUCKETS: Final = 28


class ApiStats:
    """Counters of one API key.

    `loop_ns`: time that its requests have held the event loop; `loop_ns_max`: the longest at a time.
    `latency_buckets[i]` counts requests that took from 2^(i-1) up to 2^i microseconds, from the complete frame to the response.
    `answered_bytes`: size of those requests. The counters `refused_…` are the part of these that `Request.refused_bytes` marks.
    """

    __slots__ = (
        "answered_bytes",
        "errors",
        "latency_buckets",
        "latency_total_us",
        "loop_ns",
        "loop_ns_max",
        "name",
        "refused_buckets",
        "refused_bytes",
        "refused_response_bytes",
        "refused_total_us",
        "requests",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.requests = 0
        self.errors = 0  # malformed requests and unexpected errors
        self.latency_total_us = 0
        self.loop_ns = 0
        self.loop_ns_max = 0
        self.latency_buckets = [0] * LATENCY_BUCKETS
        self.answered_bytes = 0
        self.refused_buckets = [0] * LATENCY_BUCKETS
        self.refused_bytes = 0
        self.refused_response_bytes = 0
        self.refused_total_us = 0

    def observe(self, elapsed_ns: int) -> None:
        elapsed_us = elapsed_ns // 1000
        self.latency_total_us += elapsed_us
        bucket = elapsed_us.bit_length()
        self.latency_buckets[bucket if bucket < LATENCY_BUCKETS else LATENCY_BUCKETS - 1] += 1

    def note_refusal(self, elapsed_ns: int, refused_bytes: int, response_bytes: int) -> None:
        """Mark a request as refused. `observe` has counted it with the same `elapsed_ns`."""
        elapsed_us = elapsed_ns // 1000
        self.refused_total_us += elapsed_us
        self.refused_buckets[min(elapsed_us.bit_length(), LATENCY_BUCKETS - 1)] += 1
        self.refused_bytes += refused_bytes
        self.refused_response_bytes += response_bytes

    def accepted_bytes(self) -> int:
        return self.answered_bytes - self.refused_bytes

    def accepted_buckets(self) -> list[int]:
        return [answered - refused for answered, refused in zip(self.latency_buckets, self.refused_buckets, strict=True)]


class NetworkStats:
    """Counters of all client connections of a node."""

    __slots__ = (
        "apis",
        "busiest",
        "busiest_ns",
        "bytes_in",
        "bytes_out",
        "connections",
        "connections_closed_idle",
        "connections_closed_malformed",
        "connections_closed_slow",
        "connections_opened",
        "connections_refused",
        "connections_throttled",
        "denied",
        "errors",
        "logins",
        "logins_failed",
        "pushed_by_clients",
        "requests_in_flight",
        "throttled_ms",
        "troubles",
        "unsent_bytes",
    )

    def __init__(self, troubles: Troubles | None = None) -> None:
        self.troubles = troubles or Troubles()
        self.apis: dict[int, ApiStats] = {}
        self.busiest = ""  # the request that blocked the event loop longest since `take_busiest`
        self.busiest_ns = 0
        self.bytes_in = 0
        self.bytes_out = 0
        self.connections = 0
        self.connections_opened = 0
        self.connections_refused = 0
        self.connections_closed_idle = 0
        self.connections_closed_slow = 0
        self.connections_closed_malformed = 0
        self.connections_throttled = 0
        self.denied = 0  # by ACLs
        self.errors = 0
        self.logins = 0
        self.logins_failed = 0
        self.pushed_by_clients: Callable[[], Iterable[Family]] = tuple  # set when the node begins to serve
        self.requests_in_flight = 0
        self.throttled_ms: dict[str, int] = dict.fromkeys(ALL_QUOTAS, 0)
        self.unsent_bytes = 0  # memory of the responses that wait for their clients

    def api(self, key: int, name: str) -> ApiStats:
        """The counters of an API, created at first use."""
        found = self.apis.get(key)
        if found is None:
            found = self.apis[key] = ApiStats(name)
        return found

    def take_busiest(self) -> str:
        """The request that blocked the event loop longest since the last call, "" if none took long."""
        found, self.busiest, self.busiest_ns = self.busiest, "", 0
        return found
