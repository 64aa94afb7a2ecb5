"""Lets a share group begin to read a partition, at the offset that share.auto.offset.reset chooses.

The group's coordinator must have stored the topic first. So it knows every partition that has state of the group, and can delete it. It also means
that all nodes understand the commands: otherwise the group would not exist.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import partial
from typing import NamedTuple

from broker.io.tasks import OneAtATime
from broker.metadata.operations.controller import sleep
from broker.metadata.peers import PeerCall, called_back
from broker.partition.partition import Partition
from broker.settings.share_groups import reset_duration_ms
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import BLOCKED, ShareContext
from broker.shares.base.topics import named_group
from broker.shares.delivery.partition_queues import PartitionQueues
from chronik._kafka.errors import KafkaError
from wal.entry import GroupId

RETRY_MS = 200
RUNNING_MAX = 500
ARRIVALS_MAX, ARRIVAL_MS = 100_000, 60_000


class _Arrival(NamedTuple):
    """The state of a partition at the first fetch of a group. However long the start takes, the group gets all records from then on."""

    high_watermark: int
    last_stable_offset: int
    wall_ms: int


class QueueStarter:
    """Creates the queue of a group at its first fetch, and answers the leaders' questions on the coordinator."""

    def __init__(self, context: ShareContext, cluster: Cluster) -> None:
        self._cluster = cluster
        self._arrivals: OrderedDict[tuple[GroupId, str], tuple[int, _Arrival]] = OrderedDict()
        """Each has the time of the group's last fetch. The oldest comes first."""
        self._context = context
        self._starts = OneAtATime(cluster.tasks.spawn)
        self._reads = PeerCall(cluster.peers, "share.reads", tuple[str, bytes], int, self._serve_reads)

    def start(self, queues: PartitionQueues, group: str) -> None:
        """Begin to create the queue. The waiters of `queues` are woken when that has succeeded or can be tried again."""
        arrival = self._arrive(queues.partition, group)
        if self._starts.running_count < RUNNING_MAX:
            self._starts.maybe_start(partial(self._start, queues, group, arrival), key=(queues, group))

    def _arrive(self, partition: Partition, group: str) -> _Arrival:
        arrivals, now_ms = self._arrivals, self._context.clock.now_ms()
        known = arrivals.pop((partition.group_id, group), None)
        while arrivals and (len(arrivals) >= ARRIVALS_MAX or now_ms - next(iter(arrivals.values()))[0] > ARRIVAL_MS):
            arrivals.popitem(last=False)
        arrival = _Arrival(partition.high_watermark, partition.last_stable_offset, self._context.wall_time_ms())
        if known is not None and now_ms - known[0] <= ARRIVAL_MS:
            arrival = known[1]
        arrivals[partition.group_id, group] = now_ms, arrival
        return arrival

    async def _start(self, queues: PartitionQueues, group: str, arrival: _Arrival) -> None:
        partition = queues.partition
        try:
            coordinator = self._cluster.coordinator_of(group, self._context.image())
            initial_partitions = await self._reads.ask(coordinator, (group, partition.topic_id))
            await self._cluster.sync_metadata()
            offset = max(await self._first_offset(partition, group, arrival), partition.log_start_offset)
            if partition.index >= initial_partitions:  # producers may find an added partition before the members do (KAFKA-20742)
                offset = 0  # what was deleted meanwhile counts as lost
            if partition.shares.writer is queues and group not in queues.queues:
                await called_back(partial(queues.reset, group, offset))
            if group in queues.queues:
                self._arrivals.pop((partition.group_id, group), None)
        except KafkaError as error:
            self._context.report(BLOCKED, "share group %r cannot begin to read %s-%d yet: %s", group, partition.topic, partition.index, error)
            await sleep(self._context.clock, RETRY_MS)
        queues.waiters.wake()

    async def _first_offset(self, partition: Partition, group: str, arrival: _Arrival) -> int:
        topic = self._context.image().topics_by_id.get(partition.topic_id)
        if topic is not None and named_group(topic) == group:
            return partition.log_start_offset
        settings = self._context.settings(group)
        end_offset = arrival.last_stable_offset if settings.read_committed else arrival.high_watermark
        duration_ms = reset_duration_ms(settings.offset_reset)
        if duration_ms is None:
            return partition.log_start_offset if settings.offset_reset == "earliest" else end_offset
        search = partial(partition.list_offset, max(arrival.wall_ms - duration_ms, 0), -1, settings.read_committed)
        error, _, offset, _ = await called_back(lambda done: search(lambda *found: done(found)))
        if error:
            raise KafkaError(error)
        return min(int(offset), end_offset) if offset >= 0 else end_offset

    async def _serve_reads(self, question: tuple[str, bytes]) -> int:
        group_id, topic_id = question
        return await self._cluster.run(group_id, lambda group: group.initial_partitions(topic_id))
