"""Schedules the uploads, releases and deletions of the partitions that this node leads (docs/adr/0092). Loop thread only."""

from __future__ import annotations

import logging
import re
from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from broker.io.links import Links
from broker.io.tasks import Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.partition.tier_state import Span
from broker.remote.bucket import Bucket, BucketError
from broker.remote.owner import claim
from broker.replicas.retention import Queues
from broker.tiering.expiry import releasable, uploadable
from broker.tiering.leader import Interrupted, TierLeader
from broker.tiering.store import Store
from raft.api import Clock
from wal.entry import GroupId
from wal.troubles import Trouble, Troubles

log = logging.getLogger("chronik_cluster")

METHOD_READS = "tier.reads"
FAILING = Trouble("remote_failing", "run chronik-server config check on each node; records stay on the disks meanwhile", expires_ms=120_000)
STUCK = Trouble("remote_stuck", "look at the other problems of this node; records stay on the disks meanwhile", after_ms=30_000, expires_ms=20_000)
NOT_COMPACTED = Trouble("remote_not_compacted", "set cleanup.policy=delete again, or delete the tiered records", expires_ms=30_000)
WORKERS = 4
VISITS_PER_RUN = 500
RETRY_MS = 3_000
ROLL_MS_MIN = 10_000
TOPIC_SWEEP_MS = 3_600_000


@dataclass(frozen=True, slots=True)
class TierContext:
    """`controls`: this node leads `__meta` with a lease. `keep_ms`: how long backups may still point to deleted records."""

    node_id: int
    clock: Clock
    wall_time_ms: Callable[[], int]
    image: Callable[[], MetadataImage]
    partitions: Mapping[GroupId, Partition]
    links: Links
    tasks: Tasks
    troubles: Troubles
    queues: Queues
    alive: Callable[[], frozenset[int]]
    controls: Callable[[], bool]
    new_id: Callable[[], bytes]
    check_interval_ms: int
    keep_ms: int


