"""Schedules the uploads, releases and deletions of the partitions that this node leads (docs/adr/0092). Loop thread only."""

from __future__ import annotations

import logging
import re
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from broker.io.ages import Ages
from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.metadata.operations.prefixes import origin_of
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.remote.bucket import BucketError, MissingObject, RefusedDeletion, is_directory
from broker.remote.ownership import NotOwner
from broker.remote.pins import NOTHING, Pinned, Pins
from broker.remote.requests import FAILING
from broker.remote.spans import generation_of
from broker.remote.store import Store
from broker.replicas.retention import Queues
from broker.tiering.cache import SpanCache
from broker.tiering.elsewhere import Elsewhere
from broker.tiering.expiry import releasable, uploadable
from broker.tiering.leader import Interrupted, TierLeader
from broker.tiering.readers import Readers
from raft.api import Clock
from wal.api import SegmentSummary
from wal.entry import GroupId
from wal.troubles import Trouble, Troubles

log = logging.getLogger("chronik_cluster")

STUCK = Trouble("remote_stuck", "look at the other problems of this node; records stay on the disks meanwhile", after_ms=30_000, expires_ms=20_000)
BEHIND = Trouble("remote_behind", "check the speed and the request limits of the bucket; records stay on the disks meanwhile")
NOT_COMPACTED = Trouble(
    "remote_not_compacted",
    "set cleanup.policy=delete again; or set it to compact,delete until retention or chronik topic delete-records has removed the uploaded records",
    expires_ms=30_000,
)
NOT_DELETED = Trouble(
    "remote_not_deleted", "give the nodes the right to delete, or wait until the bucket's lock ends; the bucket grows meanwhile", expires_ms=180_000
)
COSTS_PER_RUN = 2_000
"""A partition costs one. If it is tiered and this node leads it, each segment costs one, too."""
RETRY_MS = 3_000
ROLL_MS_MIN = 10_000
FIRST_TOPIC_SWEEP_MS = 60_000


