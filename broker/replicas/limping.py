"""Hands over the leaderships of a node that is much slower than its peers, and keeps them away (docs/adr/0089, docs/adr/0116).

`slow_disk` and `slow_cpu` find that out. The node then *limps* until it has been well for a while. It remains a follower and a voter.
Nothing here writes a file, and safety depends on none of it. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Collection

from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.replicas.group_views import alive_nodes
from broker.replicas.leadership import HOLD_MS, Leadership, transfer_all
from broker.replicas.memory import MemoryWatch
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from raft.peer import NEVER
from wal.entry import META_GROUP, GroupId
from wal.troubles import Trouble, Troubles

log = logging.getLogger("chronik_cluster")

METHOD_LIMPING = "disk.limping"
"""For every cause: 0.3.0 knows it under this name."""
ANNOUNCE_MS = 1_000
FACTOR = 4
"""A node limps if others are so many times faster. Equal ones differ by a factor of two: an entry may wait for a running flush, a process share
its core with one more."""
WELL_MS, WELL_MS_MAX = 30_000, 480_000
RELAPSE_MS = 600_000
SETBACK = 4


class Probation:
    """The time for which a node must still be well. It doubles with each relapse within RELAPSE_MS.

    A slow moment adds SETBACK times its length instead of starting the time again, because sound nodes have such moments, too.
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


def successors(group: RaftGroup, nodes: Collection[int], slack_ms: int = 0) -> list[int]:
    """Return those of `nodes` that could take over a group that this node leads. They must be a majority, because a hung disk cannot vote.

    `slack_ms`: how late this node may have read their acknowledgements.
    """
    core = group.core
    if not group.serving or core.transferee:
        return []
    fit = [one for one in sorted(core.membership.voters) if one != core.replica and node_of(one) in nodes and group.answers(one)]
    fit = [one for one in fit if group.is_caught_up(one, slack_ms)]
    return [node_of(one) for one in fit] if core.is_quorum(fit) else []


class Limping:
    """One per node. A cause is the `Trouble` that health shows for it; each has its own probation.

    `flush_ms`: the recent flush times of other nodes, with which they answer the report that this one limps.
    """

    def __init__(self, driver: Driver, leadership: Leadership, memory: MemoryWatch, links: Links, tasks: Tasks, troubles: Troubles) -> None:
        self._driver = driver
        self._clock = driver.clock
        self._leadership = leadership
        self._memory = memory
        self._links = links
        self._troubles = troubles
        self._probations: dict[Trouble, Probation] = {}
        self._announcing = OneAtATime(tasks.spawn)
        self._leaving = OneAtATime(tasks.spawn)
        self._aside = False
        self._next_aside_ms = 0
        self._held = (NEVER, 0)  # term of `__meta` in which its leader holds our groups, and when to ask it again
        self.flush_ms: dict[int, int] = {}

    def has(self, cause: Trouble) -> bool:
        """Whether the node limps for this cause."""
        return cause in self._probations and self._probations[cause].left_ms > 0

    def leads(self) -> bool:
        return any(group.serving for group in self._driver.groups.values())

    def peers(self) -> frozenset[int]:
        """The other nodes that respond."""
        return alive_nodes(self._driver) - {self._driver.identity.node}

    def begin(self, cause: Trouble, reason: str) -> None:
        """The node limps from now on, or starts its probation again."""
        probation = self._probations.setdefault(cause, Probation())
        probation.begin()
        self._troubles.report(cause, f"{reason}; they lead in place of this node until it has been well for {probation.left_ms // 1000} s")
        self._publish()

    def stand_aside(self, aside: bool) -> None:
        """Clients cannot reach this node, or can again. It limps exactly that long, and `keep_aside` hands over."""
        if aside != self._aside:
            self._aside = aside
            self._publish()

    def keep_aside(self, now_ms: int) -> None:
        """Called about twice a second. The node may still win an election, or be the first leader of a new partition."""
        if self._aside and now_ms >= self._next_aside_ms and self.leads():
            self._next_aside_ms = now_ms + ANNOUNCE_MS
            self._leaving.maybe_start(self._leadership.hand_over)

    def advance(self, cause: Trouble, elapsed_ms: int, slow: bool) -> None:
        """Count time for the probation. Called about twice a second for each cause."""
        limped = self.has(cause)
        self._probations.setdefault(cause, Probation()).advance(elapsed_ms, slow)
        if limped and not self.has(cause):
            log.info("%s is over: this node may take its leaderships back", cause.code)
            self._troubles.clear(cause)
        self._publish()

    async def hand_over(self, winners: Collection[int], reason: str, slack_ms: int = 0) -> list[GroupId]:
        """Spread the leaderships over the winners, `__meta` first, and return these groups. A node that has limped lately is the last choice."""
        avoided, load = self._leadership.avoided(self._clock.now_ms()), Counter[int]()

        def successor(group: RaftGroup) -> int | None:
            best = min(successors(group, winners, slack_ms), key=lambda node: (node in avoided, load[node]), default=None)
            if best is not None:
                load[best] += 1
            return best

        led = sorted((group for group in self._driver.groups.values() if group.serving), key=lambda group: group.group_id != META_GROUP)
        moved = await transfer_all(led, successor)
        if moved:
            log.warning("%s: transferring %d of %d leaderships to nodes %s", reason, len(moved), len(led), sorted(load))
        return moved

    def _publish(self) -> None:
        """Pass the state on to elections, back-pressure and the other nodes."""
        limping = self._aside or any(map(self.has, self._probations))
        self._driver.context.limping = limping
        self._memory.set_drained(limping and not self.leads())
        if limping:
            self._announcing.maybe_start(self._announce)

    async def _announce(self) -> None:
        """Report to all nodes that this one limps, because any of them may become the leader of `__meta`."""
        while self._driver.context.limping:
            self._leadership.avoid(self._driver.identity.node)
            await asyncio.gather(asyncio.sleep(ANNOUNCE_MS / 1000), *map(self._announce_to, sorted(self.peers())))

    async def _announce_to(self, node: int) -> None:
        try:
            answer = await self._links.call(node, METHOD_LIMPING, b"", ANNOUNCE_MS + self._driver.context.slack.ms)
        except (TimeoutError, ConnectionRefusedError) as error:
            log.debug("node %d was not notified that this one limps: %s", node, error)
        except OSError:
            await self._hold_at(node)
        else:
            self.flush_ms[node] = int.from_bytes(answer[:8], "big")

    async def _hold_at(self, node: int) -> None:
        """Releases up to 0.2.0 refuse METHOD_LIMPING. If such a node leads `__meta`, it is asked to leave the leaders of our groups as they are."""
        meta, now_ms = self._driver.groups[META_GROUP], self._clock.now_ms()
        term, again_ms = self._held
        if meta.leader == node and (meta.term != term or now_ms >= again_ms):
            self._held = meta.term, now_ms + HOLD_MS // 10
            await self._leadership.hold(list(self._driver.groups), node)
