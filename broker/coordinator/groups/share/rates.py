"""The rates of one share group, on its coordinator (docs/adr/0144).

A new coordinator waits for an interval before its first grant, so frequent elections would stop a slow rate for ever.
While a job waits, such a rate therefore stores its quiet time: the wall time since which it has had no grant. No grant is made while one is stored.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from broker.coordinator.groups.managed_group import ManagedGroup
from broker.coordinator.groups.share.rate_limiter import PAUSE_MS_MIN, RateLimiter, TokenGrant
from broker.coordinator.runtime.reader import Reader
from broker.coordinator.runtime.writer import Writer
from broker.io.ages import UNKNOWN
from broker.io.clock_history import TOLERANCE_MS
from broker.metadata.levels import RELEASE_0_8, is_finalized
from chronik._jobs.limits import Rate

SLOW_INTERVAL_MS = 10_000
"""The shortest interval of a rate that stores its quiet time, which costs two writes for each grant."""


class GroupRates:
    """The owner of a group's rate limiters and their quiet times, by topic. The rate of the whole group has the topic ""."""

    def __init__(self, group: ManagedGroup, write: Callable[[], None]) -> None:
        """Begin as a new group. `write` stores what `encode` returns, as part of an operation."""
        self._group = group
        self._surroundings = group.surroundings
        self._write = write
        self._limiters: dict[str, RateLimiter] = {}
        self._loaded_ms: int | None = None
        self._quiet_since_ms: dict[str, int] = {}
        self._changing: set[str] = set()
        """The topics whose quiet time is being stored or withdrawn."""

    def load(self, stored: bytes | None) -> None:
        """Take the rates over from another coordinator."""
        self._loaded_ms = self._surroundings.clock.now_ms()
        if stored is None:
            return
        value = Reader(stored, flexible=True)
        for _ in range(value.count()):
            topic = value.text()
            self._quiet_since_ms[topic] = value.int64()

    def encode(self) -> Writer | None:
        if not self._quiet_since_ms:
            return None
        value = Writer()
        value.count(len(self._quiet_since_ms))
        for topic, since_ms in self._quiet_since_ms.items():
            value.text(topic)
            value.int64(since_ms)
        return value

    def ask(self, topic: str, partition_id: bytes, wanted: int, rate: Rate) -> TokenGrant:
        if topic in self._changing:
            return TokenGrant(0, PAUSE_MS_MIN)
        now_ms = self._surroundings.clock.now_ms()
        limiter = self._limiter(topic)
        has_tokens = limiter.available(rate, now_ms) > 0
        is_stored = topic in self._quiet_since_ms
        if has_tokens and is_stored:
            self._change(topic, None)
            return TokenGrant(0, PAUSE_MS_MIN)
        if not has_tokens and not is_stored and self._stores_quiet_time(rate):
            quiet_ms = limiter.quiet_ms(now_ms)
            self._change(topic, self._surroundings.wall_time_ms() - quiet_ms)
        return limiter.ask(partition_id, wanted, rate, now_ms)

    def _stores_quiet_time(self, rate: Rate) -> bool:
        return rate.interval_ms >= SLOW_INTERVAL_MS and is_finalized(self._surroundings.image(), RELEASE_0_8)

    def _limiter(self, topic: str) -> RateLimiter:
        if topic in self._limiters:
            return self._limiters[topic]
        awaits_clocks = topic in self._quiet_since_ms and self._surroundings.ages().passed_ms == UNKNOWN
        if awaits_clocks:
            return RateLimiter(self._loaded_ms)  # makes no grant, so a better one can follow
        self._limiters[topic] = RateLimiter(self._inherited_ms(topic))
        return self._limiters[topic]

    def _inherited_ms(self, topic: str) -> int | None:
        """Return the monotonic time until which another coordinator may have made grants, or None in a new group."""
        if self._loaded_ms is None or topic not in self._quiet_since_ms:
            return self._loaded_ms
        quiet_ms = self._surroundings.ages().age_ms(self._quiet_since_ms[topic]) - TOLERANCE_MS
        return min(self._loaded_ms, self._surroundings.clock.now_ms() - quiet_ms)

    def _change(self, topic: str, since_ms: int | None) -> None:
        """Store a quiet time, or withdraw it with None."""

        def operation() -> None:
            if since_ms is None:
                del self._quiet_since_ms[topic]
            else:
                self._quiet_since_ms[topic] = since_ms
            self._write()

        self._changing.add(topic)
        self._surroundings.submit(self._group, operation, partial(self._changing.discard, topic))
