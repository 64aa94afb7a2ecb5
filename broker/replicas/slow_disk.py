"""Hands over the leaderships of a node whose disk hangs or is much slower than those of its peers, and keeps them away (docs/adr/0089).

Slow flushes only raise a suspicion; races against the followers decide (`disk_race`). The node then *limps* until its disk has been well for a
while. It remains a follower and a voter. Nothing here writes a file, and safety depends on none of it. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter

from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.replicas.disk_race import FACTOR, SLOW_MS, choose_groups, race, successors
from broker.replicas.group_views import alive_nodes
from broker.replicas.leadership import HOLD_MS, Leadership, transfer_all
from broker.replicas.memory import MemoryWatch
from raft.driver import Driver
from raft.group import RaftGroup
from raft.peer import NEVER
from wal.entry import META_GROUP
from wal.troubles import UNTIL_CLEARED, Trouble, Troubles

log = logging.getLogger("chronik_cluster")

METHOD_LIMPING = "disk.limping"
ANNOUNCE_MS = 1_000
SUSPECT_MS = 250
"""One flush of this length starts races. Shorter slow flushes must occur in two checks in a row."""
LOSING_MS = 1_000
"""The node limps when it has lost races for so long. One race counts for at most a third, because the process may have been paused."""
HUNG_MS = 3_000
"""While a flush has run so long, one lost race is enough. A node that leads nothing cannot race, and limps at once."""
DRAWS_MAX = 3
REST_MS = 5_000
"""Pause after races that found no faster majority, unless the disk gets much worse."""
WELL_MS, WELL_MS_MAX = 30_000, 480_000
RELAPSE_MS = 600_000
SETBACK = 4
LIMPING = Trouble("disk_limping", "check the disk, and other programs that use it; leaderships return by themselves", expires_ms=UNTIL_CLEARED)


class Probation:
    """The time for which a disk must still be well. It doubles with each relapse within RELAPSE_MS.

    A slow moment adds SETBACK times its length instead of starting the time again, because sound disks have such moments, too.
    """

    def __init__(self) -> None:
        self.left_ms = 0
        self._length_ms = WELL_MS
        self._well_ms = RELAPSE_MS  # since the last probation has ended

    def begin(self) -> None:
        if not self.left_ms:
            self._length_ms = min(2 * self._length_ms, WELL_MS_MAX) if self._well_ms < RELAPSE_MS else WELL_MS
        self.left_ms, self._well_ms = self._length_ms, 0

    def advance(self, elapsed_ms: int, slow: bool) -> None:
        if not self.left_ms:
            self._well_ms += elapsed_ms
        elif slow:
            self.left_ms = min(self.left_ms + SETBACK * elapsed_ms, self._length_ms)
        else:
            self.left_ms = max(self.left_ms - elapsed_ms, 0)


class SlowDisk:
    """One per node."""

    def __init__(self, driver: Driver, leadership: Leadership, memory: MemoryWatch, links: Links, tasks: Tasks, troubles: Troubles) -> None:
        self._driver = driver
        self._clock = driver.clock
        self._leadership = leadership
        self._memory = memory
        self._links = links
        self._troubles = troubles
        self.probation = Probation()
        self._checked_ms = self._clock.now_ms()
        self._flush_ms = 0  # longest flush of the last check that saw any
        self._winners: dict[int, int] = {}  # the same for the nodes that have won the last race
        self._racing = OneAtATime(tasks.spawn)
        self._announcing = OneAtATime(tasks.spawn)
        self._rest_until_ms = self._drawn_ms = 0
        self._held = (NEVER, 0)  # term of `__meta` in which its leader holds our groups, and when to ask it again

    @property
    def limping(self) -> bool:
        return self.probation.left_ms > 0

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        flush_ms = self._driver.flushing.take_longest_ms()
        usual_ms = min(self._winners.values(), default=0)
        self.probation.advance(now_ms - self._checked_ms, flush_ms >= min(max(SLOW_MS, (FACTOR - 1) * usual_ms), LOSING_MS))
        self._checked_ms = now_ms
        if not self.limping and self._hangs() and not self._leads():
            self._limp(dict.fromkeys(self._peers(), 0))
        self._publish()
        if flush_ms == NEVER:
            return
        suspect = flush_ms >= SUSPECT_MS or min(flush_ms, self._flush_ms) >= SLOW_MS
        resting = now_ms < self._rest_until_ms and flush_ms < FACTOR * self._drawn_ms
        self._flush_ms = flush_ms
        if suspect and not resting:
            self._racing.maybe_start(self._compare)

    def _publish(self) -> None:
        """Pass the state on to elections, back-pressure and the other nodes."""
        driver = self._driver
        if driver.context.limping and not self.limping:
            log.info("the disk is well again: this node may take its leaderships back")
            self._troubles.clear(LIMPING)
        driver.context.limping = self.limping
        self._memory.set_drained(self.limping and not self._leads())
        if self.limping:
            self._announcing.maybe_start(self._announce)

    def _hangs(self) -> bool:
        return self._driver.flushing.running_ms >= HUNG_MS

    def _leads(self) -> bool:
        return any(group.serving for group in self._driver.groups.values())

    def _peers(self) -> frozenset[int]:
        return alive_nodes(self._driver) - {self._driver.identity.node}

    async def _compare(self) -> None:
        lost_ms = draws = 0
        while groups := choose_groups(self._driver.groups.values(), self._peers()):
            own_ms, winners = await race(groups, self._driver)
            if winners:
                lost_ms, draws = lost_ms + min(own_ms, LOSING_MS // 3), 0
            else:
                lost_ms, draws = max(lost_ms - 2 * SLOW_MS, 0), draws + 1
            if lost_ms >= LOSING_MS or (winners and self._hangs()):
                await self._hand_over(winners)
                return
            if draws == DRAWS_MAX:
                self._rest_until_ms, self._drawn_ms = self._clock.now_ms() + REST_MS + FACTOR * own_ms, max(own_ms, SLOW_MS)
                return

    def _limp(self, winners: dict[int, int]) -> None:
        self._winners = winners
        self.probation.begin()
        until = f"until it has been well for {self.probation.left_ms // 1000} s"
        self._troubles.report(LIMPING, f"the disk has hung or was much slower than those of other nodes; they lead in place of this node {until}")
        self._publish()

    async def _hand_over(self, winners: dict[int, int]) -> None:
        """Spread the leaderships over the winners, `__meta` first. A node that has limped lately is the last choice."""
        self._limp(winners)
        avoided, load = self._leadership.avoided(self._clock.now_ms()), Counter[int]()

        def successor(group: RaftGroup) -> int | None:
            best = min(successors(group, winners), key=lambda node: (node in avoided, load[node]), default=None)
            if best is not None:
                load[best] += 1
            return best

        led = sorted((group for group in self._driver.groups.values() if group.serving), key=lambda group: group.group_id != META_GROUP)
        moved = await transfer_all(led, successor)
        log.warning("the disk is much slower than those of nodes %s: transferring %d of %d leaderships", sorted(winners), len(moved), len(led))

    async def _announce(self) -> None:
        """Report to all nodes that this one limps, because any of them may become the leader of `__meta`."""
        while self.limping:
            self._leadership.avoid(self._driver.identity.node)
            await asyncio.gather(asyncio.sleep(ANNOUNCE_MS / 1000), *map(self._announce_to, sorted(self._peers())))

    async def _announce_to(self, node: int) -> None:
        try:
            answer = await self._links.call(node, METHOD_LIMPING, b"", ANNOUNCE_MS)
        except (TimeoutError, ConnectionRefusedError) as error:
            log.debug("node %d was not notified of the slow disk: %s", node, error)
        except OSError:
            await self._hold_at(node)
        else:
            if node in self._winners:
                self._winners[node] = int.from_bytes(answer[:8], "big")

    async def _hold_at(self, node: int) -> None:
        """Releases up to 0.2.0 refuse METHOD_LIMPING. If such a node leads `__meta`, it is asked to leave the leaders of our groups as they are."""
        meta, now_ms = self._driver.groups[META_GROUP], self._clock.now_ms()
        term, again_ms = self._held
        if meta.leader == node and (meta.term != term or now_ms >= again_ms):
            self._held = meta.term, now_ms + HOLD_MS // 10
            await self._leadership.hold(list(self._driver.groups), node)

    async def serve_limping(self, sender: int, _payload: bytes) -> bytes:
        """Serves METHOD_LIMPING. Returns our recent flush time in ms (8 bytes), with which the sender compares its own."""
        self._leadership.avoid(sender)
        return self._flush_ms.to_bytes(8, "big")
