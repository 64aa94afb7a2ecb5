"""Leadership transfers that an operator requests: one group, or everything that a node leads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.controller import sleep
from broker.metadata.planning.reconciler import TransferLeader
from broker.node.health.health import Health
from broker.refused import Refused
from broker.replicas.leadership import Leadership
from raft.api import Clock
from raft.core.replica_id import NO_NODE
from wal.entry import META_GROUP, META_TOPIC, GroupId

POLL_MS, REPEAT_MS = 20, 1_000
TIMEOUT_MS = 15_000
AT_A_TIME = 100

Outcome = dict[str, list[dict[str, Any]]]


class Transfers:
    """For one request. Results list the groups that were `moved`, with their new leaders, and those that `failed`, with the reason."""

    def __init__(self, image: MetadataImage, leaders: LeaderTable, health: Health, leadership: Leadership, clock: Clock) -> None:
        self._image = image
        self._leaders = leaders
        self._health = health
        self._leadership = leadership
        self._clock = clock

    async def move_one(self, group: GroupId, target: int | None) -> Outcome:
        """Raises Refused if the leadership cannot be moved."""
        outcome = await self._move_all({group: self._new_leader(group, target, Counter())})
        if outcome["failed"]:
            raise Refused("transfer_failed", str(outcome["failed"][0]["reason"]), "see /admin/cluster/partitions for the in-sync replicas")
        return outcome

    async def drain(self, source: int, target: int | None) -> Outcome:
        """Move everything that `source` leads."""
        load = Counter(self._leader_of(group) for group in self._groups())
        return await self._move_all({group: self._new_leader(group, target, load) for group in self._groups() if self._leader_of(group) == source})

    async def _move_all(self, wanted: Mapping[GroupId, int | str]) -> Outcome:
        """`wanted`: the new leader of each group, or why there is none."""
        waiting = {group: node for group, node in wanted.items() if isinstance(node, int)}
        late = await self._move({group: node for group, node in waiting.items() if group == META_GROUP})
        # The leader of the metadata, now the new one, returns leaderships to preferred leaders.
        partitions = {group: node for group, node in waiting.items() if group != META_GROUP}
        await self._leadership.hold(list(partitions), self._health.leader_id())
        late |= await self._move(partitions)
        outcome: Outcome = {"moved": [], "failed": []}
        for group, node in wanted.items():
            place = self._place(group)
            if isinstance(node, str):
                outcome["failed"].append({**place, "reason": node})
            elif group in late:
                outcome["failed"].append({**place, "reason": f"node {node} did not take over in time"})
            else:
                outcome["moved"].append({**place, "leader": node})
        return outcome

    async def _move(self, wanted: Mapping[GroupId, int]) -> set[GroupId]:
        """Transfer some groups at a time. Returns those that did not change in time."""
        clock, rest, late = self._clock, list(wanted), set[GroupId]()
        while rest:
            part, rest = rest[:AT_A_TIME], rest[AT_A_TIME:]
            end_ms, repeat_ms = clock.now_ms() + TIMEOUT_MS, 0
            while open_ := [group for group in part if self._leader_of(group) != wanted[group]]:
                now_ms = clock.now_ms()
                if now_ms >= end_ms:
                    late.update(open_)
                    break
                if now_ms >= repeat_ms:
                    repeat_ms = now_ms + REPEAT_MS
                    for group in open_:
                        if (leader := self._leader_of(group)) != NO_NODE:
                            self._leadership.carry_out(TransferLeader(group, leader, wanted[group], "requested over the admin API"))
                await sleep(clock, POLL_MS)
        return late

    def _new_leader(self, group: GroupId, target: int | None, load: Counter[int]) -> int | str:
        """The node that shall lead the group, or why there is none."""
        leader, isr = self._leader_of(group), set(self._leaders.isr_of(group)) & self._health.alive()
        if leader == NO_NODE:
            return "it has no leader; a majority of its replicas must be running"
        if target is not None:
            return target if target in isr or target == leader else f"node {target} has no replica that is in sync"
        candidates = isr - {leader}
        if not candidates:
            return "no other replica is in sync"
        best = min(candidates, key=lambda node: (load[node], node))
        load[best] += 1
        return best

    def _groups(self) -> list[GroupId]:
        topics = self._image.topics.values()
        return [META_GROUP, *(partition.group_id for topic in topics for partition in topic.partitions)]

    def _leader_of(self, group: GroupId) -> int:
        return self._health.leader_id() if group == META_GROUP else self._leaders.leader_of(group)[0]

    def _place(self, group: GroupId) -> dict[str, Any]:
        topic = self._image.topics_by_id.get(group[:16])
        return {"topic": topic.name if topic is not None else META_TOPIC, "partition": int.from_bytes(group[16:], "big")}
