"""Finds the real timestamps of stored batches whose header has no largest timestamp. Loop thread only; the log is read on a disk thread.

Version 0.1.0 stored such batches as they came, so the time index and the summaries of segments miss their records. A survey reads that part of the
log and corrects both in memory. No file changes. A log with such batches is read again after each start, until they are deleted.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from broker.partition.context import Watermarks
from broker.partition.lookup import SearchJob, Wanted
from broker.partition.retention import ended_ms
from chronik._kafka.records.batch import stored_batches
from chronik._kafka.records.contents import has_unset_timestamp, timed_batches
from raft.api import Group
from wal.api import SegmentSummary
from wal.entry import Entry, EntryKind

PIECE_BYTES = 2 * 1024 * 1024
PIECES_BEFORE_SEEK = 16
"""A seek waits for the survey, unless this many pieces had only complete headers: most logs have no others, and may be very large."""
_NEVER_MS = 1 << 62


class Span(NamedTuple):
    """Records that the time index may miss, the end exclusive, and their largest timestamp."""

    first_offset: int
    end_offset: int
    max_timestamp: int


class _Findings:
    """Of one piece. `newest`: largest timestamp, and base offset of the first batch with it. `span`: the entries with incomplete headers."""

    def __init__(self) -> None:
        self.newest = (-1, -1)
        self.span: Span | None = None

    def search(self, entries: Sequence[Entry], wanted: Wanted) -> None:
        for entry in entries:
            if entry.kind != EntryKind.DATA or entry.base_offset >= wanted.end_offset:
                continue
            unset = has_unset_timestamp(entry.chunks)
            for header in (timed_batches if unset else stored_batches)(entry.chunks):
                if header[4] > self.newest[0]:
                    self.newest = header[4], header[0]
            if unset:
                self.span = Span(self.span.first_offset if self.span else entry.base_offset, entry.base_offset + entry.record_count, self.newest[0])


class TimestampSurvey:
    """Of one replica. `end_offset`: all batches from here on have complete headers; it is saved with the partition's state.

    Invariant: `_spans` ascend without overlap. They and `newest` (see `_Findings`) describe the log below `_offset`.
    """

    __slots__ = ("_marks", "_offset", "_on_clean", "_pieces", "_spans", "_waiting", "end_offset", "newest")

    def __init__(self, marks: Watermarks, on_clean: Callable[[], None]) -> None:
        """`on_clean` is called if the survey ends without having found an incomplete header."""
        self._marks = marks
        self._on_clean = on_clean
        self._offset = self._pieces = 0
        self._spans: list[Span] = []
        self._waiting: list[Callable[[bool], None]] = []
        self.end_offset = 0
        self.newest = (-1, -1)

    def close(self) -> None:
        """Forget `on_clean`, which refers to the partition."""
        self._on_clean = lambda: None

    @property
    def pending(self) -> bool:
        return self.end_offset > self._offset and self.end_offset > self._marks.local_start_offset

    @property
    def delays_seeks(self) -> bool:
        return self.pending and (bool(self._spans) or self._pieces < PIECES_BEFORE_SEEK)

    def first_offset_at(self, timestamp_ms: int) -> int:
        """The offset from which the time index may miss a record with a timestamp ≥ `timestamp_ms`; -1 if it misses none."""
        start = self._marks.local_start_offset
        return next((span.first_offset for span in self._spans if span.max_timestamp >= timestamp_ms and span.end_offset > start), -1)

    def corrected(self, segments: Sequence[SegmentSummary]) -> Sequence[SegmentSummary]:
        """All `segments` of the log, with their real largest timestamps. Records that are not read yet count as new when their segment ended."""
        found = list(segments)
        for at, segment in enumerate(segments):
            if segment.first_offset >= self.end_offset:
                break
            low = bisect_right(self._spans, segment.first_offset, key=attrgetter("end_offset"))
            high = bisect_left(self._spans, segment.end_offset, key=attrgetter("first_offset"))
            times = [segment.max_timestamp, *(span.max_timestamp for span in self._spans[low:high])]
            if self.pending and segment.end_offset > self._offset:
                times.append(ended_ms(segments, at, _NEVER_MS))
            found[at] = segment._replace(max_timestamp=max(times))
        return found

    def step(self, group: Group, done: Callable[[bool], None]) -> None:
        """Read the next piece of a pending survey, or wait for the read that is running. Then call `done(succeeded)`."""
        if self._waiting:
            self._waiting.append(done)
            return
        findings = _Findings()
        wanted = Wanted(0, max(self._offset, self._marks.local_start_offset), self.end_offset, 0)
        job = SearchJob(findings.search, wanted, group.log.read_job_at_offset(wanted.start_offset, PIECE_BYTES))
        self._waiting.append(done)
        group.read(job, partial(self._on_read, job, findings, wanted.end_offset))

    def _on_read(self, job: SearchJob, findings: _Findings, end_offset: int, error: BaseException | None) -> None:
        succeeded = error is None and bool(job.entries)
        if succeeded:
            last = job.entries[-1]
            self._offset = min(last.base_offset + last.record_count, end_offset)
            self._pieces += 1
            if findings.newest[0] > self.newest[0]:
                self.newest = findings.newest
            if findings.span is not None:
                self._spans.append(findings.span)
            if not self.pending and not self._spans:
                self._on_clean()
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done(succeeded)
