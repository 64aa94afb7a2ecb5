"""One restore on one node: fills the partitions that the node leads, a few at a time and at the allowed pace. Loop thread only."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from typing import NamedTuple

import msgspec

from broker.backup.archive import BackupError, Chain, Damaged
from broker.backup.saved.allowance import Allowance
from broker.backup.saved.batches import ChainReader
from broker.backup.saved.topics import SavedTopic, read_saved
from broker.io.tasks import OneAtATime, Spawn
from broker.metadata.image import TaskImage
from broker.metadata.levels import RELEASE_0_6, is_finalized
from broker.metadata.records import Later, Restoration
from broker.partition.config import TopicConfig
from broker.partition.copy_state import PROMOTED
from broker.partition.partition import Partition
from broker.remote.bucket import BucketError
from broker.remote.requests import Requests
from broker.restores.cluster.replaced import ReplacedTopics
from broker.restores.cluster.view import ClusterView
from broker.restores.copy.appending import LaterCopy, LaterSource
from broker.restores.copy.filling import Filler, Interrupted
from broker.restores.plan.sizing import passes_through, saved_bytes
from chronik._kafka.errors import KafkaError
from raft.api import Clock
from wal.entry import GroupId, group_id

RETRY_MS = 2_000
POLL_MS = 50
DISK_CHECK_MS = 1_000


class RestoreContext(NamedTuple):
    """The parts of a node that the task of a restore uses."""

    clock: Clock
    cluster: ClusterView
    requests: Requests
    spawn: Spawn
    has_room: Callable[[], bool]
    """Whether the log can take more batches without slowing producers down."""
    short_of_disk: Callable[[], Collection[int]]
    """Brokers whose disks are nearly full."""
    replaced: ReplacedTopics


class Report(msgspec.Struct, frozen=True):
    """A node's report to the controller on the partitions that it leads, by their numbers."""

    done: dict[int, int] = {}
    """Number of restored offsets."""
    whole: list[int] = []
    failure: str = ""
    """A fault that ends the restore."""
    obstacle: str = ""
    """A reason to wait, which may pass."""


def frees_disk_soon(partition: Partition) -> bool:
    """Whether the partition has sealed segments that tiering removes from a disk that is nearly full."""
    if not passes_through(partition.config):
        return False
    sealed = partition.group.log.segments()[:-1]
    return any(partition.local_start_offset < one.end_offset <= partition.last_stable_offset for one in sealed)


