"""Periodic work on the logs of this node: begins new segments by age, deletes expired records, and counts the bytes of each topic.

A round visits all replicas, in small steps, so that many of them never stall the event loop. The leader of a partition decides which records are
deleted (`broker.partition.retention`) and replicates the new log start; each replica then removes its own files. Loop thread only.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from broker.io.ages import UNKNOWN, Ages
from broker.partition.cleaning.scope import dirty_ratio
from broker.partition.observer import Observer
from broker.partition.partition import Partition
from broker.partition.retention import Deletion, Grace, dated, expired, superseded
from broker.replicas.surveys import Surveys
from chronik._kafka.errors import ErrorCode
from wal.api import SegmentSummary
from wal.entry import GroupId

log = logging.getLogger("chronik_cluster")

ROUND_MS = 10_000
SEGMENTS_PER_TURN = 200


@dataclass(slots=True)
class TopicLogs:
    """The logs of one topic's replicas on this node. `oldest_ms`: wall time when the oldest segment began, -1 unknown.

    `dirty_ratio`: the largest share of one log's sealed segments that was never compacted; -1 if the topic is not compacted.
    """

    size_bytes: int = 0
    segments: int = 0
    oldest_ms: int = -1
    dirty_ratio: float = -1.0


@dataclass(slots=True)
class Deleted:
    """Records of a topic that this node, as leader, has deleted since its start. `last_ms`: wall time."""

    records: int = 0
    size_bytes: int = 0
    last_ms: int = -1


class Queues(Protocol):
    def allowed(self, partition: Partition, offset: int) -> int:
        """The highest log start up to `offset` that the partition's share groups allow now."""

    def note_expired(self, partition: Partition, offset: int, tiered_bytes: int = 0) -> None:
        """The records below `offset` are past their retention. `tiered_bytes`: those of them that are only in the bucket."""


