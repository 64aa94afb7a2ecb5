"""Lists and counts the jobs of one queue. It changes nothing, and reads no record.

One answer covers a few pages of runs, so a million jobs hold the event loop no longer than a few thousand.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import attrgetter

from msgspec.structs import replace

from broker.partition.kept import ALL_KEPT, Kept
from broker.partition.run_table import Section
from broker.partition.runs import Run
from broker.shares.state.attempts import Lock
from broker.shares.state.ledger import Ledger
from chronik._jobs.queries import SPANS_MAX, JobQuery, JobSpan, JobState, Soonest, exception_of, is_named
from chronik._kafka.sharing import Ending

SECTIONS_MAX = 40
"""An answer may go through the runs of so many pages."""
TALLIES_MAX = 320
"""It covers so many if their tallies or lowest times are enough for the others."""
_FIRST = attrgetter("first")


def _shared(run: Run, first: int, stop: int) -> int:
    return max(min(run.stop, stop) - max(run.first, first), 0)


class JobScan:
    """Answers one query from a ledger."""

    def __init__(self, ledger: Ledger, query: JobQuery, readable_end: int, now_ms: int, wall_ms: int, label: str = "", kept: Kept = ALL_KEPT) -> None:
        self._kept = kept
        """Thinning has left these offsets of the partition."""
        self._label = label
        """In a dead-letter index, only the runs with this label belong to the group."""
        self._ledger = ledger
        self._query = query
        self._readable_end = readable_end
        """The group may get the records below this offset."""
        self._now_ms = now_ms
        self._wall_ms = wall_ms
        self.next_offset = min(ledger.waiting.after_pages(query.first, TALLIES_MAX), query.stop)
        """The client has to go on from this offset."""

    def spans(self) -> list[JobSpan]:
        soonest = self._query.soonest
        waiting = self._waiting() if soonest is None else self._soonest(soonest)
        unread = (JobSpan(first, stop, JobState.WAITING, is_unread=True) for first, stop in self._kept.ranges(*self._unread()))
        limit = min(self._query.spans_max, SPANS_MAX)
        spans = list(islice(merge(waiting, self._active(), unread, key=_FIRST), limit))
        if len(spans) == limit:
            self.next_offset = spans[-1].stop
        return spans

    def counts(self) -> list[tuple[JobState, str, int]]:
        """Count the jobs by state and exception. Unread records count as waiting."""
        counts: Counter[tuple[JobState, str]] = Counter()
        if unread := self._kept.count(*self._unread()):
            counts[JobState.WAITING, ""] = unread
        spans = self._active()
        for section in self._sections():
            is_covered = self._query.first <= section.first and section.stop <= self.next_offset
            if is_covered:
                counts.update(section.tally)
            else:
                spans += self._spans_of(section)
        for span in spans:
            counts[span.state, exception_of(span.reason)] += span.stop - span.first
        return [(state, exception, count) for (state, exception), count in counts.items() if self._wants(state, exception)]

    def finished(self, log_start_offset: int) -> int:
        """Count the finished records that still exist, whatever the query asks for."""
        ledger = self._ledger
        first = max(self._query.first, log_start_offset)
        stop = min(self.next_offset, ledger.end_offset)
        unfinished = sum(_shared(run, first, stop) for run in ledger.runs.values())
        for section in self._sections():
            is_covered = first <= section.first and section.stop <= stop
            runs = () if is_covered else ledger.waiting.between(section.first, section.stop)
            unfinished += section.tally.total() if is_covered else sum(_shared(run, first, stop) for run in runs)
        return max(self._kept.count(first, stop) - unfinished, 0)

    def is_in_backoff(self) -> bool:
        """Return whether the query is for one job, which waits because it has failed."""
        query = self._query
        run = self._ledger.waiting.find(query.first) if query.stop == query.first + 1 else None
        return run is not None and run.deliveries > 0 and run.ending in (Ending.NONE, Ending.CRASHED)

    def _sections(self) -> Iterator[Section]:
        return self._ledger.waiting.sections(self._query.first, self.next_offset, self._wall_ms)

    def _waiting(self) -> Iterator[JobSpan]:
        """Return the spans of the first pages that have any. It lowers `next_offset` to the end of these pages."""
        sections = list(islice(filter(self._has_matches, self._sections()), SECTIONS_MAX))
        if len(sections) == SECTIONS_MAX:
            self.next_offset = min(sections[-1].stop, self.next_offset)
        return (span for section in sections for span in self._spans_of(section))

    def _soonest(self, wanted: Soonest) -> Iterator[JobSpan]:
        offsets = range(self._query.first, self.next_offset)
        runs = self._ledger.waiting.soonest(offsets, (wanted.due_ms, wanted.offset), wanted.count, self._wall_ms, self._wants)
        return (self._span(run, run.state(self._wall_ms)) for run in sorted(runs, key=_FIRST))

    def _has_matches(self, section: Section) -> bool:
        return any(self._wants(*kind) for kind in section.tally)

    def _wants(self, state: JobState, failure: str) -> bool:
        query = self._query
        if state not in query.states or not failure.startswith(self._label):
            return False
        return query.exception is None or is_named(self._label + query.exception, exception_of(failure))

    def _covers(self, run: Run) -> bool:
        return self._query.first < run.stop and run.first < self.next_offset

    def _span(self, run: Run, state: JobState) -> JobSpan:
        first = max(run.first, self._query.first)
        stop = min(run.stop, self.next_offset)
        return JobSpan(first, stop, state, run.deliveries, run.due_ms, run.failure)

    def _locked_span(self, run: Run, member: str, lock: Lock) -> JobSpan:
        since_ms = self._wall_ms - (self._now_ms - lock.since_ms)
        return replace(self._span(run, JobState.RUNNING), due_ms=0, member=member, since_ms=since_ms, has_begun=lock.has_begun)

    def _spans_of(self, section: Section) -> Iterator[JobSpan]:
        if not self._has_matches(section):
            return
        for run in section.runs:
            state = run.state(self._wall_ms)
            if self._wants(state, run.failure) and self._covers(run):
                yield self._span(run, state)

    def _active(self) -> list[JobSpan]:
        """Return the jobs that are ready or locked."""
        ledger = self._ledger
        spans = [self._span(run, run.state(self._wall_ms)) for run in ledger.ready() if self._covers(run)]
        for member, locks in ledger.locks.items():
            for lock in locks:
                run = ledger.runs[lock.first]
                if self._covers(run):
                    spans.append(self._locked_span(run, member, lock))
        return sorted((span for span in spans if self._wants(span.state, span.reason)), key=_FIRST)

    def _unread(self) -> tuple[int, int]:
        """Return first and stop of the wanted offsets that the leader has not read."""
        first = max(self._ledger.end_offset, self._query.first)
        stop = min(self._readable_end, self.next_offset)
        may_match = self._wants(JobState.WAITING, "") or self._wants(JobState.DELAYED, "")
        return first, stop if may_match else first
