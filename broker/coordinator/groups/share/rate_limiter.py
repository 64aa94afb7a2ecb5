"""Divides a rate among the partitions of a share group, on its coordinator (docs/adr/0144). Pure, and never stored.

Two rules limit the grants. A token bucket spreads them evenly, and a sliding window keeps the sum of each period within the rate.
"""

from __future__ import annotations

from collections import deque
from math import ceil
from typing import NamedTuple

from broker.coordinator.groups.share.token_bucket import MARGIN, SAVED_MS, TokenBucket, refill_ms
from chronik._jobs.limits import Rate

PAUSE_MS_MIN, PAUSE_MS_MAX = 20, 1_000
"""A partition without tokens pauses this long between its requests. So few requests carry a high rate, and a changed rate acts soon."""
SLICES = 200
"""Grants within this part of a period are recorded together."""


class TokenGrant(NamedTuple):
    """Allows so many `jobs` to begin now. Asking again is useless for `pause_ms`."""

    jobs: int
    pause_ms: int


class RateLimiter:
    """Grants the tokens of one rate. One token lets one job begin."""

    def __init__(self, inherited_ms: int | None) -> None:
        """Another coordinator may have made grants until `inherited_ms`. That is None for a new group, whose first job need not wait."""
        self._bucket = TokenBucket(inherited_ms)
        self._granted_ms = inherited_ms
        """The latest time at which any coordinator may have made a grant."""
        self._askers: dict[bytes, None] = {}
        """These partitions have wanted more than they got. The one that has waited longest comes first."""
        self._passed_ms: int | None = None
        """Since this time, the first of them has kept tokens from another."""
        self._recent: deque[tuple[int, int]] = deque()
        """These are the grants of the last period. Each has the end of a slice of time, and the sum in that slice."""
        self._recent_jobs = 0

    def ask(self, partition_id: bytes, wanted: int, rate: Rate, now_ms: int) -> TokenGrant:
        available = self.available(rate, now_ms)
        self._askers.setdefault(partition_id)
        if available > 0 and self._is_preceded(partition_id, available, now_ms):
            return TokenGrant(0, PAUSE_MS_MIN)
        jobs = 0
        if available > 0:
            jobs = min(max(available // len(self._askers), 1), wanted)
            self._spend(partition_id, jobs, rate, now_ms)
        if jobs == wanted:
            return TokenGrant(jobs, 0)
        self._askers.setdefault(partition_id)
        return TokenGrant(jobs, self._pause_ms(partition_id, rate))

    def available(self, rate: Rate, now_ms: int) -> int:
        """Return how many jobs the rate allows now."""
        self._advance(rate, now_ms)
        return min(int(self._bucket.tokens), rate.jobs - self._recent_jobs)

    def quiet_ms(self, now_ms: int) -> int:
        """Return for how long no coordinator can have made a grant."""
        return 0 if self._granted_ms is None else now_ms - self._granted_ms

    def _advance(self, rate: Rate, now_ms: int) -> None:
        self._bucket.refill(rate, now_ms)
        while self._recent and self._recent[0][0] + MARGIN * rate.period_ms <= now_ms:
            self._recent_jobs -= self._recent.popleft()[1]

    def _is_preceded(self, partition_id: bytes, available: int, now_ms: int) -> bool:
        """Return whether others have waited longer for all the tokens. Otherwise the partition nearest to the coordinator would always win."""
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
        self._granted_ms = now_ms
        slice_ms = min(rate.period_ms // SLICES, PAUSE_MS_MAX)
        self._bucket.spend(jobs, now_ms, slice_ms)
        self._recent_jobs += jobs
        if self._recent and now_ms <= self._recent[-1][0]:
            until_ms, earlier = self._recent.pop()
            self._recent.append((until_ms, earlier + jobs))
        else:
            self._recent.append((now_ms + slice_ms, jobs))

    def _pause_ms(self, partition_id: bytes, rate: Rate) -> int:
        """Return the time until there are tokens for this partition, and for those before it."""
        missing = self._place_of(partition_id) + 1 - self._bucket.tokens
        return min(max(ceil(missing * refill_ms(rate)), PAUSE_MS_MIN), PAUSE_MS_MAX)
