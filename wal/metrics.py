"""Histograms with fixed buckets, cheap enough for the hot path.

Every layer may use them. Knows neither Prometheus nor metric names. One writer thread per histogram; a reader may miss the latest observation.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

LATENCY_BOUNDS_MS: tuple[float, ...] = (0.1, 0.25, 0.5, 1, 2, 3, 5, 7.5, 10, 15, 20, 30, 50, 75, 100, 150, 250, 500, 1_000, 2_500, 5_000, 10_000)


class Histogram:
    """Counts observations. Invariants: bounds ascend; counts[i] counts values in (bounds[i-1], bounds[i]], the last one values above all bounds."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float] = LATENCY_BOUNDS_MS) -> None:
        if not bounds or any(low >= high for low, high in pairwise(bounds)):
            raise ValueError("bounds must ascend")
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        low = 0
        high = len(self.bounds)
        while low < high:  # Compiled, this is several times faster than `bisect_left`, which compares objects.
            middle = (low + high) // 2
            if self.bounds[middle] < value:
                low = middle + 1
            else:
                high = middle
        self.counts[low] += 1
        self.total += value

    @property
    def count(self) -> int:
        return sum(self.counts)
