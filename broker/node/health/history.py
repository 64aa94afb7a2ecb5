"""Load of this node over the last hour, for the charts of the console. Kept in memory; a sample reads only counters that exist anyway."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from broker.network.phases import PHASES, Sampler
from broker.network.stats import ApiStats, NetworkStats
from chronik._kafka.protocol.api_keys import ApiKey

INTERVAL_S = 10
SAMPLES = 3600 // INTERVAL_S


class Levels(msgspec.Struct, frozen=True):
    """`lag`: unread records of the groups that this node coordinates."""

    lag: int
    disk_used_bytes: int


class Point(msgspec.Struct, frozen=True):
    """The interval that ends at `time_s`. Rates are per second. `phases`: for each API, its sampled requests, then the µs of each of its PHASES.

    `bytes_in` and the latencies of Produce are those of accepted requests. `bytes_out` leaves out the responses to refused ones.
    """

    time_s: int
    bytes_in: int
    bytes_out: int
    produce_p50_us: int | None
    produce_p99_us: int | None
    levels: Levels
    phases: dict[str, list[int]]
    bytes_refused: int
    refused_p99_us: int | None


class _Counters(NamedTuple):
    now_ms: int
    bytes_in: int
    bytes_out: int
    latencies: list[int]
    phases: dict[str, list[int]]
    bytes_refused: int
    refused_latencies: list[int]


class History:
    """All nodes sample at multiples of INTERVAL_S on the wall clock, so that their points can be added."""

    def __init__(self, stats: NetworkStats, sampler: Sampler, wall_time_ms: Callable[[], int], levels: Callable[[], Levels]) -> None:
        self.points: deque[Point] = deque(maxlen=SAMPLES)
        self._stats = stats
        self._sampler = sampler
        self._wall_time_ms = wall_time_ms
        self._levels = levels
        self._time_s = -1
        self._before: _Counters | None = None

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        time_s = self._wall_time_ms() // (1000 * INTERVAL_S) * INTERVAL_S
        if time_s == self._time_s:
            return
        before, now = self._before, self._read(now_ms)
        self._time_s, self._before = time_s, now
        while self.points and self.points[-1].time_s >= time_s:  # the clock was set back
            self.points.pop()
        if before is None:
            return
        elapsed_ms = max(1, now_ms - before.now_ms)
        latencies = _growth(before.latencies, now.latencies)
        point = Point(
            time_s,
            1000 * (now.bytes_in - before.bytes_in) // elapsed_ms,
            1000 * max(now.bytes_out - before.bytes_out, 0) // elapsed_ms,
            _quantile_us(latencies, 0.5),
            _quantile_us(latencies, 0.99),
            self._levels(),
            {api: _growth(before.phases[api], now.phases[api]) for api in PHASES},
            1000 * (now.bytes_refused - before.bytes_refused) // elapsed_ms,
            _quantile_us(_growth(before.refused_latencies, now.refused_latencies), 0.99),
        )
        self.points.append(point)

    def _read(self, now_ms: int) -> _Counters:
        produce = self._stats.apis.get(ApiKey.PRODUCE) or ApiStats("Produce")
        phases = {}
        for api, names in PHASES.items():
            histograms = [self._sampler.histograms[api, name] for name in names]
            phases[api] = [sum(histograms[0].counts), *(round(one.total) for one in histograms)]
        return _Counters(
            now_ms,
            produce.accepted_bytes(),
            self._stats.bytes_out - produce.refused_response_bytes,
            produce.accepted_buckets(),
            phases,
            produce.refused_bytes,
            list(produce.refused_buckets),
        )


def _growth(before: Sequence[int], now: Sequence[int]) -> list[int]:
    return [new - old for old, new in zip(before, now, strict=True)]


def _quantile_us(buckets: Sequence[int], share: float) -> int | None:
    """Interpolated within its bucket; see `ApiStats`. None without requests."""
    rank = share * sum(buckets)
    for number, count in enumerate(buckets):
        if count and rank <= count:
            return round((1 << number) / 2 * (1 + rank / count))
        rank -= count
    return None
