"""Executes the steps that the reconciler plans: membership changes, and leadership transfers to preferred leaders.

The leader of a group executes its steps. If another node leads the group, this node sends it a request. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from broker.io.links import Links
from broker.io.steps import CHANGE, ELEMENTS_PER_STEP, Steps
from broker.io.tasks import Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.planning.reconciler import ChangeMembers, Displaced, Reconciler, Step, TransferLeader, displaced, meta_lacks_voters
from broker.replicas.group_views import alive_nodes, view_of
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from wal.entry import META_GROUP, META_TOPIC, GroupId

log = logging.getLogger("chronik_cluster")

METHOD_CHANGE = "group.change"
METHOD_HOLD = "leaders.hold"
CALL_TIMEOUT_MS = 2_000
HOLD_MS = 600_000
"""How long a leadership that an operator has moved stays where it is."""
HOLD_GROUPS_MAX = 10_000
AVOID_MS = 4_000
"""How long a node's report that it limps is valid."""
HAND_OVER_ALL_MS, HAND_OVER_MS = 4_000, 1_000
"""Time of a stopping node to start the transfers of all its leaderships, and then to wait for the last ones."""
ELECTIONS_FIRST_MS = 30_000
"""Leaderships do not return to their preferred leaders while many groups have none, but at most this long: those may never get one."""
TRANSFERS_AT_ONCE = 200
POLL_S = 0.02