@dataclass(frozen=True, slots=True)
class TierContext:
    """`controls`: this node leads `__meta` with a lease. `short_of_disk` returns the brokers whose disks are nearly full."""

    node_id: int
    clock: Clock
    wall_time_ms: Callable[[], int]
    ages: Callable[[], Ages]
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
    short_of_disk: Callable[[], Collection[int]]
    pins: Pins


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
    """One per node."""

    def __init__(self, context: TierContext, store: Store, cache: SpanCache) -> None:
        self.context, self.store = context, store
        self.cache = cache
        self._limits = store.limits.tiering
        self.failures: dict[GroupId, str] = {}
        self._short: Collection[int] = ()
        self._leaders: dict[GroupId, TierLeader] = {}
        self._former: dict[GroupId, TierLeader] = {}  # of this node's last term, while it follows
        self._round: list[GroupId] = []
        self._queue: deque[TierLeader] = deque()
        self._queued: set[GroupId] = set()  # in `_queue`, or with a worker
        self._disk_check_ms = 0
        self._workers = OneAtATime(context.tasks.spawn)
        self._releases = OneAtATime(context.tasks.spawn)
        self._readers = Readers(context.node_id, cache.requests, context.clock, context.links, context.tasks, context.troubles)
        self.elsewhere = Elsewhere(store, cache, context.clock, context.tasks)
        self._image: MetadataImage | None = None
        self._topics: set[bytes] = set()  # those of `_image` that may have objects
        self._gone: dict[str, tuple[int, Pinned]] = {}  # by folder: when its topic was first found deleted, and the pins then
        self._topic_sweep_ms: int | None = None
        self._first_sweep_ms: int | None = None  # without tiered topics; it counts from this node's first term as the controller
        self._topic_sweep = OneAtATime(context.tasks.spawn)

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
        return "" if is_finalized(self.context.image(), RELEASE_0_3) else "uploads begin after chronik upgrade finalize"

    def run(self, now_ms: int) -> None:
        """Called about twice a second, if there is or was a bucket."""
        context = self.context
        if not self._round:
            self._round = list(dict.fromkeys((*context.partitions, *self._leaders, *self._former)))
            self._maybe_sweep_topics(now_ms)
        if self._leaders and now_ms >= self._disk_check_ms:
            self._short, self._disk_check_ms = context.short_of_disk(), now_ms + RETRY_MS
        left = COSTS_PER_RUN
        while self._round and left > 0:
            left -= 1
            if (leader := self._leader_of(self._round.pop())) is not None:
                segments = leader.partition.segments()
                left -= len(segments)
                self._visit(leader, segments, now_ms)
        self._readers.forget_old_failures(now_ms)
        self._start_workers()

    def _start_workers(self) -> None:
        idle = [number for number in range(self._limits.workers) if not self._workers.is_running(number)]
        for number in idle[: len(self._queue)]:
            self._workers.maybe_start(self._work, key=number)

    def problem_of(self, group: GroupId) -> str:
        """Return why the last step of a partition has failed, or why its records cannot leave the disks."""
        refusals = self._readers.failures
        holders = self.context.image().holders(group) if refusals else ()
        return self.failures.get(group) or next((refusals[broker] for broker in holders if broker in refusals), "")

    def _leader_of(self, group: GroupId) -> TierLeader | None:
        partition, leader = self.context.partitions.get(group), self._leaders.get(group)
        if leader is not None:
            if leader.leads and leader.partition is partition:
                return leader
            self._former[group] = self._leaders.pop(group)
            self._recovered(leader)
            for kind in (BEHIND, NOT_DELETED):
                self.context.troubles.clear(kind, _name(leader.partition))
        if group in self._former and self._former[group].partition is not partition:
            del self._former[group]
        if partition is None or not (partition.config.tiered or partition.tier.version) or partition.observed or not partition.group.serving:
            return None
        folder = f"{self._root()}/{partition.topic_id.hex()}/{partition.index}"
        leader = self._leaders[group] = TierLeader(partition, self.store, self.cache, folder, self.context.new_id)
        if group in self._former:
            leader.inherit_plans(self._former.pop(group))
        return leader

    def _visit(self, leader: TierLeader, segments: Sequence[SegmentSummary], now_ms: int) -> None:
        """Makes no request, so that disks are freed even while all workers wait for the bucket."""
        partition, context, group = leader.partition, self.context, leader.partition.group_id
        if partition.config.compacted and partition.tier.end_offset > partition.log_start_offset:
            context.troubles.report(NOT_COMPACTED, f"topic {partition.topic} is not compacted while it has records in the bucket", partition.topic)
        self._maybe_release(leader, segments)
        end = self._waiting_end(partition, segments)
        self._watch_backlog(leader, end, now_ms)
        if leader.next_sweep is None and partition.tier.spans and partition.log_start_offset > partition.tier.swept_offset:
            leader.next_sweep = now_ms + partition.config.file_delete_delay_ms + context.pins.grace_ms, partition.log_start_offset
        if leader.next_collection is None and partition.kept.version and generation_of(partition.tier.spans) > leader.collected_generation:
            leader.next_collection = now_ms + partition.config.file_delete_delay_ms + context.pins.grace_ms, partition.tier.spans
        due = end or group in self.failures or self._expiry_is_due(leader) or self._sweep_is_due(leader)
        due = due or self._thinning_is_due(leader) or self._collection_is_due(leader)
        if due and group not in self._queued and now_ms >= leader.retry_ms:
            self._queued.add(group)
            self._queue.append(leader)

    def _waiting_end(self, partition: Partition, segments: Sequence[SegmentSummary]) -> int:
        """The offset up to which records wait for their upload, or 0 if none do."""
        end = 0 if self.obstacle(partition.config) else uploadable(partition, segments)
        return end if end > max(partition.tier.end_offset, partition.log_start_offset) else 0

    def _watch_backlog(self, leader: TierLeader, end: int, now_ms: int) -> None:
        """A bucket that is slow or throttles fails no request."""
        partition = leader.partition
        if not end or leader.backlog is None or leader.backlog[1] <= max(partition.tier.end_offset, partition.log_start_offset):
            leader.backlog = (now_ms, end) if end else None
            if not end:
                self.context.troubles.clear(BEHIND, _name(partition))
        elif (waited_ms := now_ms - leader.backlog[0]) >= self._limits.behind_ms:
            name = _name(partition)
            self.context.troubles.report(BEHIND, f"{name}: records have waited for their upload for {waited_ms // 60_000} minutes", name)

    def _maybe_release(self, leader: TierLeader, segments: Sequence[SegmentSummary]) -> None:
        """The replicas are asked early, because they cannot read an object during an outage, which is when disks fill up."""
        partition, context = leader.partition, self.context
        if self._releases.is_running(leader) or partition.tier.end_offset <= partition.local_start_offset or self.obstacle(partition.config):
            return
        holders = context.image().holders(partition.group_id)
        short = not holders.isdisjoint(self._short)
        unconfirmed = self._readers.unconfirmed(holders & context.alive(), partition.tier.spans[-1])
        if unconfirmed and (not short or is_directory(self.store.url)):
            return
        if not short and context.pins.logs_pinned:
            return
        if (offset := releasable(partition, segments, context.wall_time_ms(), short)) > partition.local_start_offset:
            self._releases.maybe_start(partial(self._release, leader, offset), key=leader)

    async def _release(self, leader: TierLeader, offset: int) -> None:
        try:
            await leader.release(offset)
        except Interrupted as error:
            self.context.troubles.report(STUCK, f"{_name(leader.partition)}: {error}", _name(leader.partition))

    def _root(self) -> str:
        return f"topics/{origin_of(self.context.image())}"

    def _recovered(self, leader: TierLeader) -> None:
        if self.failures.pop(leader.partition.group_id, ""):
            for kind in (FAILING, STUCK):
                self.context.troubles.clear(kind, _name(leader.partition))

    def _failed(self, leader: TierLeader, error: BucketError | Interrupted) -> None:
        group = leader.partition.group_id
        name = _name(leader.partition)
        if self._leaders.get(group) is not leader:
            return  # nothing would end the problem
        leader.retry_ms = self.context.clock.now_ms() + RETRY_MS
        self.failures[group] = str(error)
        if isinstance(error, Interrupted):
            self.context.troubles.report(STUCK, f"{name}: {error}", name)
        else:
            self._report_failing(error, f"{name}: {error}", name)

    def _report_failing(self, error: BucketError, text: str, subject: str = "") -> None:
        """Ownership reports its refusals itself, with other advice."""
        if isinstance(error, NotOwner):
            self.context.troubles.clear(FAILING, subject)
        else:
            self.context.troubles.report(FAILING, text, subject)

    async def _work(self) -> None:
        """Partitions take turns, one object at a time."""
        while self._queue:
            leader, more = self._queue.popleft(), False
            try:
                more = leader.leads and await self._step(leader)
                self._recovered(leader)
            except (BucketError, Interrupted) as error:
                self._failed(leader, error)
            finally:
                if more:
                    self._queue.append(leader)
                else:
                    self._queued.discard(leader.partition.group_id)

    async def _step(self, leader: TierLeader) -> bool:
        """Return whether more is to be done. No part may keep the others from running, because each of them frees space."""
        failure = None
        for part in (self._upload, self._expire, self._sweep, self._thin, self._collect):
            try:
                await part(leader)
            except RefusedDeletion as error:  # uploads go on at full speed
                leader.deletion_retry_ms = self.context.clock.now_ms() + self._limits.refused_deletion_ms
                self.context.troubles.report(NOT_DELETED, str(error), _name(leader.partition))
            except (BucketError, Interrupted) as error:
                failure = failure or error
        if failure is not None:
            raise failure
        return self._sweep_is_due(leader) or self._thinning_is_due(leader) or bool(self._waiting_end(leader.partition, leader.partition.segments()))

    async def _upload(self, leader: TierLeader) -> None:
        partition = leader.partition
        if not (end := self._waiting_end(partition, partition.segments())):
            return
        await self.store.check_owner(fresh=False)  # before the records are read
        orphans, leader.may_have_orphans = leader.may_have_orphans, True
        await leader.upload(end, self.context.wall_time_ms(), self.context.ages())
        leader.may_have_orphans = orphans
        is_due = partition.tier.end_offset >= end or leader.folder_number > leader.checked_folder
        if orphans and is_due and self._may_delete(leader) and not await self.context.pins.spares_orphans():
            await leader.delete_orphans()

    def _expiry_is_due(self, leader: TierLeader) -> bool:
        partition, config = leader.partition, leader.partition.config
        if partition.local_start_offset == partition.log_start_offset:
            return False  # all records are local, so `Retention` decides
        return self.context.clock.now_ms() >= leader.next_expiry[0] or config is not leader.next_expiry[1]

    async def _expire(self, leader: TierLeader) -> None:
        partition, context, config = leader.partition, self.context, leader.partition.config
        if not self._expiry_is_due(leader):
            return
        offset, later = partition.local_start_offset, (context.clock.now_ms() + context.check_interval_ms, config)
        if config.tiered or not config.delete_on_disable:
            offset = await leader.expired_offset(context.ages()) if config.deletes else 0
        tiered_bytes = await leader.bytes_below(offset) if config.tiered or not config.delete_on_disable else 0
        if partition.config is config:
            context.queues.note_expired(partition, offset, tiered_bytes)
        if offset <= partition.log_start_offset:
            leader.next_expiry = later
        elif partition.config is config and (offset := context.queues.allowed(partition, offset)) > partition.log_start_offset:
            leader.next_expiry = later
            partition.advance_log_start(offset, partial(_log_deletion, partition))

    def _thinning_is_due(self, leader: TierLeader) -> bool:
        return leader.may_need_thinning and not self.obstacle(leader.partition.config) and not self.context.pins.logs_pinned

    async def _thin(self, leader: TierLeader) -> None:
        if self._thinning_is_due(leader):
            await leader.thin()

    def _collection_is_due(self, leader: TierLeader) -> bool:
        return self._may_delete(leader) and leader.next_collection is not None and self.context.clock.now_ms() >= leader.next_collection[0]

    async def _collect(self, leader: TierLeader) -> None:
        if leader.next_collection is None or not self._collection_is_due(leader):
            return
        _, planned = leader.next_collection
        tree = await self.context.pins.oldest_tree(leader.partition.group_id, planned)
        if generation_of(tree) > leader.collected_generation:
            try:
                await leader.collect(tree)
            except MissingObject:
                may_be_collected = tree is planned and generation_of(planned) < generation_of(leader.partition.tier.spans)
                if not may_be_collected:  # by another leader since the plan; the next plan has the current tree
                    raise
            leader.next_collection = None
        else:
            leader.next_collection = self.context.clock.now_ms() + max(self.context.pins.grace_ms, self.store.limits.pins_fresh_ms), planned

    def _may_delete(self, leader: TierLeader) -> bool:
        return bool(self.store.url) and self.context.clock.now_ms() >= leader.deletion_retry_ms

    def _sweep_is_due(self, leader: TierLeader) -> bool:
        return self._may_delete(leader) and leader.next_sweep is not None and self.context.clock.now_ms() >= leader.next_sweep[0]

    async def _sweep(self, leader: TierLeader) -> None:
        if leader.next_sweep is None or not self._sweep_is_due(leader):
            return
        offset = await self.context.pins.deletable_below(leader.partition.group_id, leader.next_sweep[1])
        is_all_pinned = offset < leader.next_sweep[1] and offset <= leader.partition.tier.swept_offset
        if is_all_pinned:
            pause_ms = max(self.context.pins.grace_ms, self.store.limits.pins_fresh_ms)
            leader.next_sweep = self.context.clock.now_ms() + pause_ms, leader.next_sweep[1]
        elif await leader.sweep(offset):
            leader.next_sweep = None
            self.context.troubles.clear(NOT_DELETED, _name(leader.partition))

    def _maybe_sweep_topics(self, now_ms: int) -> None:
        if self._topic_sweep.is_running() or not self.store.url:
            return
        if not self.context.controls():
            self._topic_sweep_ms = None
            for kind in (FAILING, NOT_DELETED):
                self.context.troubles.clear(kind)
            return
        image, before = self.context.image(), self._topics
        if image is not self._image:
            topics = (*image.topics.values(), *(one.topic for one in image.trash.values()))
            self._image, self._topics = image, {one.topic_id for one in topics if "remote.storage.enable" in one.configs}
        if self._first_sweep_ms is None:
            self._first_sweep_ms = now_ms + FIRST_TOPIC_SWEEP_MS
        if self._topic_sweep_ms is None:
            self._topic_sweep_ms = now_ms if self._topics else self._first_sweep_ms
        if now_ms >= self._topic_sweep_ms or not before <= self._topics:
            self._topic_sweep_ms = now_ms + self._limits.topic_sweep_ms
            self._topic_sweep.maybe_start(partial(self._sweep_topics, now_ms))

    async def _sweep_topics(self, now_ms: int) -> None:
        """Delete the objects of topics that can no longer be restored. The image is taken after the listing, so it knows each listed topic."""
        context, root = self.context, self._root()
        try:
            folders = await self.store.read(lambda bucket: bucket.folders(root))
            image = context.image()
            known = {topic_id.hex() for topic_id in (*image.topics_by_id, *image.trash)}
            pinned = NOTHING if known.issuperset(folders) else await context.pins.current()
            known |= {topic_id.hex() for topic_id in pinned.topics()}
            gone = [name for name in folders if name not in known and re.fullmatch("[0-9a-f]{32}", name)] if context.controls() else []
            self._gone = {name: self._gone.get(name, (now_ms, pinned)) for name in gone}
            due = []
            for name, (since_ms, pinned_then) in self._gone.items():
                if now_ms < since_ms + context.pins.grace_ms:
                    self._topic_sweep_ms = min(self._topic_sweep_ms or 0, since_ms + context.pins.grace_ms)
                elif pinned.is_final_since(pinned_then):
                    due.append(f"{root}/{name}")
                else:  # a backup that is still being published may point to the objects
                    self._topic_sweep_ms = min(self._topic_sweep_ms or 0, now_ms + self.store.limits.pins_fresh_ms)
            await self._delete_topics(due)
            context.troubles.clear(FAILING)
        except BucketError as error:
            self._topic_sweep_ms = context.clock.now_ms() + RETRY_MS
            self._report_failing(error, str(error))

    async def _delete_topics(self, topics: Sequence[str]) -> None:
        """A topic that the store holds back does not keep the others."""
        refusal = ""
        for topic in topics:
            try:
                await self._delete_topic(topic)
            except RefusedDeletion as error:
                refusal = str(error)
        if refusal:
            self._topic_sweep_ms = min(self._topic_sweep_ms or 0, self.context.clock.now_ms() + self._limits.refused_deletion_ms)
            self.context.troubles.report(NOT_DELETED, refusal)
        else:
            self.context.troubles.clear(NOT_DELETED)

    async def _delete_topic(self, topic: str) -> None:
        for partition in await self.store.folders(topic):
            for folder in await self.store.folders(partition):
                await self.store.delete(await self.store.names(folder))


def _name(partition: Partition) -> str:
    return f"{partition.topic}-{partition.index}"


def _log_deletion(partition: Partition, error: int, offset: int) -> None:
    if not error:
        log.info("%s term %d: deleted tiered records up to offset %d", _name(partition), partition.leader_epoch, offset)
