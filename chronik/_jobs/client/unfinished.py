"""Finds the unfinished jobs of a share group, for the command, the console, the admin API and tests.

Leaders report states by offset. Keys and values are read and compared here, so a search costs a node no more than a consumer does.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import groupby
from typing import NamedTuple, TypeVar

import msgspec

from chronik._jobs.client.paging import Budget, Cursor, Rank, Shortlist
from chronik._jobs.client.records import JobRecords
from chronik._jobs.client.requests import Targets, ask, ask_all
from chronik._jobs.delays import due_time_ms
from chronik._jobs.queries import END, FAILURES_HEADER, SPANS_MAX, JobAnswer, JobQuery, JobSpan, JobState, Soonest, short_key
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record


class Place(NamedTuple):
    """A place names a record."""

    topic: str
    partition: int
    offset: int


@dataclass(frozen=True)
class Selection:
    """A selection says which jobs are wanted. None matches everything."""

    states: frozenset[JobState] = frozenset(JobState)
    topic: str | None = None
    partition: int | None = None
    offset: int | None = None
    key: bytes | None = None
    exception: str | None = None
    """It is a type, as `JobList.counts` names it."""
    search: Callable[[Record], bool] | None = None
    """It returns whether a record has the wanted content."""

    @property
    def needs_records(self) -> bool:
        return self.key is not None or self.search is not None

    def admits(self, record: Record) -> bool:
        return self.key in (None, record.key) and (self.search is None or self.search(record))


@dataclass(frozen=True)
class ListedJob:
    """A listed job is one unfinished job with its record."""

    place: Place
    record: Record
    span: JobSpan
    """It has the job's state."""
    blocked_by: int | None = None
    """The job at this offset holds its key."""

    @property
    def attempt(self) -> int:
        """The number of the attempt that runs, or comes next."""
        earlier = dict(self.record.headers).get(FAILURES_HEADER) or b""
        return 1 + self.span.failures + (int(earlier[:9]) if earlier.isdigit() else 0)


class Page(NamedTuple):
    """It is one page of a `JobList`."""

    jobs: list[ListedJob]
    following: Place | None
    """The next page begins here. It is None after the last."""


class _Candidate(NamedTuple):
    """A candidate is a job that may be among the next due ones. Its record may not be read yet."""

    span: JobSpan
    answer: JobAnswer
    record: Record | None = None


BEGINNING = Place("", 0, 0)
Item = TypeVar("Item")


def fill_page(
    search: Iterator[tuple[list[Item], Place]], place_of: Callable[[Item], Place], size: int, budget: Budget
) -> tuple[list[Item], Place | None]:
    """Return the first `size` results of a search, and the place where the next page begins. It stops early when `budget` is spent.

    Each step of `search` yields some results, and the place that it has reached.
    """
    items: list[Item] = []
    for found, reached in search:
        items += found
        if len(items) > size:
            return items[:size], place_of(items[size])
        if budget.is_spent:
            budget.has_stopped = True
            return items, reached
    return items, None


@contextmanager
def hiding(topic: str, hidden: set[str], is_named: bool = False) -> Iterator[None]:
    """If the user may not read the topic, end the block and add it to `hidden`. For a topic that the user has named, raise the refusal."""
    try:
        yield
    except RefusedError as error:
        if error.code != ErrorCode.TOPIC_AUTHORIZATION_FAILED or is_named:
            raise
        hidden.add(topic)


