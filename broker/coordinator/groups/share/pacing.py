"""Divides a rate among the partitions of a share group, on its coordinator (docs/adr/0144). Pure, and never stored.

Two rules limit the grants. A bucket of credit spreads them evenly, and a record of the last period keeps its sum within the rate.
"""

from __future__ import annotations

from collections import deque
from math import ceil
from typing import NamedTuple

from chronik._jobs.limits import Rate

MARGIN = 1.02
"""A period counts as so much longer, because jobs need different times from their grant to their start."""
SAVED_MS = 100
"""Credit is saved for so long, so that a late request loses none. A partition whose turn it is may be as late."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 20, 1_000
"""Between the requests of a partition that has used up its credit. Few requests carry a high rate, and a changed one acts soon."""
SLICES = 200
"""Grants within this part of a period are recorded together."""


class Grant(NamedTuple):
    """So many `jobs` may begin now. Asking again is useless for `pause_ms`."""

    jobs: int
    pause_ms: int


class Pacer:
    """The credit of one rate.

    `_askers`: the partitions that have wanted more than they got, the longest waiting first. `_passed_ms`: since when the first of them has
    kept credit from another. `_recent`: the grants of the last period, as the end of a slice of time and their sum.
    """

    def __init__(self, inherited_ms: int | None) -> None:
        """`inherited_ms`: until when another coordinator may have made grants. None for a new group, whose first job need not wait."""
        self._credit = 1.0 if inherited_ms is None else 0.0
        self._counted_ms = None if inherited_ms is None else inherited_ms + SAVED_MS
        self._askers: dict[bytes, None] = {}
        self._passed_ms: int | None = None
        self._recent: deque[tuple[int, int]] = deque()
        self._recent_jobs = 0

    def ask(self, partition_id: bytes, wanted: int, rate: Rate, now_ms: int) -> Grant:
        self._advance(rate, now_ms)
        self._askers.setdefault(partition_id)
        available = min(int(self._credit), rate.jobs - self._recent_jobs)
        if available > 0 and self._is_preceded(partition_id, available, now_ms):
            return Grant(0, PAUSE_MS_MIN)
        jobs = 0
        if available > 0:
            jobs = min(max(available // len(self._askers), 1), wanted)
            self._spend(partition_id, jobs, rate, now_ms)
        if jobs == wanted:
            return Grant(jobs, 0)
        self._askers.setdefault(partition_id)
        return Grant(jobs, self._pause_ms(partition_id, rate))

    def _advance(self, rate: Rate, now_ms: int) -> None:
        if self._counted_ms is None:
            self._counted_ms = now_ms
        if now_ms > self._counted_ms:
            earned = (now_ms - self._counted_ms) / _interval_ms(rate)
            self._credit = min(self._credit + earned, 1 + SAVED_MS / _interval_ms(rate))
            self._counted_ms = now_ms
        while self._recent and self._recent[0][0] + MARGIN * rate.period_ms <= now_ms:
            self._recent_jobs -= self._recent.popleft()[1]

    def _is_preceded(self, partition_id: bytes, available: int, now_ms: int) -> bool:
        """Whether others have waited longer for all the credit. Otherwise the partition that is nearest to the coordinator would always win."""
        if self._place_of(partition_id) < available:
            return False
        if self._passed_ms is None:
            self._passed_ms = now_ms
        elif now_ms - self._passed_ms >= SAVED_MS:
            del self._askers[next(iter(self._askers))]  # its fetches have ended
            self._passed_ms = now_ms
        return self._place_of(partition_id) >= available

    def _place_of(self, partition_id: bytes) -> int:
        return list(self._askers).index(partition_id)

    def _spend(self, partition_id: bytes, jobs: int, rate: Rate, now_ms: int) -> None:
        del self._askers[partition_id]
        self._passed_ms = None
        self._credit -= jobs
        self._recent_jobs += jobs
        if self._recent and now_ms <= self._recent[-1][0]:
            until_ms, earlier = self._recent.pop()
            self._recent.append((until_ms, earlier + jobs))
        else:
            self._recent.append((now_ms + min(rate.period_ms // SLICES, PAUSE_MS_MAX), jobs))

    def _pause_ms(self, partition_id: bytes, rate: Rate) -> int:
        """Until there is credit for this partition, and for those before it."""
        missing = self._place_of(partition_id) + 1 - self._credit
        return min(max(ceil(missing * _interval_ms(rate)), PAUSE_MS_MIN), PAUSE_MS_MAX)


def _interval_ms(rate: Rate) -> float:
    return MARGIN * rate.period_ms / rate.jobs
