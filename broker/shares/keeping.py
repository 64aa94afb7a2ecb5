"""Holds retention back for the unfinished records of groups with share.retention.hold.enable.

Such a group holds all partitions of its topics. One that it has not begun to read has no state of the group, so its leader asks the coordinator.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.coordinators import Coordinators
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.levels import RELEASE_0_5
from broker.partition.partition import Partition
from broker.settings.share_groups import RETENTION_HOLD
from broker.shares.calls import Call, Peers, coordinator_of
from broker.shares.context import ShareContext
from broker.shares.freshness import Freshness
from broker.shares.unread import named_group
from chronik._kafka.errors import KafkaError
from wal.entry import GroupId
from wal.troubles import Trouble

FRESH_MS = 5_000
WAITING = Trouble("queue_retention_waits", "bring back a majority of the nodes")


class Keeper:
    """Implements `broker.replicas.retention.Queues`.

    `_confirmed`: until when a partition's next deletion may rely on the last answers, and whether the settings were current, too.
    """

    def __init__(self, context: ShareContext, freshness: Freshness, coordinators: Coordinators[GroupsMachine], peers: Peers, tasks: Tasks) -> None:
        self._context = context
        self._freshness = freshness
        self._coordinators = coordinators
        self._peers = peers
        self._asking = OneAtATime(tasks.spawn)
        self._confirmed: dict[GroupId, tuple[int, bool]] = {}
        self._uses = Call(peers, "share.uses", tuple[bytes, list[str]], bool, self._serve_uses)

    def allowed(self, partition: Partition, offset: int) -> int:
        starts = {group: progress.start_offset for group, progress in partition.shares.groups.items()}
        offset = min([offset, *(start for group, start in starts.items() if self._context.settings(group).holds_retention)])
        finished = max(min([offset, *starts.values()]), partition.log_start_offset)
        harmless = partition.log_start_offset if self._absent_holders(partition) else finished
        if offset <= harmless:
            return offset
        until_ms, may_drop_jobs = self._confirmed.pop(partition.group_id, (0, False))
        if self._context.clock.now_ms() < until_ms:
            return offset if may_drop_jobs else finished
        self._asking.maybe_start(partial(self._confirm, partition, drops_jobs=offset > finished), key=partition.group_id)
        return harmless

    def _absent_holders(self, partition: Partition) -> list[str]:
        """The groups that hold retention, and have not begun to read this partition. Most have nothing to do with its topic."""
        context = self._context
        candidates = (group for group, configs in context.image().group_configs.items() if RETENTION_HOLD in configs)
        return [group for group in candidates if group not in partition.shares.groups and context.settings(group).holds_retention]

    async def _confirm(self, partition: Partition, drops_jobs: bool) -> None:
        context = self._context
        try:
            if drops_jobs:
                await self._freshness.wait()
            if await self._is_used(partition.topic_id, self._absent_holders(partition)):
                return
        except KafkaError as error:
            context.troubles.report(WAITING, f"expired records of {partition.topic} are not deleted, because a share group may hold them: {error}")
            return
        now_ms = context.clock.now_ms()
        self._confirmed = {one: answer for one, answer in self._confirmed.items() if answer[0] > now_ms}
        self._confirmed[partition.group_id] = now_ms + FRESH_MS, drops_jobs
        context.node.check_retention(partition.group_id)

    async def _is_used(self, topic_id: bytes, groups: Sequence[str]) -> bool:
        """Whether the topic belongs to any of the groups. Raises KafkaError."""
        image = self._context.image()
        topic = image.topics_by_id.get(topic_id)
        if topic is not None and named_group(topic) in groups:
            return True
        if self._coordinators.topic not in image.topics:
            return False  # no group has ever had a member
        by_node: dict[int, list[str]] = {}
        for group in groups:
            by_node.setdefault(coordinator_of(group, self._coordinators, image, self._peers), []).append(group)
        for node, own in by_node.items():
            is_older = node != self._peers.node_id and node in image.brokers and image.brokers[node].feature_level < RELEASE_0_5
            if not is_older and await self._uses.ask(node, (topic_id, own)):
                return True
        return False

    async def _serve_uses(self, question: tuple[bytes, list[str]]) -> bool:
        """It writes nothing, so retention also works with full disks."""
        topic_id, names = question
        groups = (self._coordinators.machine(name).managed.groups.get(name) for name in names)
        return any(isinstance(group, ShareGroup) and topic_id in group.topics for group in groups)
