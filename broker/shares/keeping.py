"""Holds retention back for the unfinished records of groups with share.retention.hold.enable."""

from __future__ import annotations

from functools import partial

from broker.io.tasks import OneAtATime, Tasks
from broker.partition.partition import Partition
from broker.shares.context import ShareContext
from broker.shares.freshness import Freshness
from chronik._kafka.errors import KafkaError
from wal.entry import GroupId
from wal.troubles import Trouble

FRESH_MS = 5_000
WAITING = Trouble("queue_retention_waits", "bring back a majority of the nodes")


class Keeper:
    """Implements `broker.replicas.retention.Queues`. `_confirmed`: until when the settings count as current for a partition's next deletion."""

    def __init__(self, context: ShareContext, freshness: Freshness, tasks: Tasks) -> None:
        self._context = context
        self._freshness = freshness
        self._asking = OneAtATime(tasks.spawn)
        self._confirmed: dict[GroupId, int] = {}

    def allowed(self, partition: Partition, offset: int) -> int:
        starts = {group: progress.start_offset for group, progress in partition.shares.groups.items()}
        offset = min([offset, *(start for group, start in starts.items() if self._context.settings(group).holds_retention)])
        harmless = max(min([offset, *starts.values()]), partition.log_start_offset)
        if offset <= harmless or self._context.clock.now_ms() < self._confirmed.pop(partition.group_id, 0):
            return offset
        self._asking.maybe_start(partial(self._confirm, partition.group_id), key=partition.group_id)
        return harmless

    async def _confirm(self, partition_id: GroupId) -> None:
        context = self._context
        try:
            await self._freshness.wait()
        except KafkaError as error:
            context.troubles.report(WAITING, f"expired records of share groups are not deleted: {error}")
            return
        now_ms = context.clock.now_ms()
        self._confirmed = {one: until_ms for one, until_ms in self._confirmed.items() if until_ms > now_ms} | {partition_id: now_ms + FRESH_MS}
        context.node.check_retention(partition_id)