class TierSettings:
    """Fits the settings of topics to whether there is a bucket."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._warned = False

    def fit(self, config: TopicConfig) -> TopicConfig:
        """Only sealed segments are uploaded, so a segment must not outlast local.retention.ms."""
        if config.tiered and (not self._url or config.compacted):
            if not self._warned:
                why = "on compacted topics" if self._url else "without remote.url"
                log.warning("setting remote.storage.enable=true has no effect %s: records stay on the disks for their whole retention", why)
            self._warned = True
        elif config.tiered and config.local_retention_ms >= 0:
            return replace(config, segment_ms=min(config.segment_ms, max(config.local_retention_ms, ROLL_MS_MIN)))
        return config


class Tiering:
    """One per node. `short_of_disk` returns the brokers whose disks are nearly full."""

    def __init__(self, context: TierContext, store: Store) -> None:
        self.context, self.store = context, store
        self.short_of_disk: Callable[[], Collection[int]] = tuple
        self.failures: dict[GroupId, str] = {}
        self._short: Collection[int] = ()
        self._leaders: dict[GroupId, TierLeader] = {}
        self._round: list[GroupId] = []
        self._queue: deque[TierLeader] = deque()
        self._busy: set[GroupId] = set()
        self._disk_check_ms = 0
        self._workers = 0
        self._claimed = False
        self._readers = {context.node_id}  # brokers that have read one of our objects
        self._topics: set[bytes] = set()
        self._gone_ms: dict[str, int] = {}
        self._topic_sweep_ms = 0
        self._sweeping = False
        context.links.serve(METHOD_READS, self._serve_reads)

    def obstacle(self, config: TopicConfig) -> str:
        """Return why a topic's records are not uploaded, or an empty text."""
        if not config.tiered:
            return "remote.storage.enable is false"
        if config.uploads_paused:
            return "remote.log.copy.disable is true"
        if not self.store.url:
            return "remote.url is not set"
        if config.compacted:
            return "compacted topics are not tiered"
        return "" if is_finalized(self.context.image(), RELEASE_0_3) else "uploads begin after kraft-ctl upgrade finalize"

    def run(self, now_ms: int) -> None:
        """Called about twice a second, if there is or was a bucket."""
        context = self.context
        if not self._round:
            self._round = list(dict.fromkeys((*context.partitions, *self._leaders)))
            self._maybe_sweep_topics(now_ms)
        for _ in range(min(VISITS_PER_RUN, len(self._round))):
            self._visit(self._round.pop(), now_ms)
        if self._queue and now_ms >= self._disk_check_ms:
            self._short, self._disk_check_ms = self.short_of_disk(), now_ms + RETRY_MS
        for _ in range(min(len(self._queue), WORKERS - self._workers)):
            self._workers += 1
            context.tasks.spawn(self._work())

    def _visit(self, group: GroupId, now_ms: int) -> None:
        if group in self._busy:
            return
        partition, leader = self.context.partitions.get(group), self._leaders.get(group)
        if leader is not None and not (leader.leads and leader.partition is partition):
            self._recovered(self._leaders.pop(group))
            leader = None
        if partition is None or not (partition.config.tiered or partition.tier.version) or partition.observed or not partition.group.serving:
            return
        if leader is None:
            folder = f"{self._root()}/{partition.topic_id.hex()}/{partition.index}"
            leader = self._leaders[group] = TierLeader(partition, self.store, folder, self.context.new_id)
        if now_ms >= leader.retry_ms:
            self._busy.add(group)
            self._queue.append(leader)

    def _root(self) -> str:
        return f"topics/{self.context.image().cluster_id}"

    def _recovered(self, leader: TierLeader) -> None:
        if self.failures.pop(leader.partition.group_id, ""):
            for kind in (FAILING, STUCK):
                self.context.troubles.clear(kind, _name(leader.partition))

    async def _work(self) -> None:
        """Partitions take turns, one object at a time."""
        try:
            while self._queue:
                leader, more = self._queue.popleft(), False
                try:
                    more = leader.leads and await self._step(leader)
                    self._recovered(leader)
                except (BucketError, Interrupted) as error:
                    name = _name(leader.partition)
                    leader.retry_ms = self.context.clock.now_ms() + RETRY_MS
                    self.failures[leader.partition.group_id] = str(error)
                    self.context.troubles.report(FAILING if isinstance(error, BucketError) else STUCK, f"{name}: {error}", name)
                finally:
                    if more:
                        self._queue.append(leader)
                    else:
                        self._busy.discard(leader.partition.group_id)
        finally:
            self._workers -= 1

    async def _step(self, leader: TierLeader) -> bool:
        """Return whether more is to be uploaded. No part may keep the others from running, because each of them frees space."""
        failure = None
        for part in (self._release, self._upload, self._expire, self._sweep):
            try:
                await part(leader)
            except (BucketError, Interrupted) as error:
                failure = failure or error
        if failure is not None:
            raise failure
        return self._is_behind(leader.partition)

    def _is_behind(self, partition: Partition) -> bool:
        return not self.obstacle(partition.config) and uploadable(partition) > max(partition.tier.end_offset, partition.log_start_offset)

    async def _claim(self) -> None:
        if not self._claimed:
            await self.store.call(partial(claim, cluster_id=self.context.image().cluster_id))
            self._claimed = True

    async def _upload(self, leader: TierLeader) -> None:
        partition = leader.partition
        if not self._is_behind(partition):
            return
        await self._claim()
        orphans, leader.may_have_orphans = leader.may_have_orphans, True
        await leader.upload(uploadable(partition), self.context.wall_time_ms())
        leader.may_have_orphans = orphans
        if orphans and not self._is_behind(partition):
            await leader.sweep(partition.tier.swept_offset)
            leader.may_have_orphans = False

    async def _release(self, leader: TierLeader) -> None:
        partition, context = leader.partition, self.context
        if self.obstacle(partition.config) or partition.tier.end_offset <= partition.local_start_offset:
            return
        holders = context.image().holders(partition.group_id)
        offset = releasable(partition, context.wall_time_ms(), not holders.isdisjoint(self._short))
        if offset > partition.local_start_offset:
            for broker in sorted((holders & context.alive()) - self._readers):
                await self._check_reader(broker, partition.tier.spans[-1])
            await leader.release(offset)

    async def _check_reader(self, broker: int, span: Span) -> None:
        """A replica with wrong keys, or with a directory that only has the same path, must keep its records."""
        try:
            error = await self.context.links.call(broker, METHOD_READS, msgspec.msgpack.encode(span), 10_000)
        except OSError as cause:
            raise Interrupted(f"node {broker} does not say whether it can read the bucket: {cause}") from cause
        if error:
            raise BucketError(f"records stay on the disks, because node {broker} {error.decode()}")
        self._readers.add(broker)

    async def _serve_reads(self, _sender: int, payload: bytes) -> bytes:
        if not self.store.url:
            return b"has no remote.url"
        try:
            await self.store.download(msgspec.msgpack.decode(payload, type=Span))
        except BucketError as error:
            return str(error).encode()
        return b""

    async def _expire(self, leader: TierLeader) -> None:
        partition, context, config = leader.partition, self.context, leader.partition.config
        if config.compacted and partition.tier.end_offset > partition.log_start_offset:
            context.troubles.report(NOT_COMPACTED, f"topic {partition.topic} is not compacted while it has records in the bucket", partition.topic)
        offset, now_ms = partition.local_start_offset, context.clock.now_ms()
        if offset == partition.log_start_offset:
            return  # all records are local, so `Retention` decides
        if config.tiered or not config.delete_on_disable:
            if not config.deletes or now_ms < leader.next_expiry_ms:
                return
            offset = await leader.expired_offset(context.wall_time_ms())
        if offset <= partition.log_start_offset:
            leader.next_expiry_ms = now_ms + context.check_interval_ms
        elif partition.config is config and (offset := context.queues.allowed(partition, offset)) > partition.log_start_offset:
            leader.next_expiry_ms = now_ms + context.check_interval_ms
            partition.advance_log_start(offset, partial(_log_deletion, partition))

    async def _sweep(self, leader: TierLeader) -> None:
        partition, now_ms = leader.partition, self.context.clock.now_ms()
        if leader.next_sweep is None and partition.tier.spans and partition.log_start_offset > partition.tier.swept_offset:
            leader.next_sweep = now_ms + partition.config.file_delete_delay_ms + self.context.keep_ms, partition.log_start_offset
        if self.store.url and leader.next_sweep is not None and now_ms >= leader.next_sweep[0]:
            await leader.sweep(leader.next_sweep[1])
            leader.next_sweep = None

    def _maybe_sweep_topics(self, now_ms: int) -> None:
        if self._sweeping or not self.store.url:
            return
        if not self.context.controls():
            self._topic_sweep_ms = 0
            return
        image = self.context.image()
        before, self._topics = self._topics, {*image.topics_by_id, *image.trash}
        if now_ms >= self._topic_sweep_ms or before - self._topics:
            self._sweeping, self._topic_sweep_ms = True, now_ms + TOPIC_SWEEP_MS
            self.context.tasks.spawn(self._sweep_topics(now_ms))

    async def _sweep_topics(self, now_ms: int) -> None:
        """Delete the objects of topics that can no longer be restored. The image is taken after the listing, so it knows each listed topic."""
        context, root = self.context, self._root()
        try:
            folders = await self.store.call(lambda bucket: bucket.folders(root))
            image = context.image()
            known = {topic_id.hex() for topic_id in (*image.topics_by_id, *image.trash)}
            gone = [name for name in folders if name not in known and re.fullmatch("[0-9a-f]{32}", name)] if context.controls() else []
            self._gone_ms = {name: self._gone_ms.get(name, now_ms) for name in gone}
            for name, since_ms in self._gone_ms.items():
                if now_ms >= since_ms + context.keep_ms:
                    await self.store.call(partial(_delete_folder, f"{root}/{name}"))
                else:
                    self._topic_sweep_ms = min(self._topic_sweep_ms, since_ms + context.keep_ms)
            context.troubles.clear(FAILING)
        except BucketError as error:
            self._topic_sweep_ms = context.clock.now_ms() + RETRY_MS
            context.troubles.report(FAILING, str(error))
        finally:
            self._sweeping = False


def _name(partition: Partition) -> str:
    return f"{partition.topic}-{partition.index}"


def _log_deletion(partition: Partition, error: int, offset: int) -> None:
    if not error:
        log.info("%s term %d: deleted tiered records up to offset %d", _name(partition), partition.leader_epoch, offset)


def _delete_folder(folder: str, bucket: Bucket) -> None:
    bucket.delete(one.name for one in bucket.list(folder))