class Retention:
    """One per node. `topics` is the result of the last complete round, `deleted` counts since the start; both by topic name."""

    __slots__ = (
        "_ages",
        "_check_interval_ms",
        "_checks",
        "_counting",
        "_disk_full",
        "_next_check_ms",
        "_next_round_ms",
        "_proposed",
        "_round",
        "_soon",
        "_surveys",
        "_warned",
        "deleted",
        "found_tiered",
        "queues",
        "topics",
    )

    def __init__(self, check_interval_ms: int, ages: Callable[[], Ages], disk_full: Callable[[], bool] = bool) -> None:
        """`check_interval_ms`: log.retention.check.interval.ms. While `disk_full`, each round checks."""
        self._disk_full = disk_full
        self._check_interval_ms = check_interval_ms
        self._ages = ages
        self._next_round_ms = self._next_check_ms = 0
        self._checks = False  # whether this round also deletes
        self._round: list[GroupId] = []
        self._soon: OrderedDict[GroupId, None] = OrderedDict()
        self._proposed: set[GroupId] = set()
        self._warned: set[str] = set()
        self._surveys = Surveys()
        self._counting: dict[str, TopicLogs] = {}
        self.topics: Mapping[str, TopicLogs] = {}
        self.deleted: dict[str, Deleted] = {}
        self.found_tiered = False
        self.queues: Queues | None = None

    def check_soon(self, group_id: GroupId) -> None:
        """Check this partition in the next turn: it has begun a new segment, or its settings have changed."""
        self._soon[group_id] = None

    def run(self, now_ms: int, partitions: Mapping[GroupId, Partition]) -> None:
        """Do a part of the work. `partitions`: all replicas of this node."""
        if not self._round and now_ms >= min(self._next_round_ms, self._next_check_ms):
            self._begin_round(now_ms, partitions)
        left = SEGMENTS_PER_TURN
        while self._soon and left > 0:
            partition = partitions.get(self._soon.popitem(last=False)[0])
            if partition is not None:
                segments = partition.segments()
                self._delete_expired(partition, segments)
                left -= len(segments)
        left = SEGMENTS_PER_TURN  # busy partitions must not stop the round
        while self._round and left > 0:
            partition = partitions.get(self._round.pop())
            if partition is not None:
                left -= self._visit(partition)
            if not self._round:
                self.topics, self._counting = self._counting, {}
                self.deleted = {topic: total for topic, total in self.deleted.items() if topic in self.topics}
        self._surveys.run(partitions)

    def _begin_round(self, now_ms: int, partitions: Mapping[GroupId, Partition]) -> None:
        self._next_round_ms = now_ms + min(ROUND_MS, self._check_interval_ms)
        self._checks = now_ms >= self._next_check_ms or self._disk_full()
        if self._checks:
            self._next_check_ms = now_ms + self._check_interval_ms
        self._round = list(partitions)
        if self._warned and self._checks:
            self._warned &= {partition.topic for partition in partitions.values()}
        if not self._round:
            self.topics, self.deleted = {}, {}

    def _visit(self, partition: Partition) -> int:
        """Begin a new segment if it is time, delete expired records, and count the bytes. Returns the number of segments."""
        if partition.survey.pending:
            self._surveys.add(partition.group_id)
        segments = partition.segments()
        if partition.maybe_start_segment(segments[-1]):
            segments = partition.segments()
        if self._checks:
            self._delete_expired(partition, segments)
        topic = self._counting.setdefault(partition.topic, TopicLogs())
        topic.size_bytes += sum(segment.size_bytes for segment in segments)
        topic.segments += len(segments)
        if partition.config.compacted and not partition.observed:
            topic.dirty_ratio = max(topic.dirty_ratio, dirty_ratio(segments[:-1]))
        began_ms = segments[0].created_ms
        if began_ms >= 0:
            topic.oldest_ms = min(topic.oldest_ms, began_ms) if topic.oldest_ms >= 0 else began_ms
        return len(segments)

    def _delete_expired(self, partition: Partition, segments: Sequence[SegmentSummary]) -> None:
        """If this node leads the partition, propose the log start that the settings demand."""
        if partition.group_id in self._proposed or not partition.leadership()[1]:
            return
        start, end, config = partition.log_start_offset, partition.high_watermark, partition.config
        found: Deletion | None = None
        if partition.observer is not None:
            self._renew(partition, partition.observer, superseded(segments, start, end) if partition.observer.may_trim() else None)
        elif partition.local_start_offset > start:
            self.found_tiered = True  # `broker.tiering` deletes the oldest records
        elif config.deletes:
            self._maybe_warn(partition)
            ages = self._ages()
            now_ms = ages.passed_ms
            grace = Grace(self._check_interval_ms, ages.dated_ms(partition.appended_ms))
            segments = dated(partition.shares.record_bytes(segments), ages, grace.appended_ms)
            if now_ms == UNKNOWN:
                self._next_check_ms = min(self._next_check_ms, self._next_round_ms)
            found = expired(segments, start, end, config, now_ms, grace)
            if self.queues is not None:
                self.queues.note_expired(partition, start if found is None else found.offset)
            if found is not None and self.queues is not None and (end := self.queues.allowed(partition, found.offset)) < found.offset:
                found = expired(segments, start, end, config, now_ms, grace)
        if found is not None:
            self._propose(partition, found)

    def _renew(self, partition: Partition, observer: Observer, deletion: Deletion | None) -> None:
        """Let a coordinator copy its live records out of the segments, then delete these. Without a deletion, it restores records that are missing:
        those that an open transaction has held back, or that an earlier release has deleted."""

        def renewed(ok: bool) -> None:
            self._proposed.discard(partition.group_id)
            if ok and deletion is not None:
                self._propose(partition, deletion)

        offset = partition.log_start_offset if deletion is None else deletion.offset
        if offset:
            self._proposed.add(partition.group_id)
            observer.renew(offset, renewed)

    def _propose(self, partition: Partition, deletion: Deletion) -> None:
        self._proposed.add(partition.group_id)
        try:
            partition.advance_log_start(deletion.offset, partial(self._on_deleted, partition, deletion, partition.log_start_offset))
        except Exception:
            self._proposed.discard(partition.group_id)
            raise

    def _maybe_warn(self, partition: Partition) -> None:
        retention_ms = partition.config.retention_ms
        if partition.received_expired and retention_ms >= 0 and partition.topic not in self._warned:
            self._warned.add(partition.topic)
            log.warning(
                "topic %s has received records whose timestamps are already older than retention.ms=%d; they may be deleted %d ms after they "
                "arrived. To keep them, raise retention.ms. To count from the arrival in future, set message.timestamp.type=LogAppendTime",
                partition.topic,
                retention_ms,
                min(retention_ms, self._check_interval_ms),
            )

    def _on_deleted(self, partition: Partition, deletion: Deletion, start: int, error: ErrorCode, log_start_offset: int) -> None:
        self._proposed.discard(partition.group_id)
        if error is not ErrorCode.NONE:
            return  # leadership was lost: the next leader checks again
        total = self.deleted.setdefault(partition.topic, Deleted())
        total.records += deletion.offset - start
        total.size_bytes += deletion.size_bytes
        total.last_ms = self._ages().passed_ms
        log.info(
            "%s-%d term %d: deleted %d segments up to offset %d: %s",
            partition.topic,
            partition.index,
            partition.leader_epoch,
            deletion.segments,
            deletion.offset,
            deletion.reason,
        )
