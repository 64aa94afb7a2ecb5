"""Compacts the logs of topics with cleanup.policy=compact, and thins those that share groups hold: one at a time. Loop thread only.

Each replica compacts its own log. After a restart a log may be compacted again from its start. Partitions in which a coordinator keeps its state need
no compaction: each segment begins with the whole state, so old ones are deleted.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from broker.io.ages import Ages
from broker.io.helper import Channel
from broker.partition.cleaning.cleaner import LogCleaner
from broker.partition.cleaning.last_markers import LastMarkers
from broker.partition.cleaning.scope import Scope, scope_of
from broker.partition.cleaning.thinning import File, next_rewrite
from broker.partition.cleaning.work import Limits
from broker.partition.kept import Kept
from broker.partition.partition import Partition
from broker.partition.retention import dated, entries_bytes
from broker.settings import int_setting
from raft.api import Clock
from wal.entry import GroupId
from wal.segments.rewriting import STEP_BYTES
from wal.troubles import Trouble, Troubles

log = logging.getLogger("chronik_cluster")

RATE_MAX = 1e15
"""A higher I/O limit is none. Kafka's default for log.cleaner.io.max.bytes.per.second is 1.8e308."""
RATE_MIN = STEP_BYTES / 60
"""A lower I/O limit is raised to one step a minute. A pass keeps the limit of its start, and the next log waits for its end."""
RETRY_MS = 60_000
PATIENCE_MS = 120_000
"""When logs have needed compaction for this long without a break, it no longer slows down for clients. It could fall behind for ever."""
SEALING_MS = 500
"""After it has asked for a segment to be sealed, it looks again so soon."""
PARTITIONS_PER_TURN = 500
THINNED_BYTES = 64 << 20
"""Smaller segments are thinned together, up to this size."""
FAILING = Trouble("compaction_failing", "the log of that node has the reason", after_ms=RETRY_MS // 2, expires_ms=10 * RETRY_MS)
"""Shown from the second pass on. One is interrupted whenever retention deletes its segment."""


@dataclass(slots=True)
class Compacted:
    """Compactions of a topic's replicas on this node since its start. `failures`: passes that were interrupted, or skipped an unreadable batch.
    `last_ms`: wall time when the last pass was completed."""

    passes: int = 0
    failures: int = 0
    removed_bytes: int = 0
    seconds: float = 0.0
    last_ms: int = 0


def _rewritten_end(partition: Partition) -> int:
    """The value that `GroupLog.rewritten_offset` will have after the next checkpoint."""
    return next((one.first_offset for one in partition.group.log.segments() if one.rewritten_ms < 0), 0)


class Cleaning:
    """One per node. `passes`: completed ones. `topics`: by name."""

    __slots__ = (
        "_ages",
        "_behind_since_ms",
        "_best",
        "_clock",
        "_ends",
        "_holders",
        "_kept_from",
        "_last_markers",
        "_next_ms",
        "_portion",
        "_removable",
        "_retry_ms",
        "_running",
        "_settings",
        "_start_helper",
        "_thinned",
        "_waiting",
        "passes",
        "topics",
        "troubles",
    )

    def __init__(
        self,
        clock: Clock,
        ages: Callable[[], Ages],
        settings: Mapping[str, object],
        removable: Mapping[GroupId, int],
        holders: Callable[[GroupId], frozenset[int]],
        start_helper: Callable[[], Channel] | None = None,
        troubles: Troubles | None = None,
        kept_from: Callable[[str, int], int | None] = lambda topic, partition: None,
        portion: Callable[[int], int] = lambda wanted_bytes: wanted_bytes,
        last_markers: dict[GroupId, LastMarkers] | None = None,
    ) -> None:
        """`settings`: current broker settings. `removable`: offset of each partition below which tombstones may go, because no
        replica needs them (`broker.replicas.agreement`). `holders`: see `MetadataImage.holders`. `start_helper`: see `LogCleaner`.
        `kept_from`: see `Plan`. `portion`: see `Memory.portion`. `last_markers`: passes add to it, and the agreement reads it."""
        self._last_markers = {} if last_markers is None else last_markers
        self._portion = portion
        self._kept_from = kept_from
        self._holders = holders
        self._removable = removable
        self._start_helper = start_helper
        self._clock = clock
        self._ages = ages
        self._settings = settings
        self._ends: dict[GroupId, tuple[Partition, int]] = {}  # end offset of the last pass; not valid for a replica that was created again
        self._thinned: dict[Partition, dict[int, int]] = {}  # `File.thinned_to` by the number of the segment
        self._retry_ms: dict[GroupId, int] = {}  # logs whose last pass failed, and when to try again
        self._next_ms = 0
        self._running = False
        self._behind_since_ms = -1
        self._waiting: list[GroupId] = []  # logs to compare before the next pass
        self._best: tuple[GroupId, float] | None = None  # the most urgent log so far, and its urgency
        self.troubles = troubles or Troubles()
        self.passes = 0
        self.topics: dict[str, Compacted] = {}

    def run(self, now_ms: int, partitions: Mapping[GroupId, Partition]) -> None:
        """Start a pass if none is running and a log needs one. Each call compares some of the logs, because there may be many; the last of these
        calls starts the pass."""
        if self._running or self._settings.get("log.cleaner.enable") is False:
            return
        if not self._waiting:
            if now_ms < self._next_ms:
                return
            self._next_ms = now_ms + int_setting(self._settings, "log.cleaner.backoff.ms")
            self._ends = {group_id: end for group_id, end in self._ends.items() if partitions.get(group_id) is end[0]}
            self._thinned = {one: counts for one, counts in self._thinned.items() if partitions.get(one.group_id) is one}
            self._retry_ms = {group_id: at for group_id, at in self._retry_ms.items() if at > now_ms}
            if self.topics:
                names = {partition.topic for partition in partitions.values()}
                self.topics = {topic: total for topic, total in self.topics.items() if topic in names}
            self._waiting, self._best = list(partitions), None
        turn = self._waiting[-PARTITIONS_PER_TURN:]
        del self._waiting[-PARTITIONS_PER_TURN:]
        for group_id in turn:
            scope = self._scope(partitions.get(group_id))
            if scope is not None and (self._best is None or scope.urgency > self._best[1]):
                self._best = group_id, scope.urgency
        if self._waiting:
            return
        if self._best is None:
            self._behind_since_ms = -1
        else:
            partition = partitions.get(self._best[0])
            scope = self._scope(partition)  # again, because its segments may have changed
            if partition is not None and scope is not None:
                self._start(partition, scope)

    def _scope(self, partition: Partition | None) -> Scope | None:
        """The part of the log to compact now, None if there is none."""
        if partition is None or partition.observed or partition.group_id in self._retry_ms:
            return None
        if not partition.config.compacted and partition.kept.end_offset <= partition.local_start_offset:
            return None
        log = partition.group.log
        if log.quarantined or log.active_segment().first_index > partition.group.applied_index + 1:
            return None  # damaged, or still reading committed entries: their files must stay
        if not partition.config.compacted:
            return self._scope_to_thin(partition)
        if partition.tier.end_offset > partition.log_start_offset:
            return None  # without their tombstones, the keys in the bucket would come back
        end_offset = self._ends.get(partition.group_id, (partition, -1))[1]
        sealed = log.sealed.segments()
        if partition.survey.end_offset:
            sealed = partition.segments()[: len(sealed)]
        ages = self._ages()
        sealed = dated(sealed, ages, ages.passed_ms)
        return scope_of(sealed, partition.last_stable_offset, end_offset, partition.config, ages.passed_ms, log.sealed.has_gap_frames())

    def _scope_to_thin(self, partition: Partition) -> Scope | None:
        expired = [one for one in partition.group.log.sealed.segments() if one.end_offset <= partition.kept.end_offset]
        released = sum(one.end_offset <= partition.local_start_offset for one in expired)
        counts = self._thinned.get(partition, {})
        files = [File(one.first_offset, one.end_offset, entries_bytes(one), counts.get(one.number)) for one in expired[released:]]
        chosen = next_rewrite(files, partition.kept, THINNED_BYTES)
        if chosen:
            return Scope(released + chosen.stop, 0, 1.0, thins_from=released + chosen.start)
        return self._scope_on_full_disk(partition, len(expired)) if partition.is_disk_full else None

    def _scope_on_full_disk(self, partition: Partition, place: int) -> Scope | None:
        """Thin the segment after the expired ones if half of it is deleted. It gets no further records, so it would never expire or be sealed."""
        log = partition.group.log
        segment = log.segments()[place]
        offsets = self._thinned.get(partition, {}).get(segment.number, segment.end_offset - segment.first_offset)
        left = partition.kept.count(segment.first_offset, segment.end_offset)
        if not offsets or 2 * left > offsets or segment.end_offset <= partition.local_start_offset:
            return None
        if place < len(log.sealed.segments()):
            return Scope(place + 1, 0, 1.0, thins_from=place)
        log.sealed.seal_active()
        self._next_ms = min(self._next_ms, self._clock.now_ms() + SEALING_MS)
        return None

    def _note_thinned(self, partition: Partition, first_index: int, kept: Kept, done: Callable[[int], None], end_offset: int) -> None:
        """A pass has ended that has thinned the segments from `first_index` on to `kept`."""
        before = self._thinned.get(partition, {})
        counts = self._thinned[partition] = {}
        for one in partition.group.log.segments():
            if one.first_index == first_index and one.end_offset == end_offset:
                counts[one.number] = kept.count(one.first_offset, one.end_offset)
            elif one.number in before:
                counts[one.number] = before[one.number]
        done(end_offset)

    def _start(self, partition: Partition, scope: Scope) -> None:
        rate = self._settings.get("log.cleaner.io.max.bytes.per.second")
        bytes_per_second = max(rate, RATE_MIN) if isinstance(rate, float) and 0 < rate < RATE_MAX else 0.0
        if self._behind_since_ms < 0:
            self._behind_since_ms = self._clock.now_ms()
        patience_s = max(self._behind_since_ms + PATIENCE_MS - self._clock.now_ms(), 0) / 1000
        table_bytes = self._portion(int_setting(self._settings, "log.cleaner.dedupe.buffer.size"))
        markers = self._markers_of(partition)
        due = markers.due(partition.config.delete_retention_ms)
        removable = self._removable.get(partition.group_id, 0)
        limits = Limits(table_bytes, bytes_per_second, removable, patience_s, self._kept_from(partition.topic, partition.index), due)
        size_before = partition.group.log.size_bytes
        shared = len(self._holders(partition.group_id)) > 1
        cleaner = LogCleaner(partition, scope, self._ages(), limits, self._clock, self._start_helper, shared)
        self._running = True
        done = partial(self._done, partition, cleaner, size_before, self._clock.now_ms())
        if scope.thins_from is not None:
            done = partial(self._note_thinned, partition, partition.segments()[scope.thins_from].first_index, partition.kept, done)
        else:
            done = partial(self._note_markers, partition, cleaner, markers, due, _rewritten_end(partition), done)
        cleaner.start(done)

    def _markers_of(self, partition: Partition) -> LastMarkers:
        markers = self._last_markers.get(partition.group_id)
        if markers is None or not markers.belongs_to(partition.group.log):
            markers = self._last_markers[partition.group_id] = LastMarkers(partition.group.log, self._clock)
        return markers

    @staticmethod
    def _note_markers(
        partition: Partition, cleaner: LogCleaner, markers: LastMarkers, due: bytes, end_before: int, done: Callable[[int], None], end_offset: int
    ) -> None:
        """A compaction has ended. Its census counts only if the end of the rewritten segments has moved: that shows when the result is durable."""
        census = cleaner.census() if end_offset >= 0 else None
        if census is not None:
            markers.note_removed(due)
            rewritten_end = _rewritten_end(partition)
            if rewritten_end > end_before:
                markers.note_pass(census, rewritten_end)
        done(end_offset)

    def _done(self, partition: Partition, cleaner: LogCleaner, size_before: int, started_ms: int, end_offset: int) -> None:
        """`end_offset`: the log is compacted up to here, -1 if the pass has failed."""
        self._running = False
        seconds = (self._clock.now_ms() - started_ms) / 1000
        total = self.topics.setdefault(partition.topic, Compacted())
        total.seconds += seconds
        total.removed_bytes += cleaner.removed_bytes
        total.failures += end_offset < 0 or cleaner.skipped
        name = f"{partition.topic}-{partition.index}"
        if end_offset < 0 or cleaner.skipped:
            self.troubles.report(FAILING, f"the compaction of {name} {'fails' if end_offset < 0 else 'skips batches that it cannot read'}", name)
        else:
            self.troubles.clear(FAILING, name)
        if end_offset < 0:
            self._retry_ms[partition.group_id] = self._clock.now_ms() + RETRY_MS
            return
        if not cleaner.thins:
            partition.group.log.sealed.forget_gap_frames()
            self._ends[partition.group_id] = partition, end_offset
        self.passes += 1
        total.passes += 1
        total.last_ms = self._ages().passed_ms
        self._next_ms = 0  # look for the next log at once
        size = partition.group.log.size_bytes
        text = "%s-%d: %s up to offset %d, from %d to %d bytes in %.2f s"
        log.info(text, partition.topic, partition.index, "thinned" if cleaner.thins else "compacted", end_offset, size_before, size, seconds)
