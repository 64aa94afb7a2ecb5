"""Plans the work on the sealed segments of one log: scans and rewrites for compaction, checks for damage. Implements `wal.api.Sealed`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from wal.api import Rewrite, SegmentSummary, Visit
from wal.segments import rewriting
from wal.segments.read_job import SegmentAccess
from wal.segments.rewriting import RewriteJob, ScanJob, SegmentFiles, plan_rewrite
from wal.segments.scrubbing import CheckJob
from wal.segments.segment import SegmentInfo


class Log(rewriting.Log, Protocol):
    reset_pending: bool

    def segments(self) -> Sequence[SegmentSummary]: ...


@dataclass(slots=True)
class Sealed:
    """A view without state of its own; loop thread only. `before_rewrite` and `rewritten`: see `plan_rewrite`."""

    log: Log
    files: SegmentFiles
    access: SegmentAccess
    wall_ms: Callable[[], int]
    before_rewrite: Callable[[], None]
    rewritten: Callable[[int, bool], None]
    request_seal: Callable[[], None]

    def has_gap_frames(self) -> bool:
        return self.access.ranges and self.files.group in self.access.with_gaps

    def forget_gap_frames(self) -> None:
        self.access.with_gaps.discard(self.files.group)

    def segments(self) -> Sequence[SegmentSummary]:
        return [] if self.log.reset_pending else self.log.segments()[: len(self.log.durable.segments.sealed)]

    def seal_active(self) -> None:
        self.request_seal()

    def scan_job(self, first_index: int, stop_index: int, visit: Visit) -> ScanJob:
        return ScanJob(self.files, self._between(first_index, stop_index), visit)

    def check_job(self, index: int, active: bool = False) -> CheckJob | None:
        segments = self.log.durable.segments
        info = next(segments.sealed.between(index, 1 << 63), segments.active if active else None)
        if info is None or info.first_index < index or self.log.reset_pending:
            return None
        return CheckJob(self.access, self.files.path(info), self.files.group, info)

    def rewrite_job(self, first_index: int, stop_index: int, rewrite: Rewrite, whole: bool = True) -> RewriteJob | None:
        infos = self._between(first_index, stop_index)
        if not infos:
            return None
        return plan_rewrite(self.log, self.files, infos, rewrite, self.wall_ms if whole else None, self.before_rewrite, self.rewritten)

    def _between(self, first_index: int, stop_index: int) -> list[SegmentInfo]:
        return [] if self.log.reset_pending else list(self.log.durable.segments.sealed.between(first_index, stop_index))
