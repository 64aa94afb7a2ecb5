"""Finds out that this node gets much less CPU time than its peers can get (docs/adr/0116). `limping` then hands over.

Delays of the event loop in which the process hardly ran only raise a suspicion; a race against the peers decides (`cpu_race`). So a node that is
busy, was paused once, or is as starved as the others keeps its leaderships. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection

from broker.io.tasks import OneAtATime, Tasks
from broker.replicas.cpu_race import PERCENT_MIN, WELL_PERCENT, CpuRace, Result
from broker.replicas.limping import FACTOR, Limping, successors
from broker.replicas.memory import MemoryWatch
from raft.driver import Driver
from wal.entry import META_GROUP, GroupId
from wal.troubles import UNTIL_CLEARED, Trouble

log = logging.getLogger("chronik_cluster")

LATE_MS = 30
"""A timer that is later counts, if the process has had at most WELL_PERCENT of a core meanwhile."""
SUSPECT_MS = 80
"""Such delays start a race when they add up to this. They fade by a quarter of the time in which the loop is punctual."""
REST_MS, REST_MS_MAX = 2_000, 60_000
"""Pause after a race, unless the delays get much longer. It doubles with each race in which this node is starved, and others are, too."""
AGAIN_MS = 10_000
"""Interval of races while the node limps. Its loop may be punctual then, because it has less to do."""
SHED_MS = 3_000
"""The node takes no records for at most so long in each step: the race, the transfers, and the redirection of its clients."""
POLL_S = 0.02
LIMPING = Trouble(
    "cpu_limping", "check the node's CPU limit, and other programs on its machine; leaderships return by themselves", expires_ms=UNTIL_CLEARED
)


class SlowCpu:
    """One per node."""

    def __init__(self, driver: Driver, limping: Limping, race: CpuRace, memory: MemoryWatch, tasks: Tasks) -> None:
        self._driver = driver
        self._clock = driver.clock
        self._limping = limping
        self._race = race
        self._memory = memory
        self._racing = OneAtATime(tasks.spawn)
        self._checked_ms = self._clock.now_ms()
        self._starved_ms = 0  # see SUSPECT_MS
        self._late_ms = 0  # the longest delay that has started a race since the pauses between races began to grow
        self._raced_ms = self._checked_ms  # when the last race was decided
        self._rest_ms = 0
        self._own = 100  # share in the last race
        self._winners: dict[int, int] = {}  # of the last race that this node has lost, with their latest shares

    def observe(self, late_ms: int, elapsed_ms: int, used_ms: int) -> None:
        """A timer of the watchdog was `late_ms` late. It was set `elapsed_ms` ago, and the process has had `used_ms` of CPU time since."""
        if late_ms <= LATE_MS or 100 * used_ms > WELL_PERCENT * elapsed_ms:
            self._starved_ms = max(self._starved_ms - elapsed_ms // 4, 0)
            return
        self._starved_ms = min(self._starved_ms + late_ms, SUSPECT_MS)
        can_lose = len(self._driver.peers) >= 2  # One peer is no majority.
        if self._starved_ms < SUSPECT_MS or not can_lose or self._limping.has(LIMPING):
            return
        since_ms = self._clock.now_ms() - self._raced_ms
        if since_ms > REST_MS_MAX + self._rest_ms:  # The last shortage is over.
            self._rest_ms = 0
        resting = since_ms < self._rest_ms and late_ms < FACTOR * self._late_ms
        if not resting and self._racing.maybe_start(self._compare):
            self._late_ms = max(self._late_ms, late_ms) if self._rest_ms > REST_MS else late_ms

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        usual = min((share for node, share in self._winners.items() if node in self._driver.peers), default=0)
        self._limping.advance(LIMPING, now_ms - self._checked_ms, usual >= (FACTOR - 1) * max(self._own, PERCENT_MIN))
        self._checked_ms = now_ms
        if self._limping.has(LIMPING) and now_ms - self._raced_ms >= AGAIN_MS:
            self._racing.maybe_start(self._compare)

    async def _compare(self) -> None:
        peers = self._limping.peers()
        slack = self._driver.context.slack
        may_hand_over = any(successors(group, peers, slack.ms) for group in self._driver.groups.values())
        self._shed_load(may_hand_over)
        overdue = asyncio.get_running_loop().call_later(SHED_MS / 1000, self._shed_load, False)
        try:
            result = await self._race.run(peers)
            overdue.cancel()
            self._record(result)
            if result.winners:
                self._shed_load(may_hand_over)
                reason = f"the process gets {result.own} % of a core, while other nodes can get {min(result.winners.values())} %"
                self._limping.begin(LIMPING, reason)
                moved = await self._limping.hand_over(result.winners, reason, slack.ms)
                await self._send_clients_away(moved)
        finally:
            overdue.cancel()
            self._shed_load(False)

    def _shed_load(self, shed: bool) -> None:
        """While records pour in, a starved node needs a second for each turn of its loop. So it takes none while it may have to hand over."""
        self._set_starved(shed)
        self._driver.post.hold_back_appends(shed)

    def _set_starved(self, starved: bool) -> None:
        """Pause or resume producers, periodic work, and background work on the disk."""
        self._memory.set_starved(starved)
        self._driver.context.short_of_cpu = starved

    def _record(self, result: Result) -> None:
        all_starved = result.own <= WELL_PERCENT and not result.winners
        if all_starved and not self._limping.has(LIMPING):
            log.info("the process gets %d %% of a core, but no majority can get much more; percent by node: %s", result.own, result.shares)
        self._rest_ms = min(2 * max(self._rest_ms, REST_MS), REST_MS_MAX) if all_starved else REST_MS
        self._raced_ms = self._clock.now_ms()
        self._starved_ms = 0
        self._own = result.own
        self._winners = result.winners or {node: result.shares.get(node) or share for node, share in self._winners.items()}

    async def _send_clients_away(self, moved: Collection[GroupId]) -> None:
        """Wait until the first transfer is over; the others end at about the same time. To refuse the requests that have piled up would take
        another second, so producers are disconnected. Appends are held back a little longer, while consumers get their errors."""
        if not moved:
            return
        groups = self._driver.groups

        def leads_all() -> bool:
            return all(one in groups and groups[one].serving for one in moved)

        end_ms = self._clock.now_ms() + SHED_MS
        while self._clock.now_ms() < end_ms and leads_all():  # noqa: ASYNC110 - once per hand-over
            await asyncio.sleep(POLL_S)
        if not leads_all() and not self._keeps_partitions():
            self._memory.disconnect_producers()
        self._set_starved(False)
        await asyncio.sleep(SHED_MS / 1000)

    def _keeps_partitions(self) -> bool:
        """Whether the node goes on leading a partition, such as one with a single replica. Producers with acks=0 would not repeat their requests."""
        partitions = (group for group in self._driver.groups.values() if group.group_id != META_GROUP)
        return any(group.serving and not group.core.transferee for group in partitions)
