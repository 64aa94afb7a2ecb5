"""Token buckets for one kind of quota: how much each owner has used, and how long it must wait. Runs on the loop thread."""

from __future__ import annotations

from collections import OrderedDict
from math import ceil

from chronik._kafka.security.quotas import Entity, Quota
from raft.api import Clock

OWNERS_MAX = 10_000
"""Clients choose their ids. Beyond this number, the owner that has been quiet for longest is forgotten."""
DELAY_MS_MAX = 3_600_000
SWEEP_MS = 60_000


class Buckets:
    """An owner may use the amount of `burst_ms` at once. More is a debt, of at most `delay_ms_max`.

    `_used`: owner -> (amount that is not paid off, at which time, rate per second), in the order of use. Paid-off entries are removed.
    """

    __slots__ = ("_burst_ms", "_clock", "_delay_ms_max", "_sweeping", "_used")

    def __init__(self, clock: Clock, burst_ms: int, delay_ms_max: int = DELAY_MS_MAX) -> None:
        self._clock = clock
        self._burst_ms = burst_ms
        self._delay_ms_max = min(delay_ms_max, DELAY_MS_MAX)
        self._used: OrderedDict[Entity, tuple[float, int, float]] = OrderedDict()
        self._sweeping = False

    def __len__(self) -> int:
        return len(self._used)

    def delay_ms(self, quota: Quota, more: float = 0) -> int:
        """Time until the owner would be within its quota after using `more`."""
        excess_ms = (self._left(quota, self._clock.now_ms()) + more) * 1000 / quota.rate - self._burst_ms
        return ceil(min(excess_ms, self._delay_ms_max)) if excess_ms > 0 else 0

    def charge(self, quota: Quota, amount: float) -> None:
        now_ms = self._clock.now_ms()
        most = quota.rate * (self._burst_ms + self._delay_ms_max) / 1000
        self._used[quota.owner] = (min(self._left(quota, now_ms) + amount, most), now_ms, quota.rate)
        self._used.move_to_end(quota.owner)
        if len(self._used) > OWNERS_MAX:
            self._used.popitem(last=False)
        if not self._sweeping:
            self._sweeping = True
            self._clock.call_later(SWEEP_MS, self._sweep)

    def _left(self, quota: Quota, now_ms: int) -> float:
        """A changed quota begins anew: what a high one has allowed would be a debt of hours under a low one."""
        amount, then_ms, rate = self._used.get(quota.owner, (0.0, 0, 0.0))
        return max(amount - rate * (now_ms - then_ms) / 1000, 0.0) if rate == quota.rate else 0.0

    def _sweep(self) -> None:
        now_ms = self._clock.now_ms()
        for owner in [owner for owner, (amount, then_ms, rate) in self._used.items() if amount <= rate * (now_ms - then_ms) / 1000]:
            del self._used[owner]
        self._sweeping = bool(self._used)
        if self._sweeping:
            self._clock.call_later(SWEEP_MS, self._sweep)
