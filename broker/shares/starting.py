"""Lets a share group begin to read a partition, at the offset that share.auto.offset.reset chooses.

The group's coordinator must have stored the topic first. So it knows every partition that has state of the group, and can delete it. It also means
that all nodes understand the commands: otherwise the group would not exist.
"""

from __future__ import annotations

from functools import partial

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.coordinators import Coordinators
from broker.errors import ErrorCode, KafkaError
from broker.io.tasks import Tasks
from broker.metadata.operations.controller import sleep
from broker.partition.partition import EARLIEST, LATEST, Partition
from broker.settings.share_groups import reset_duration_ms
from broker.shares.calls import Call, Peers, called_back
from broker.shares.context import BLOCKED, ShareContext
from broker.shares.queues import PartitionQueues

RETRY_MS = 200
RUNNING_MAX = 500


class Starter:
    def __init__(self, context: ShareContext, coordinators: Coordinators[GroupsMachine], peers: Peers, tasks: Tasks) -> None:
        self._context = context
        self._coordinators = coordinators
        self._peers = peers
        self._tasks = tasks
        self._running: set[tuple[PartitionQueues, str]] = set()
        self._reads = Call(peers, "share.reads", tuple[str, bytes], int, self._serve_reads)

    def start(self, queues: PartitionQueues, group: str) -> None:
        """The waiters of `queues` are woken when it has succeeded or can be tried again."""
        if (queues, group) not in self._running and len(self._running) < RUNNING_MAX:
            self._running.add((queues, group))
            self._tasks.spawn(self._start(queues, group))

    async def _start(self, queues: PartitionQueues, group: str) -> None:
        partition = queues.partition
        try:
            offset = await self._first_offset(partition, group)
            initial_partitions = await self._reads.ask(self._coordinator_of(group), (group, partition.topic_id))
            if partition.index >= initial_partitions:  # producers may find an added partition before the members do (KAFKA-20742)
                offset = partition.log_start_offset
            if partition.shares.writer is queues and group not in queues.queues:
                await called_back(partial(queues.reset, group, offset))
        except KafkaError as error:
            self._context.report(BLOCKED, "share group %r cannot begin to read %s-%d yet: %s", group, partition.topic, partition.index, error)
            await sleep(self._context.clock, RETRY_MS)
        finally:
            self._running.remove((queues, group))
        queues.waiters.wake()

    async def _first_offset(self, partition: Partition, group: str) -> int:
        settings = self._context.settings(group)
        end_offset = partition.last_stable_offset if settings.read_committed else partition.high_watermark
        time_ms = EARLIEST if settings.offset_reset == "earliest" else LATEST
        if (duration_ms := reset_duration_ms(settings.offset_reset)) is not None:
            time_ms = max(self._context.wall_time_ms() - duration_ms, 0)
        search = partial(partition.list_offset, time_ms, -1, settings.read_committed)
        error, _, offset, _ = await called_back(lambda done: search(lambda *found: done(found)))
        if error:
            raise KafkaError(error)
        return int(offset) if offset >= 0 else end_offset

    def _coordinator_of(self, group: str) -> int:
        number = self._coordinators.partition_of(group)
        if number is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return self._peers.leader_of(self._context.image().topics[self._coordinators.topic].partitions[number].group_id)

    async def _serve_reads(self, question: tuple[str, bytes]) -> int:
        group_id, topic_id = question
        managed = self._coordinators.machine(group_id).managed
        return int(await called_back(lambda done: managed.run(ShareGroup, group_id, lambda group: group.initial_partitions(topic_id), done, done)))
