"""The token bucket of a rate limiter, which spreads jobs evenly and saves tokens for a burst (docs/adr/0144). Pure.

The burst is part of the rate: the bucket earns only the rest in a period, and a token that was spent a period ago no longer counts.
So any time up to a period has at most the burst, and what is earned in that time. A coordinator that knows nothing of its predecessor's grants
thus keeps the rate if, for one period, it spends only what it has earned itself.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from chronik._jobs.limits import Rate

MARGIN = 1.02
"""A period counts as so much longer, because jobs need different times from their grant to their start."""
SAVED_MS = 100
"""The tokens of this time are saved beyond the burst, so that a late request loses none."""


class _Peak(NamedTuple):
    """The bucket had this `balance` before a grant, no later than `time_ms`."""

    time_ms: int
    balance: float


class TokenBucket:
    """A bucket holds its capacity, less the fall of its balance from the highest of the last period."""

    def __init__(self, inherited_ms: int | None) -> None:
        """Another coordinator may have made grants until `inherited_ms`. That is None for a new group, whose bucket is full."""
        self.tokens = 0.0
        """The bucket holds so many, as of the last `refill`."""
        self._inherited_ms = None if inherited_ms is None else inherited_ms + SAVED_MS
        self._counted_ms = self._inherited_ms
        self._balance = 0.0
        """These are all tokens that were earned, less all that were spent."""
        self._peaks: deque[_Peak] = deque()
        """Their times ascend, and their balances descend."""

    def refill(self, rate: Rate, now_ms: int) -> None:
        if self._counted_ms is None:
            self._counted_ms = now_ms
        if now_ms > self._counted_ms:
            self._balance += (now_ms - self._counted_ms) / refill_ms(rate)
            self._counted_ms = now_ms
        period_start_ms = now_ms - MARGIN * rate.period_ms
        while self._peaks and self._peaks[0].time_ms <= period_start_ms:
            self._peaks.popleft()
        capacity = rate.burst + SAVED_MS / refill_ms(rate)
        self.tokens = capacity
        if self._peaks:
            highest = self._peaks[0].balance
            self._balance = max(self._balance, highest - capacity)  # a limit that was lowered leaves no debt
            self.tokens -= max(highest - self._balance, 0)
        shares_period = self._inherited_ms is not None and self._inherited_ms > period_start_ms
        if shares_period:
            self.tokens = min(self.tokens, self._balance)

    def spend(self, jobs: int, now_ms: int, slice_ms: int) -> None:
        """Take tokens. The grants within `slice_ms` share a peak, which limits the memory."""
        while self._peaks and self._peaks[-1].balance <= self._balance:
            self._peaks.pop()
        if not self._peaks or self._peaks[-1].time_ms < now_ms:
            self._peaks.append(_Peak(now_ms + slice_ms, self._balance))
        self._balance -= jobs
        self.tokens -= jobs


def refill_ms(rate: Rate) -> float:
    """Return the time in which a bucket earns one token."""
    return MARGIN * rate.period_ms / (rate.jobs - rate.burst + 1)
