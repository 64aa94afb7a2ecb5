"""Holds retention back for the unfinished records of groups with share.retention.hold.enable.

Such a group holds all partitions of its topics. One that it has not begun to read has no state of the group, so its leader asks the coordinator.
The log start stays at the first unfinished record, and `broker.shares.retention.thinning` deletes the expired ones after it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from broker.io.steps import LOOK, Steps
from broker.io.tasks import OneAtATime
from broker.metadata.levels import RELEASE_0_5, RELEASE_0_6, is_finalized
from broker.metadata.peers import PeerCall
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.settings.share_groups import RETENTION_HOLD
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import ShareContext
from broker.shares.base.topics import named_group
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.retention.held import Held, by_topic, holder_text
from broker.shares.retention.surplus import Surplus
from broker.shares.retention.thinning import ThinningDecision
from chronik._jobs.settings import UNREAD_MS
from chronik._kafka.errors import KafkaError
from wal.entry import GroupId
from wal.troubles import Trouble

FRESH_MS = 5_000
MEASURE_MS = 2_000
THINNING_PAUSE_MS = 500
RUNS_PER_PAUSE_MS = 4
"""A decision looks at each run, so the pause after it grows with their number."""
WAITING = Trouble("queue_retention_waits", "bring back a majority of the nodes")


@dataclass(slots=True)
class _Expired:
    """Describes the expired records that a partition still has, as found with `config` in `term`."""

    config: TopicConfig
    term: int
    offset: int = 0
    """The records below this offset have expired."""
    tiered_bytes: int = 0
    absent: str = ""
    """This group holds them, and has not begun to read them."""
    examined: object = None
    """These were the inputs of the last decision that found nothing to delete."""
    next_ms: int = 0
    ask_again_ms: int = 0
    """From this time on, the cluster is asked whether `absent` still holds them."""

    def is_current(self, partition: Partition) -> bool:
        return self.term == partition.leader_epoch and self.config == partition.config


class RetentionHolds:
    """Tells retention how far it may delete, and starts thinning. It implements `broker.replicas.retention.Queues`."""

    def __init__(self, context: ShareContext, cluster: Cluster, awaits_index: Callable[[Partition], bool]) -> None:
        self._cluster = cluster
        self._awaits_index = awaits_index
        """This function says whether a dead-letter partition must first get its index."""
        self._context = context
        self._asking = OneAtATime(cluster.tasks.spawn)
        self._confirmed: dict[GroupId, tuple[int, bool]] = {}
        """This says until when a partition's next deletion may rely on the last answers, and whether the settings were current, too."""
        self._expired: dict[GroupId, _Expired] = {}
        self._thinning = OneAtATime(cluster.tasks.spawn)
        self._surplus = Surplus(cluster.tasks.spawn, context.node.check_retention)
        self._measure_ms = 0
        self.held: Mapping[str, Held] = {}
        """The partitions that this node leads keep this much beyond their retention, by topic."""
        self._uses = PeerCall(cluster.peers, "share.uses", tuple[bytes, list[str]], bool, self._serve_uses)

    def allowed(self, partition: Partition, offset: int) -> int:
        """Return how far the log start may move towards `offset` now. If the cluster must confirm more, ask it in the background."""
        if self._awaits_index(partition):
            return partition.log_start_offset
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

    def note_expired(self, partition: Partition, offset: int, tiered_bytes: int = 0) -> None:
        expired = self._expired.pop(partition.group_id, None)
        if self._may_thin(partition) and self._holders(partition):
            offset = max(offset, self._surplus.end_offset(partition))
        if offset <= partition.log_start_offset:
            return
        if expired is None or not expired.is_current(partition):
            expired = _Expired(partition.config, partition.leader_epoch)
        expired.offset = offset
        expired.tiered_bytes = tiered_bytes
        self._expired[partition.group_id] = expired
        if self._may_thin(partition) and self._context.clock.now_ms() >= expired.next_ms:
            self._thinning.maybe_start(partial(self._thin, partition, expired), key=partition.group_id)

    def measure(self, partitions: Mapping[GroupId, Partition], now_ms: int) -> Steps[None]:
        """Update `held` from the replicas of this node, as a job of `Housekeeping`."""
        if now_ms < self._measure_ms:
            return
        self._measure_ms = now_ms + MEASURE_MS
        found = list(self._unread(partitions.values()))
        for group_id in list(self._expired):
            partition = partitions.get(group_id)
            expired = self._expired.get(group_id)
            if partition is None or expired is None or not expired.is_current(partition) or expired.offset <= partition.log_start_offset:
                self._expired.pop(group_id, None)
                continue
            self._maybe_ask_again(partition, expired, now_ms)
            if holders := self._holder_texts(partition, expired):
                segments = partition.segments()
                old = (one for one in segments if max(partition.local_start_offset, one.first_offset) < one.end_offset <= expired.offset)
                disk_bytes = sum(one.size_bytes for one in old)
                found.append(Held(partition.topic, disk_bytes + expired.tiered_bytes, disk_bytes, holders))
                yield LOOK * len(segments)
        self.held = by_topic(found)

    def _maybe_ask_again(self, partition: Partition, expired: _Expired, now_ms: int) -> None:
        """The partition has no state of an absent holder, so it would not notice before the next check of retention that the group is deleted."""
        if expired.absent and now_ms >= expired.ask_again_ms:
            expired.ask_again_ms = now_ms + FRESH_MS
            self._asking.maybe_start(partial(self._confirm, partition, drops_jobs=False), key=partition.group_id)

    def _unread(self, partitions: Iterable[Partition]) -> Iterator[Held]:
        """A topic that a sender has created gets its retention from its first handler. Until then, all of its records count."""
        for partition in [one for one in partitions if one.config.retention_ms == UNREAD_MS and not one.shares.groups]:
            topic = self._context.image().topics_by_id.get(partition.topic_id)
            has_records = partition.log_start_offset < partition.high_watermark
            if topic is not None and has_records and partition.group.serving and partition.group_id not in self._expired:
                size_bytes = sum(one.size_bytes for one in partition.segments())
                yield Held(partition.topic, size_bytes, size_bytes, [holder_text(topic, named_group(topic), has_begun=False)])

    def _holder_texts(self, partition: Partition, expired: _Expired) -> list[str]:
        topic = self._context.image().topics_by_id.get(partition.topic_id)
        begun = partition.shares.groups
        groups = [group for group in self._holders(partition) if begun[group].start_offset < expired.offset]
        if expired.absent and expired.absent not in begun and self._context.settings(expired.absent).holds_retention:
            groups.append(expired.absent)
        return [] if topic is None else [holder_text(topic, group, group in begun) for group in groups]

    def _may_thin(self, partition: Partition) -> bool:
        """In a compacted topic, a kept value could outlive its tombstone."""
        return bool(partition.shares.groups) and not partition.config.compacted and is_finalized(self._context.image(), RELEASE_0_6)

    async def _thin(self, partition: Partition, expired: _Expired) -> None:
        queues = partition.shares.writer
        holders = self._holders(partition)
        offset = _thinning_end(partition, holders, expired.offset)
        inputs = offset, holders, partition.shares.number
        if not offset or inputs == expired.examined or not isinstance(queues, PartitionQueues):
            return
        expired.next_ms = self._context.clock.now_ms() + THINNING_PAUSE_MS + partition.shares.run_count() // RUNS_PER_PAUSE_MS
        decision = ThinningDecision(queues, offset)
        kept = await decision.kept_for(holders)
        if kept is None:
            expired.examined = inputs
            return
        settings = self._stored_settings(partition)
        if not await self._is_free(partition, needs_settings=True) or self._awaits_index(partition):
            return
        if expired.is_current(partition) and settings == self._stored_settings(partition) and holders == self._holders(partition):
            await decision.carry_out(kept, holders)

    def _stored_settings(self, partition: Partition) -> object:
        """Return the topic's settings from the metadata. They reach `partition.config` a little later."""
        image = self._context.image()
        topic = image.topics_by_id.get(partition.topic_id)
        return None if topic is None else (topic.configs, image.broker_configs)

    def _holders(self, partition: Partition) -> list[str]:
        return sorted(group for group in partition.shares.groups if self._context.settings(group).holds_retention)

    def _absent_holders(self, partition: Partition) -> list[str]:
        """Return the groups that hold retention, and have not begun to read this partition. Most have nothing to do with its topic."""
        context = self._context
        candidates = (group for group, configs in context.image().group_configs.items() if RETENTION_HOLD in configs)
        return [group for group in candidates if group not in partition.shares.groups and context.settings(group).holds_retention]

    async def _is_free(self, partition: Partition, needs_settings: bool) -> bool:
        """Return whether the cluster confirms that no absent holder needs the partition. With `needs_settings`, bring those up to date first."""
        context = self._context
        try:
            if needs_settings:
                await self._cluster.sync_metadata()
            absent = await self._find_user(partition.topic_id, self._absent_holders(partition))
        except KafkaError as error:
            context.troubles.report(WAITING, f"expired records of {partition.topic} are not deleted, because a share group may hold them: {error}")
            return False
        if partition.group_id in self._expired:
            self._expired[partition.group_id].absent = absent
        return not absent

    async def _confirm(self, partition: Partition, drops_jobs: bool) -> None:
        context = self._context
        if not await self._is_free(partition, needs_settings=drops_jobs):
            return
        now_ms = context.clock.now_ms()
        self._confirmed = {one: answer for one, answer in self._confirmed.items() if answer[0] > now_ms}
        self._confirmed[partition.group_id] = now_ms + FRESH_MS, drops_jobs
        context.node.check_retention(partition.group_id)

    async def _find_user(self, topic_id: bytes, groups: Sequence[str]) -> str:
        """Return one of the groups that use the topic, or "". Coordinators only say whether there is any, so this bisects. Raises KafkaError."""
        topic = self._context.image().topics_by_id.get(topic_id)
        if topic is not None and named_group(topic) in groups:
            return named_group(topic)
        if not await self._is_used(topic_id, groups):
            return ""
        while half := len(groups) // 2:
            groups = groups[:half] if await self._is_used(topic_id, groups[:half]) else groups[half:]
        return groups[0]

    async def _is_used(self, topic_id: bytes, groups: Sequence[str]) -> bool:
        image = self._context.image()
        if self._cluster.coordinators.topic not in image.topics:
            return False  # no group has ever had a member
        by_node: dict[int, list[str]] = {}
        for group in groups:
            by_node.setdefault(self._cluster.coordinator_of(group, image), []).append(group)
        for node, own in by_node.items():
            is_older = node != self._cluster.peers.node_id and node in image.brokers and image.brokers[node].feature_level < RELEASE_0_5
            if not is_older and await self._uses.ask(node, (topic_id, own)):
                return True
        return False

    async def _serve_uses(self, question: tuple[bytes, list[str]]) -> bool:
        """Answer on a coordinator. This writes nothing, so retention also works with full disks."""
        topic_id, names = question
        groups = map(self._cluster.find_group, names)
        return any(group is not None and topic_id in group.topics for group in groups)


def _thinning_end(partition: Partition, holders: Sequence[str], expired_offset: int) -> int:
    """Return the offset below which to thin, or 0. A group that only works off a backlog is no reason, because the log start follows it."""
    groups = [partition.shares.groups[group] for group in holders]
    start = min((one.start_offset for one in groups), default=expired_offset)
    end = min(expired_offset, partition.last_stable_offset, *(one.end_offset for one in groups))
    if groups and end == expired_offset and partition.is_disk_full:
        start = partition.log_start_offset  # it cannot follow into a segment
    new_bytes = partition.available_bytes(max(start, partition.kept.end_offset)) - partition.available_bytes(end)
    if end < expired_offset and new_bytes < partition.config.segment_bytes:
        end = min(end, partition.kept.end_offset)
    return end if start < end else 0