class NodeRestore:
    """Fills the partitions of one restore that this node leads. Its jobs end by themselves when the task has ended."""

    def __init__(self, context: RestoreContext, task_id: int, restoration: Restoration) -> None:
        self._context = context
        self._task_id = task_id
        self._restoration = restoration
        self._saved: SavedTopic | None = None
        self.saved_sizes: dict[bytes, int] = {}  # of all partitions by group, once this node has read the backup
        self._loading = asyncio.Lock()
        self._is_settled = False
        self._allowance = Allowance(context.requests.memory)
        self._waiting: deque[Partition] = deque()
        self._filling: set[GroupId] = set()
        self._workers = OneAtATime(context.spawn)
        self._obstacles: dict[GroupId, str] = {}
        self._failure = ""
        self._retry_ms = 0
        self._owed_bytes = 0.0  # written ahead of the allowed pace
        self._owed_ms = 0
        self._short: Collection[int] = ()
        self._disk_check_ms = 0

    @property
    def _task(self) -> TaskImage | None:
        """The task, or None once there is nothing more to do."""
        image = self._context.cluster.image()
        topic = image.topics_by_id.get(self._restoration.topic_id)
        return image.tasks[self._task_id] if topic is not None and topic.restoring and not self._failure else None

    def _led(self) -> list[Partition]:
        topic = self._context.cluster.image().topics_by_id.get(self._restoration.topic_id)
        replicas = (self._context.cluster.replicas.get(one.group_id) for one in topic.partitions) if topic is not None else ()
        return [partition for partition in replicas if partition is not None and partition.group.serving]

    def run(self) -> None:
        task = self._task
        if task is None:
            return
        unfinished = {one.group_id: one for one in self._led() if one.copy_state.phase != PROMOTED}
        self._obstacles = {group: text for group, text in self._obstacles.items() if group in unfinished}
        self._waiting = deque(partition for group, partition in unfinished.items() if group not in self._filling)
        for number in range(task.at_a_time if self._waiting else 0):
            self._workers.maybe_start(partial(self._work, number), key=number)

    def report(self) -> Report:
        led = self._led()
        whole = [partition.index for partition in led if partition.copy_state.phase == PROMOTED]
        done = {partition.index: partition.high_watermark - partition.log_start_offset for partition in led}
        return Report(done, whole, self._failure, next(iter(self._obstacles.values()), ""))

    async def _work(self, number: int) -> None:
        while self._waiting and self._context.clock.now_ms() >= self._retry_ms:
            task = self._task
            if task is None or number >= task.at_a_time:
                return
            partition = self._waiting.popleft()
            self._filling.add(partition.group_id)
            try:
                await self._try_to_fill(partition)
            finally:
                self._filling.remove(partition.group_id)

    async def _try_to_fill(self, partition: Partition) -> None:
        name = f"{partition.topic}-{partition.index}"
        try:
            await self._fill(partition)
        except Interrupted:
            return  # the next leader goes on
        except Damaged as error:
            self._failure = f"{name}: {error}"
        except (BackupError, BucketError, KafkaError) as error:
            self._obstacles[partition.group_id] = f"{name}: {error.message if isinstance(error, KafkaError) else error}"
            self._retry_ms = self._context.clock.now_ms() + RETRY_MS

    async def _fill(self, partition: Partition) -> None:
        def wanted() -> bool:
            return self._task is not None and self._context.cluster.replicas.get(partition.group_id) is partition

        saved = await self._load()
        writer = partition.copy_writer()
        if writer is None:
            raise Interrupted
        context = self._context
        chain = saved.chains.get(partition.index, Chain())
        committed = saved.committed_in(partition.index)
        ancestors = ((saved.topic.topic_id, chain.end_offset),) if is_finalized(context.cluster.image(), RELEASE_0_6) else ()
        filler = Filler(partition, writer, wanted, partial(self._hold_ms, partition))
        await filler.copy(ChainReader(context.requests, chain, self._allowance), ancestors)
        later = self._restoration.later
        if later is None or partition.index >= later.present_partitions:
            await filler.promote(committed)
            return
        await self._settle(later)
        source = LaterSource(context.replaced, context.requests, later, committed, self._may_lack_markers(partition, later))
        await LaterCopy(partition, writer, filler, source).run()

    def _may_lack_markers(self, partition: Partition, later: Later) -> bool:
        """The replaced topic may have got a shorter delete.retention.ms since the backup."""
        image = self._context.cluster.image()
        replaced = image.topics_by_id.get(later.topic_id)
        task = self._task
        if replaced is None or task is None or not partition.config.compacted:
            return False
        retention_ms = min(partition.config.delete_retention_ms, TopicConfig.parse(replaced.configs, {}).delete_retention_ms)
        return task.started_ms - self._restoration.time_ms >= retention_ms

    async def _settle(self, later: Later) -> None:
        async with self._loading:
            if not self._is_settled:
                await self._context.replaced.check_settled(later)
                self._is_settled = True

    async def _load(self) -> SavedTopic:
        async with self._loading:
            if self._saved is None:
                if not self._context.requests.url:
                    raise BackupError("the node of its leader has no remote.url")
                self._saved = await self._context.requests.call(partial(read_saved, self._restoration))
                topic_id = self._restoration.topic_id
                self.saved_sizes = {group_id(topic_id, number): saved_bytes(chain) for number, chain in self._saved.chains.items()}
            return self._saved

    def _hold_ms(self, partition: Partition, size_bytes: int) -> int:
        """Return how long to wait before asking again. 0 admits `size_bytes`. Clients come first: a restore stops before it fills the memory.

        On a disk that is nearly full it waits only for its own uploads. `broker.node.administration.room` ends a restore that does not fit.
        """
        context = self._context
        group = partition.group_id
        now_ms = context.clock.now_ms()
        if now_ms >= self._disk_check_ms:
            self._short = context.short_of_disk()
            self._disk_check_ms = now_ms + DISK_CHECK_MS
        short = context.cluster.image().holders(group).intersection(self._short)
        if short and frees_disk_soon(partition):
            self._obstacles[group] = f"the disk of node {min(short)} is nearly full"
            return DISK_CHECK_MS
        self._obstacles.pop(group, None)
        if self._is_ahead(now_ms) or not context.has_room():
            return POLL_MS
        self._owed_bytes += size_bytes
        return 0

    def _is_ahead(self, now_ms: int) -> bool:
        """The limit may change at any time. What it allows during one pause is saved up, so that pauses do not lower the rate."""
        task = self._task
        rate = task.bytes_per_second if task is not None else 0
        allowed_bytes = rate * (now_ms - self._owed_ms) / 1000
        self._owed_bytes = max(self._owed_bytes - allowed_bytes, -rate * POLL_MS / 1000) if rate else 0
        self._owed_ms = now_ms
        return self._owed_bytes > 0
