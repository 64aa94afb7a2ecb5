"""Runs one compaction or thinning of one replica's log, in small steps with pauses, so that clients notice little of it.

A large log is compacted by another process (`broker.partition.cleaning.remote`). Each new segment replaces the old ones as soon as it is on disk. A
pass that fails can simply be repeated.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

from broker.io.ages import Ages
from broker.io.helper import Channel
from broker.partition.cleaning.compaction import Plan
from broker.partition.cleaning.last_markers import Census
from broker.partition.cleaning.remote import HelperWork
from broker.partition.cleaning.scope import Scope, groups_of, removable_below
from broker.partition.cleaning.work import Limits, LocalWork, Steps, Work
from broker.partition.partition import Partition
from raft.api import Clock
from wal.api import RewriteJob, SegmentSummary
from wal.entry import Entry
from wal.segments.rewriting import STEP_BYTES

log = logging.getLogger("chronik_cluster")

PAUSE_MS = 10
HELPER_BYTES = 16 << 20
"""A process is started for logs of this size: its start takes as long as the compaction of some MiB."""


class Step:
    """One step as a read job: damage that it finds quarantines the replica, as with any other read."""

    __slots__ = ("_steps", "ended", "entries")

    def __init__(self, steps: Steps) -> None:
        self._steps = steps
        self.ended = False
        self.entries: list[Entry] = []

    def run(self) -> None:
        self.ended = self._steps.step()


class Closing:
    """The last step of a pass."""

    __slots__ = ("_work",)

    def __init__(self, work: Work) -> None:
        self._work = work

    def step(self) -> bool:
        self._work.close()
        return True


class LogCleaner:
    """One pass. `done(end)` is called once, with the offset up to which the log is compacted, or -1 if the pass has failed.

    Loop thread only, except for the steps of `_work`. Only one step runs at a time. `skipped`: whether an entry could not be cleaned.
    """

    __slots__ = (
        "_ages",
        "_alone",
        "_clock",
        "_done",
        "_end_offset",
        "_groups",
        "_job",
        "_name",
        "_partition",
        "_scan_offset",
        "_segments",
        "_start_offset",
        "_stop_index",
        "_work",
        "removed_bytes",
        "skipped",
        "thins",
    )

    def __init__(
        self, partition: Partition, scope: Scope, ages: Ages, limits: Limits, clock: Clock, start_helper: Callable[[], Channel] | None, shared: bool
    ) -> None:
        """`now_ms`: wall clock. `start_helper` starts a process for the work; None where that is not possible. `shared`: other brokers have a
        replica, even if it is no member of the group now."""
        segments = partition.group.log.segments()
        self._segments: Sequence[SegmentSummary] = segments[scope.thins_from : scope.segments]
        self.thins = scope.thins_from is not None
        self._stop_index = segments[scope.segments].first_index
        self._partition = partition
        self._name = f"{partition.topic}-{partition.index}"
        self._clock = clock
        self.removed_bytes = 0
        self.skipped = False
        self._done: Callable[[int], None] = lambda end_offset: None
        self._groups: list[tuple[int, int, bool]] = []
        self._job: RewriteJob | None = None
        self._start_offset = self._end_offset = scope.start_offset
        self._ages = ages
        self._alone = not self.thins and not shared and self._is_alone()
        plan = self._plan(limits)
        self._scan_offset = plan.scan_offset
        self._work: Work
        if start_helper is not None and sum(segment.size_bytes for segment in self._segments) >= HELPER_BYTES:
            self._work = HelperWork(plan, limits, start_helper, self._warn)
        else:
            pause_ms = int(1000 * STEP_BYTES / limits.bytes_per_second) if limits.bytes_per_second > 0 else 0
            self._work = LocalWork(plan, limits.max_table_bytes, max(PAUSE_MS, pause_ms), self._warn)

    def _plan(self, limits: Limits) -> Plan:
        end_offset = self._segments[-1].end_offset
        producers = self._partition.producers
        active = {producer_id: frozenset(batch.base_offset for batch in entry.batches) for producer_id, entry in producers.applied.items()}
        if self.thins:
            return Plan(0, end_offset, producers=active, shares_below=self._partition.shares.whole_number, thins_to=self._partition.kept)
        removable = removable_below(self._segments, self._partition.config, self._ages)
        if not self._alone:
            removable = min(removable, limits.removable_below)
        aborted = producers.transactions.aborted.ranges(end_offset)
        shares_below = self._partition.shares.whole_number
        return Plan(self._start_offset, end_offset, removable, active, aborted, limits.due_markers, shares_below, limits.kept_from)

    def census(self) -> Census | None:
        """Call this after a completed pass. None if it has not read all batches."""
        return None if self.skipped else self._work.census()

    def _warn(self, text: str) -> None:
        self.skipped = True
        log.warning("%s: %s", self._name, text)

    def _is_alone(self) -> bool:
        """Whether the partition has no other replica."""
        return len(self._partition.group.replicas()) == 1

    def start(self, done: Callable[[int], None]) -> None:
        self._done = done
        self._try(self._scan)

    def _try(self, work: Callable[[], None]) -> None:
        """An unexpected error ends the pass. Otherwise the node would wait for it for ever, and compact no other log."""
        try:
            work()
        except Exception as error:
            self._fail(error)
            raise

    def _scan(self) -> None:
        first = next(segment for segment in self._segments if segment.end_offset > self._scan_offset)
        end_offset = self._segments[-1].end_offset
        self._run(self._work.scan(self._partition.group.log, first.first_index, self._stop_index, end_offset), self._scanned)

    def _run(self, steps: Steps, then: Callable[[], None]) -> None:
        step = Step(steps)

        def finished(error: BaseException | None) -> None:
            if error is not None:
                self._fail(error)
            elif step.ended:
                self._try(then)
            else:
                self._clock.call_later(self._work.pause_ms, partial(self._run, steps, then))

        self._partition.group.read(step, finished)

    def _fail(self, error: BaseException) -> None:
        if self._job is not None:
            self._job.complete(False)
            self._job = None
        gone = isinstance(error, FileNotFoundError)  # the topic, or old segments, were deleted meanwhile
        log.log(
            logging.DEBUG if gone else logging.WARNING, "%s: the compaction of the log was interrupted and will be repeated: %s", self._name, error
        )
        self._end(-1)

    def _end(self, end_offset: int) -> None:
        done, self._done = self._done, lambda end_offset: None  # it refers to this object; the cycle would keep all keys in memory
        self._partition.group.read(Step(Closing(self._work)), lambda _: done(end_offset))

    def _scanned(self) -> None:
        self._end_offset = end_offset = self._work.scanned()
        if self.thins:
            self._groups = [(self._segments[0].first_index, self._stop_index, False)]  # a later compaction must still read their keys
            self._rewrite_next()
            return
        stops = [*(segment.first_index for segment in self._segments[1:]), self._stop_index]
        at = 0
        for count in groups_of(self._segments, end_offset, self._partition.config, self._ages):
            last = at + count - 1
            self._groups.append((self._segments[at].first_index, stops[last], self._segments[last].end_offset <= end_offset))
            at += count
        self._rewrite_next()

    def _rewrite_next(self) -> None:
        while self._groups:
            first_index, stop_index, whole = self._groups.pop(0)
            found = self._work.rewrite(self._partition.group.log, first_index, stop_index, whole, is_last=not self._groups)
            if found is not None:
                self._job, steps = found
                self._run(steps, self._rewritten)
                return
        self._end(self._end_offset)

    def _rewritten(self) -> None:
        if self._alone and not self._is_alone():
            self._fail(RuntimeError("the partition has a new replica"))
            return
        self._partition.on_compacted(self._work.settled())
        job, self._job = self._job, None
        size_before = self._partition.group.log.size_bytes
        if job is not None and not job.complete():
            self._fail(FileNotFoundError("the first segments were deleted meanwhile"))  # those after them still have their old values
            return
        self.removed_bytes += max(0, size_before - self._partition.group.log.size_bytes)
        self._rewrite_next()