class JobList:
    """Finds the unfinished jobs of a group that match a selection. Raises ClientError."""

    def __init__(self, client: Client, group: str, selection: Selection) -> None:
        self.hidden_topics: set[str] = set()
        """These were left out so far, because the user may not read them."""
        self._client = client
        self._group = group
        self._selection = selection
        self._partitions = self._find_partitions()

    def counts(self) -> Counter[tuple[JobState, str]]:
        """Return the jobs by state and exception, whatever their keys. It reads no record, so those that no leader has read count as waiting."""
        counts: Counter[tuple[JobState, str]] = Counter()
        for tp in self._partitions:
            for answer in self._answers(tp, 0, spans_max=0):
                counts.update({(state, exception): count for state, exception, count in answer.counts})
        return counts

    def failed(self) -> dict[TopicPartition, JobAnswer]:
        """Return each leader's answer about the jobs that have ended with a failure."""
        answers = {}
        for tp in self._partitions:
            with hiding(tp[0], self.hidden_topics, is_named=self._selection.topic is not None):
                answers[tp] = ask(self._client, self._group, JobQuery(*tp, stop=1, states=frozenset(), failed=True))
        return answers

    def page(self, size: int, start: Place = BEGINNING, budget: Budget | None = None) -> Page:
        """Return up to `size` jobs from `start` on, in the order of their places."""
        budget = budget or Budget()
        jobs, following = fill_page(self._search(start, budget), lambda job: job.place, size, budget)
        by_partition = groupby(jobs, key=lambda job: job.place[:2])
        return Page([job for tp, own in by_partition for job in self._with_blockers(tp, list(own))], following)

    def soonest(self, size: int, start: Cursor, budget: Budget) -> tuple[list[ListedJob], Cursor | None]:
        """Return up to `size` delayed or retrying jobs in the order of their due times, and the start of the next page.

        Any job that has to be read may be the next one. If `budget` ends the reading, the pages first list that part, and then the rest.
        """
        shortlist: Shortlist[_Candidate] = Shortlist(size + 1, start.rank)
        is_new_part = start.stops is None
        limit = budget if is_new_part else Budget()
        firsts = dict.fromkeys(self._partitions, 0) if start.firsts is None else start.firsts
        stops = dict(start.stops or {})
        for tp in self._partitions:
            if tp in firsts:
                reached = self._collect(tp, range(firsts[tp], stops.get(tp, END)), shortlist, limit)
                if reached < END:
                    stops[tp] = reached
        ranked = shortlist.ranked()
        jobs = self._completed(ranked[:size])
        budget.has_stopped = bool(stops)
        if len(ranked) > size:
            return jobs, Cursor(start.firsts, stops, ranked[size][0])
        return jobs, Cursor(firsts=stops) if stops else None

    def targets(self) -> list[Targets]:
        """Return all jobs, for `requests.send_action`. So an action changes only what was counted."""
        found: list[Targets] = []
        for tp in self._partitions:
            for answer in self._answers(tp, 0):
                offsets = joined(self._offsets(tp, answer))
                if offsets:
                    found.append(Targets(tp[0], answer.topic_id, tp[1], offsets))
        return found

    def _find_partitions(self) -> list[TopicPartition]:
        wanted = self._selection
        if wanted.topic is not None and wanted.partition is not None:
            return [(wanted.topic, wanted.partition)]
        known = share_groups.positions(self._client, self._group)
        return sorted((topic, number) for topic, number in known if wanted.topic in (None, topic) and wanted.partition in (None, number))

    def _answers(
        self, tp: TopicPartition, first: int, stop: int = END, spans_max: int = SPANS_MAX, soonest: Soonest | None = None
    ) -> Iterator[JobAnswer]:
        wanted = self._selection
        first = max(first, wanted.offset or 0)
        stop = stop if wanted.offset is None else min(wanted.offset + 1, stop)
        if tp[0] in self.hidden_topics:
            return
        with hiding(tp[0], self.hidden_topics, is_named=wanted.topic is not None):
            yield from ask_all(self._client, self._group, JobQuery(*tp, first, stop, wanted.states, wanted.exception, spans_max, soonest=soonest))

    def _search(self, start: Place, budget: Budget) -> Iterator[tuple[list[ListedJob], Place]]:
        for tp in self._partitions:
            if tp < start[:2]:
                continue
            for answer in self._answers(tp, start.offset if tp == start[:2] else 0):
                records = JobRecords(self._client, tp, answer)
                for span in answer.spans:
                    yield from self._read(tp, records, span, answer.wall_ms, budget)

    def _collect(self, tp: TopicPartition, offsets: range, shortlist: Shortlist[_Candidate], budget: Budget) -> int:
        """Offer the jobs among `offsets` to the shortlist, and return the offset that it has reached. It reads records only where it must."""
        needs_records = self._selection.needs_records
        if needs_records and budget.is_spent:
            return offsets.start
        start_ms, start_offset = shortlist.start_in(tp)
        soonest = None if needs_records or shortlist.size > SPANS_MAX else Soonest(shortlist.size, start_ms, start_offset)
        for answer in self._answers(tp, offsets.start, offsets.stop, soonest=soonest):
            records = JobRecords(self._client, tp, answer)
            for span in answer.spans:
                if not (needs_records or span.is_unread):
                    first = max(span.first, start_offset) if span.due_ms == start_ms else span.first
                    for offset in range(first, span.stop):
                        if not shortlist.offer(Rank(span.due_ms, *tp, offset), _Candidate(span, answer)):
                            break
                    continue
                if budget.is_spent:
                    return span.first
                for jobs, reached in self._read(tp, records, span, answer.wall_ms, budget):
                    for job in jobs:
                        shortlist.offer(Rank(job.span.due_ms, *job.place), _Candidate(job.span, answer, job.record))
                    if budget.is_spent and reached.offset < span.stop:
                        return reached.offset
            budget.spend(0)
            if budget.is_late:
                return answer.next_offset
        return offsets.stop

    def _completed(self, ranked: list[tuple[Rank, _Candidate]]) -> list[ListedJob]:
        """Read the records that are still missing, in the order in which they are stored."""
        readers: dict[TopicPartition, JobRecords] = {}
        jobs: dict[Rank, ListedJob] = {}
        for rank, (span, answer, record) in sorted(ranked, key=lambda entry: entry[0][1:]):
            place = Place(rank.topic, rank.partition, rank.offset)
            tp = place[:2]
            if tp not in readers:
                readers[tp] = JobRecords(self._client, tp, answer)
            found = [record] if record else next(readers[tp].read(place.offset, place.offset + 1))[0]
            if found:  # else it was deleted
                jobs[rank] = ListedJob(place, found[0], span)
        return [jobs[rank] for rank in sorted(jobs)]

    def _offsets(self, tp: TopicPartition, answer: JobAnswer) -> Iterator[range]:
        records = JobRecords(self._client, tp, answer)
        for span in answer.spans:
            if not (self._selection.needs_records or span.is_unread):
                yield range(span.first, span.stop)
                continue
            for jobs, _ in self._read(tp, records, span, answer.wall_ms, Budget()):
                yield from (range(job.place.offset, job.place.offset + 1) for job in jobs)

    def _read(self, tp: TopicPartition, records: JobRecords, span: JobSpan, wall_ms: int, budget: Budget) -> Iterator[tuple[list[ListedJob], Place]]:
        """Yield the matches of each step, and the place after it."""
        wanted = self._selection
        for batch, offset in records.read(span.first, span.stop):
            budget.spend(len(batch))
            found = ((record, _own_span(record, span, wall_ms)) for record in batch if wanted.admits(record))
            jobs = [ListedJob(Place(*tp, record.offset), record, own) for record, own in found if own.state in wanted.states]
            yield jobs, Place(*tp, offset)

    def _with_blockers(self, tp: TopicPartition, jobs: Sequence[ListedJob]) -> Iterator[ListedJob]:
        keys = list({short_key(job.record.key) for job in jobs if job.record.key is not None and job.span.state == JobState.WAITING})
        holders: dict[bytes, int] = {}
        for start in range(0, len(keys), SPANS_MAX):
            part = keys[start : start + SPANS_MAX]
            answer = ask(self._client, self._group, JobQuery(*tp, stop=1, states=frozenset(), keys=part))
            holders.update(zip(part, answer.holders, strict=True))
        for job in jobs:
            holder = -1 if job.record.key is None else holders.get(short_key(job.record.key), -1)
            is_blocked = job.span.state == JobState.WAITING and holder not in (-1, job.place.offset)
            yield replace(job, blocked_by=holder) if is_blocked else job


def _own_span(record: Record, span: JobSpan, wall_ms: int) -> JobSpan:
    """Only its header shows whether an unread record is delayed."""
    if span.is_unread and record.headers:
        with suppress(ValueError):  # the leader will deliver it at once
            due_ms = due_time_ms(record.headers)
            if due_ms > wall_ms:
                return msgspec.structs.replace(span, state=JobState.DELAYED, due_ms=due_ms)
    return span


def joined(offsets: Iterator[range]) -> list[range]:
    spans: list[range] = []
    for one in offsets:
        if spans and spans[-1].stop == one.start:
            spans[-1] = range(spans[-1].start, one.stop)
        else:
            spans.append(one)
    return spans
