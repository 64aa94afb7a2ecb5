"""Finds out that the disk of this node hangs or is much slower than those of its peers (docs/adr/0089). `limping` then hands over.

Slow flushes only raise a suspicion; races against the followers decide (`disk_race`). Loop thread only.
"""

from __future__ import annotations

from broker.io.tasks import OneAtATime, Tasks
from broker.replicas import slow_cpu
from broker.replicas.disk_race import SLOW_MS, choose_groups, race
from broker.replicas.leadership import Leadership
from broker.replicas.limping import FACTOR, Limping
from raft.driver import Driver
from raft.peer import NEVER
from wal.troubles import UNTIL_CLEARED, Trouble

SUSPECT_MS = 250
"""One flush of this length starts races. Shorter slow flushes must occur in two checks in a row."""
LOSING_MS = 1_000
"""The node limps when it has lost races for so long. One race counts for at most a third, because the process may have been paused."""
HUNG_MS = 3_000
"""While a flush has run so long, one lost race is enough. A node that leads nothing cannot race, and limps at once."""
DRAWS_MAX = 3
REST_MS = 5_000
"""Pause after races that found no faster majority, unless the disk gets much worse."""
LIMPING = Trouble("disk_limping", "check the disk, and other programs that use it; leaderships return by themselves", expires_ms=UNTIL_CLEARED)


class SlowDisk:
    """One per node."""

    def __init__(self, driver: Driver, limping: Limping, leadership: Leadership, tasks: Tasks) -> None:
        self._driver = driver
        self._clock = driver.clock
        self._limping = limping
        self._leadership = leadership
        self._checked_ms = self._clock.now_ms()
        self._flush_ms = 0  # longest flush of the last check that saw any
        self._winners: list[int] = []  # of the last race that this node has lost
        self._racing = OneAtATime(tasks.spawn)
        self._rest_until_ms = self._drawn_ms = 0

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        limping = self._limping
        flush_ms = self._driver.flushing.take_longest_ms()
        usual_ms = min((limping.flush_ms[node] for node in self._winners), default=0)
        limping.advance(LIMPING, now_ms - self._checked_ms, flush_ms >= min(max(SLOW_MS, (FACTOR - 1) * usual_ms), LOSING_MS))
        self._checked_ms = now_ms
        if flush_ms == NEVER or self._is_starved():
            return
        if not limping.has(LIMPING) and self._hangs() and not limping.leads():
            self._limp(dict.fromkeys(limping.peers(), 0))
        suspect = flush_ms >= SUSPECT_MS or min(flush_ms, self._flush_ms) >= SLOW_MS
        resting = now_ms < self._rest_until_ms and flush_ms < FACTOR * self._drawn_ms
        self._flush_ms = flush_ms
        if suspect and not resting:
            self._racing.maybe_start(self._compare)

    def _hangs(self) -> bool:
        return self._driver.flushing.running_ms >= HUNG_MS

    def _is_starved(self) -> bool:
        """Flushes need CPU time, too. Without it, their length says nothing about the disk."""
        return self._limping.has(slow_cpu.LIMPING)

    async def _compare(self) -> None:
        lost_ms = draws = 0
        while groups := choose_groups(self._driver.groups.values(), self._limping.peers()):
            own_ms, winners = await race(groups, self._driver)
            if self._is_starved():
                return
            if winners:
                lost_ms, draws = lost_ms + min(own_ms, LOSING_MS // 3), 0
            else:
                lost_ms, draws = max(lost_ms - 2 * SLOW_MS, 0), draws + 1
            if lost_ms >= LOSING_MS or (winners and self._hangs()):
                self._limp(winners)
                await self._limping.hand_over(winners, "the disk is much slower than those of other nodes")
                return
            if draws == DRAWS_MAX:
                self._rest_until_ms, self._drawn_ms = self._clock.now_ms() + REST_MS + FACTOR * own_ms, max(own_ms, SLOW_MS)
                return

    def _limp(self, winners: dict[int, int]) -> None:
        self._winners = list(winners)
        self._limping.flush_ms.update(winners)
        self._limping.begin(LIMPING, "the disk has hung or was much slower than those of other nodes")

    async def serve_limping(self, sender: int, _payload: bytes) -> bytes:
        """Serves METHOD_LIMPING. Returns our recent flush time in ms (8 bytes), with which the sender compares its own."""
        self._leadership.avoid(sender)
        return self._flush_ms.to_bytes(8, "big")