class Leadership:
    """One per node."""

    __slots__ = ("_avoided", "_busy_since_ms", "_driver", "_image", "_leaders", "_links", "_reconciler", "_seen", "_settings", "_tasks")

    def __init__(
        self,
        driver: Driver,
        leaders: LeaderTable,
        image: Callable[[], MetadataImage],
        settings: Mapping[str, object],
        links: Links,
        tasks: Tasks,
    ) -> None:
        self._driver = driver
        self._leaders = leaders
        self._image = image
        self._settings = settings
        self._links = links
        self._tasks = tasks
        self._reconciler = Reconciler()
        self._avoided: dict[int, int] = {}  # node -> until when
        self._busy_since_ms = math.inf
        self._seen: tuple[object, int, frozenset[int]] | None = None  # topics, version of the leaders and live nodes at the last check of leaderships

    def avoid(self, node: int) -> None:
        """The node limps: return no leadership to it for AVOID_MS."""
        self._avoided[node] = self._driver.clock.now_ms() + AVOID_MS

    def avoided(self, now_ms: int) -> frozenset[int]:
        """The nodes that limp. The reports of a starved one are late, so they last longer by its slack."""
        return frozenset(node for node, until_ms in self._avoided.items() if until_ms + self._slack_ms(node) > now_ms)

    def _slack_ms(self, node: int) -> int:
        peer = self._driver.peers.get(node)
        return self._driver.context.slack.ms if peer is None else peer.slack.ms

    def reconcile(self, now_ms: int) -> Steps[None]:
        """Plan and start the next steps for `__meta` and for all leaderships. Part of a job of `Housekeeping` on the leader of `__meta`."""
        image, alive, meta = self._image(), alive_nodes(self._driver), self._driver.groups[META_GROUP]
        self._reconcile_meta(now_ms)
        self._busy_since_ms = min(self._busy_since_ms, now_ms) if self._driver.elections.busy else math.inf
        if 0 <= now_ms - self._busy_since_ms < ELECTIONS_FIRST_MS:
            return
        fit: list[Displaced] = []
        partitions = 0
        sound = alive - self.avoided(now_ms)
        seen = image.topics, self._leaders.version, sound
        looks = self._may_move_leaders(seen)
        for topic in image.topics.values() if looks else ():
            for partition in topic.partitions:
                partitions += 1
                if not partitions % ELEMENTS_PER_STEP:
                    yield ELEMENTS_PER_STEP
                leader, _ = self._leaders.leader_of(partition.group_id)
                if leader == partition.replicas[0] or partition.replicas[0] not in sound:
                    self._reconciler.forget_failures(partition.group_id)
                elif found := displaced(topic, partition, leader, self._leaders.isr_of(partition.group_id), alive):
                    fit.append(found)
        steps = self._reconciler.plan_leaders(now_ms, fit, partitions)
        if looks:
            self._seen = seen  # only now: after an error, the check is repeated
        for step in steps:
            if not meta.serving:
                return
            self.carry_out(step)
            yield 5 * CHANGE

    def follow(self, now_ms: int) -> None:
        """Note on a follower of `__meta` which nodes are dead. One that has no leader may be cut off itself, and knows nothing."""
        alive = alive_nodes(self._driver)
        if self._driver.groups[META_GROUP].leader in alive:
            self._reconciler.note_alive(now_ms, self._image(), alive)

    def complete_voters(self) -> None:
        """While `__meta` lacks voters, take its next step without waiting for `reconcile`: new nodes are not ready until then."""
        meta, clock = self._driver.groups[META_GROUP], self._driver.clock
        if meta.serving and meta_lacks_voters(self._image(), len(meta.core.membership.voters)):
            clock.call_soon(lambda: self._reconcile_meta(clock.now_ms()))

    def _reconcile_meta(self, now_ms: int) -> None:
        meta = self._driver.groups[META_GROUP]
        if not meta.serving:
            return
        step = self._reconciler.plan_meta(now_ms, self._image(), view_of(meta), alive_nodes(self._driver))
        if step is not None:
            self.carry_out(step)

    def _changed(self, group: GroupId, done: bool) -> None:
        if done and group == META_GROUP:
            self.complete_voters()

    def _may_move_leaders(self, now: tuple[object, int, frozenset[int]]) -> bool:
        """False if leaderships stay where they are, or if all preferred leaders led and nothing has changed."""
        if self._settings.get("auto.leader.rebalance.enable") is False:
            return False
        seen = self._seen
        return self._reconciler.waiting or seen is None or seen[0] is not now[0] or seen[1:] != now[1:]

    def carry_out(self, step: Step) -> None:
        """Execute one step, or ask the leader of its group to."""
        log.info("%s: %s", self._describe(step), step.reason)
        if isinstance(step, ChangeMembers):
            group = self._driver.groups.get(step.group)
            if group is not None and group.serving:
                group.change_membership(step.voters, step.learners, partial(self._changed, step.group))
        elif step.leader == self._driver.identity.node:
            self._transfer(step.group, step.target)
        else:
            self._tasks.spawn(self._ask_transfer(step))

    def _describe(self, step: Step) -> str:
        """The partition, and for a transfer the old and new leader, for the log."""
        topic = self._image().topics_by_id.get(step.group[:16])
        name = topic.name if topic is not None else META_TOPIC if step.group == META_GROUP else step.group[:16].hex()
        where = f", node {step.leader} hands over to node {step.target}" if isinstance(step, TransferLeader) else ""
        return f"{name}-{int.from_bytes(step.group[16:], 'big')}{where}"

    def _transfer(self, group_id: GroupId, target: int) -> None:
        group = self._driver.groups.get(group_id)
        if group is not None and group.serving and not self._is_stalled(target):  # records would wait for a transfer that cannot end
            group.transfer_leadership(target)

    def _is_stalled(self, node: int) -> bool:
        peer = self._driver.peers.get(node)
        return peer is not None and peer.stalled

    async def _ask_transfer(self, step: TransferLeader) -> None:
        payload = step.group + step.target.to_bytes(8, "big")
        try:
            await self._links.call(step.leader, METHOD_CHANGE, payload, CALL_TIMEOUT_MS)
        except OSError as error:
            log.debug("request for a leadership transfer to node %d failed: %s", step.leader, error)

    async def serve_transfer(self, _sender: int, payload: bytes) -> bytes:
        """Serves METHOD_CHANGE on the leader: a group (20 bytes) and the node id of the new leader (8 bytes)."""
        self._transfer(GroupId(bytes(payload[:20])), int.from_bytes(payload[20:28], "big"))
        return b""

    async def hold(self, groups: Sequence[GroupId], meta_leader: int) -> None:
        """Ask the leader of `__meta` not to return these groups to their preferred leaders for HOLD_MS. A failure only means that it does so soon."""
        if meta_leader == self._driver.identity.node:
            self._hold(groups)
            return
        for start in range(0, len(groups), HOLD_GROUPS_MAX):
            try:
                await self._links.call(meta_leader, METHOD_HOLD, b"".join(groups[start : start + HOLD_GROUPS_MAX]), CALL_TIMEOUT_MS)
            except OSError as error:
                log.warning("node %d may return leaderships soon, because it did not answer: %s", meta_leader, error)
                return

    def _hold(self, groups: Iterable[GroupId]) -> None:
        self._reconciler.hold(groups, self._driver.clock.now_ms() + HOLD_MS)

    async def serve_hold(self, _sender: int, payload: bytes) -> bytes:
        """Serves METHOD_HOLD on the leader of `__meta`: groups of 20 bytes each."""
        self._hold(GroupId(bytes(payload[start : start + 20])) for start in range(0, len(payload), 20))
        return b""

    async def hand_over(self) -> None:
        """Transfer all leaderships before this node stops, so that clients need not wait for an election timeout."""
        driver = self._driver
        alive = alive_nodes(driver) - {driver.identity.node}
        avoided = self.avoided(driver.clock.now_ms())

        def best_follower(group: RaftGroup) -> int | None:
            candidates = [replica for replica in group.core.membership.voters if node_of(replica) in alive]
            candidates = [replica for replica in candidates if node_of(replica) not in avoided and group.is_caught_up(replica)] or candidates
            return node_of(max(candidates, key=lambda replica: group.core.progress[replica].match_index)) if candidates else None

        led = [group for group in driver.groups.values() if group.serving]
        with suppress(TimeoutError):
            await asyncio.wait_for(transfer_all(led, best_follower), HAND_OVER_ALL_MS / 1000)
        deadline = driver.clock.now_ms() + HAND_OVER_MS
        waiting = [group for group in led if group.group_id != META_GROUP and len(group.core.membership.voters) > 1]
        while driver.clock.now_ms() < deadline and any(group.serving for group in waiting):  # noqa: ASYNC110 - only while stopping
            await asyncio.sleep(POLL_S)


async def transfer_all(groups: Iterable[RaftGroup], target_of: Callable[[RaftGroup], int | None]) -> list[GroupId]:
    """Start a transfer of each group that this node still leads to the node `target_of(group)`, unless that is None. Returns these groups.

    At most TRANSFERS_AT_ONCE run at a time. The others serve meanwhile, and the peers are not flooded with elections.
    """
    started: list[GroupId] = []
    running: list[RaftGroup] = []
    for group in groups:
        while len(running) >= TRANSFERS_AT_ONCE:
            await asyncio.sleep(POLL_S)
            running = [one for one in running if one.serving and one.core.transferee]
        if group.serving and (target := target_of(group)) is not None:
            group.transfer_leadership(target)
            started.append(group.group_id)
            running.append(group)
    return started
