"""Lists, resends and discards the open dead letters of a share group (docs/adr/0140). Everything here raises ClientError.

A letter is closed after its copy is written, so none is lost. All its copies have the same deduplication id, so the group gets only the first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from heapq import merge
from typing import NamedTuple

from chronik._jobs.client.paging import Budget, Cursor
from chronik._jobs.client.provisioning import find_topic
from chronik._jobs.client.records import STEP_OFFSETS, JobRecords
from chronik._jobs.client.requests import Targets, ask, ask_all, check_action, send_action
from chronik._jobs.client.resending import Resender, Resent, originals
from chronik._jobs.client.unfinished import BEGINNING, Place, Selection, fill_page, hiding, joined
from chronik._jobs.dead_letters import COUNT_HEADER, Origin, has_content, is_job_of, origin_of, reason_of, unmarked
from chronik._jobs.queries import END, SPANS_MAX, JobAnswer, JobQuery, LetterAction, LetterState, letter_exception, portions
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import RefusedError, UnsupportedApiError, ignoring
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record

RESEND_LETTERS_MAX = 500
RESEND_BYTES = 8 << 20
"""Letters are closed after so many, or so many bytes. A leader remembers ten times as many deduplication ids."""


@dataclass(frozen=True)
class Letter:
    """A letter is one open dead letter with its job."""

    place: Place
    """It is in the dead-letter topic."""
    origin: Origin
    record: Record
    """It is the job, without key and value if neither the letter nor its topic has them."""
    attempts: int
    reason: str
    """It includes the traceback."""
    time_ms: int
    """The job was given up at this time."""


class LetterPage(NamedTuple):
    """It is one page of a `LetterList`."""

    letters: list[Letter]
    following: Place | None
    """The next page begins here. It is None after the last."""


class LetterList:
    """Finds the open letters of a group that match a selection, whatever its states.

    If the selection names a dead-letter topic, its partition and offset are those of the letter. Otherwise they are those of the job.
    """

    def __init__(self, client: Client, group: str, selection: Selection) -> None:
        self.hidden_topics: set[str] = set()
        """These were left out so far, because the user may not read them."""
        self.topic = ask(client, group, JobQuery(selection.topic or "", -1, letters=True)).letter_topic
        """It is the group's dead-letter topic, or ""."""
        self._client = client
        self._group = group
        names_letters = selection.topic == self.topic
        self._places = selection if names_letters else Selection()
        self._wanted = replace(selection, topic=None, partition=None, offset=None) if names_letters else selection
        self._filters_origins = (self._wanted.topic, self._wanted.partition, self._wanted.offset) != (None, None, None)

    def counts(self) -> Counter[str]:
        """Return the letters by exception, whatever their keys. It reads them only if the selection names the place of their jobs."""
        counts: Counter[str] = Counter()
        for tp, answer in self._answers(BEGINNING, SPANS_MAX if self._filters_origins else 0):
            counts.update({exception: count for _, exception, count in answer.counts})
            for records, _ in _read(self._client, tp, answer):
                counts.update(letter_exception(one.reason) for one in self._from_origin(tp, records))
        return counts

    def page(self, size: int, start: Place = BEGINNING, budget: Budget | None = None) -> LetterPage:
        """Return up to `size` letters from `start` on, in the order of their places."""
        budget = budget or Budget()
        return LetterPage(*fill_page(self._search(start, budget), lambda letter: letter.place, size, budget))

    def newest(self, size: int, start: Cursor, budget: Budget) -> tuple[list[Letter], Cursor | None]:
        """Return up to `size` letters, the newest first, and the start of the next page. Later pages leave out the letters that have come since."""
        letters: list[Letter] = []
        with hiding(self.topic, self.hidden_topics, is_named=self._places.topic is not None):
            tps = self._partitions(BEGINNING)
            stops = list_offsets(self._client, dict.fromkeys(tps, LATEST)) if start.stops is None else dict(start.stops)
            streams = [self._backwards(tp, stops[tp], size + 1) for tp in tps if tp in stops]
            for _, place, letter in merge(*streams, reverse=True):
                is_full = letter is not None and len(letters) == size
                if is_full or budget.is_spent:
                    budget.has_stopped = not is_full
                    return letters, Cursor(stops=stops)
                budget.spend(1)
                stops[place[:2]] = place.offset
                if letter is not None:
                    letters.append(letter)
        return letters, None

    def targets(self) -> list[Targets]:
        """Return all letters, for `resend` and `discard`. So an action changes only what was counted."""
        found = (Targets(tp[0], answer.topic_id, tp[1], joined(self._offsets(tp, answer))) for tp, answer in self._answers(BEGINNING))
        return [one for one in found if one.offsets]

    def _search(self, start: Place, budget: Budget) -> Iterator[tuple[list[Letter], Place]]:
        for tp, answer in self._answers(start):
            for records, reached in _read(self._client, tp, answer):
                budget.spend(len(records))
                yield self._matches(tp, records), Place(*tp, reached)

    def _backwards(self, tp: TopicPartition, stop: int, step: int) -> Iterator[tuple[int, Place, Letter | None]]:
        """Yield time and place of each open letter below `stop`, with the letter if it matches. It reads `step` at first, and then more at once."""
        near = max(stop - STEP_OFFSETS, 0)
        for offsets in (range(near, stop), range(near)):
            for answer in self._answers_backwards(tp, offsets):
                spans = [range(span.first, span.stop) for span in answer.spans]
                while spans:
                    reader = JobRecords(self._client, tp, answer)
                    records = [record for span in _take_last(spans, step) for found, _ in reader.read(span.start, span.stop) for record in found]
                    letters = {letter.place.offset: letter for letter in self._matches(tp, records)}
                    yield from ((record.timestamp, Place(*tp, record.offset), letters.get(record.offset)) for record in reversed(records))
                    step = min(4 * step, STEP_OFFSETS)

    def _answers_backwards(self, tp: TopicPartition, offsets: range) -> Iterator[JobAnswer]:
        """A leader answers from the lowest offset on. Halving what an answer has left reaches the end in a few queries."""
        if offsets:
            query = JobQuery(*tp, offsets.start, offsets.stop, exception=self._wanted.exception, letters=True)
            answer = ask(self._client, self._group, query)
            middle = (answer.next_offset + offsets.stop) // 2
            yield from self._answers_backwards(tp, range(middle, offsets.stop))
            yield from self._answers_backwards(tp, range(answer.next_offset, middle))
            yield answer

    def _answers(self, start: Place, spans_max: int = SPANS_MAX) -> Iterator[tuple[TopicPartition, JobAnswer]]:
        offset = self._places.offset
        with hiding(self.topic, self.hidden_topics, is_named=self._places.topic is not None):
            for tp in self._partitions(start):
                first = max(start.offset if tp == start[:2] else 0, offset or 0)
                stop = END if offset is None else offset + 1
                query = JobQuery(*tp, first, stop, exception=self._wanted.exception, spans_max=spans_max, letters=True)
                for answer in ask_all(self._client, self._group, query):
                    yield tp, answer

    def _partitions(self, start: Place) -> list[TopicPartition]:
        found = find_topic(self._client, self.topic) if self.topic else None
        tps = [(self.topic, number) for number in range(len(found.partitions) if found else 0)]
        return [tp for tp in tps if tp >= start[:2] and self._places.partition in (None, tp[1])]

    def _offsets(self, tp: TopicPartition, answer: JobAnswer) -> Iterator[range]:
        if not (self._wanted.needs_records or self._filters_origins):
            yield from (range(span.first, span.stop) for span in answer.spans)
            return
        for records, _ in _read(self._client, tp, answer):
            yield from (range(one.place.offset, one.place.offset + 1) for one in self._matches(tp, records))

    def _from_origin(self, tp: TopicPartition, records: Iterable[Record]) -> Iterator[Letter]:
        wanted = self._wanted.topic, self._wanted.partition, self._wanted.offset
        for record in records:
            origin = origin_of(record)
            if origin is not None and all(part in (None, actual) for part, actual in zip(wanted, origin[:3], strict=True)):
                count = dict(record.headers).get(COUNT_HEADER) or b""
                attempts = int(count[:9]) if count.isdigit() else 0
                yield Letter(Place(*tp, record.offset), origin, unmarked(record), attempts, reason_of(record), record.timestamp)

    def _matches(self, tp: TopicPartition, records: list[Record]) -> list[Letter]:
        letters = list(self._from_origin(tp, records))
        jobs = self._originals([one.origin for one in letters if not has_content(one.record)])
        marked = {record.offset: record for record in records}

        def completed(letter: Letter) -> Letter:
            is_stored = letter.origin in jobs and is_job_of(marked[letter.place.offset], jobs[letter.origin])
            return replace(letter, record=jobs[letter.origin]) if is_stored else letter

        return [one for one in map(completed, letters) if self._wanted.admits(one.record)]

    def _originals(self, origins: list[Origin]) -> dict[Origin, Record]:
        jobs: dict[Origin, Record] = {}
        for topic in {one.topic for one in origins} - self.hidden_topics:
            with hiding(topic, self.hidden_topics):
                jobs |= originals(self._client, [one for one in origins if one.topic == topic])
        return jobs


def resend(
    client: Client, group: str, targets: Iterable[Targets], edited: Record | None = None, dry_run: bool = False, force: bool = False
) -> Resent:
    """Run the jobs of those letters again that are still open. `edited` replaces the job of a single letter.

    Letters that cannot be sent stay open. If a request had to be repeated, its letters may be missing from the count.
    """
    chosen = list(targets)
    if edited is not None and sum(one.size for one in chosen) > 1:
        raise ValueError("an edited job replaces one letter, but several are chosen")
    result = Resent()
    if not chosen:
        return result
    if not dry_run:
        check_action(client, group, LetterAction.RESEND, chosen[0])
    with Resender(client, group, result, dry_run, force) as resender:
        for target in chosen:
            for letters in _still_open(client, group, target):
                sent = resender.send(letters, (target.topic_id, target.partition), edited)
                result.count += _close(client, group, LetterAction.RESEND, target, sent.written, dry_run)
                result.replaced += _close(client, group, LetterAction.DISCARD, target, sent.replaced, dry_run)
    return result


def _close(client: Client, group: str, action: LetterAction, place: Targets, offsets: list[int], dry_run: bool) -> int:
    closed = place._replace(offsets=joined(range(offset, offset + 1) for offset in offsets))
    return closed.size if dry_run else send_action(client, group, action, [closed]).jobs


def discard(client: Client, group: str, targets: Iterable[Targets]) -> int:
    """Close those of the letters that are still open, and return their number."""
    return send_action(client, group, LetterAction.DISCARD, targets).jobs


def state_of(client: Client, place: Place) -> LetterState | None:
    """Return None if the record is no dead letter, or the cluster keeps no states yet."""
    record = next(iter(originals(client, [Origin(*place, "")]).values()), None)
    origin = None if record is None else origin_of(record)
    if origin is None or not has_states(client, origin.group):
        return None
    return ask(client, origin.group, JobQuery(*place, place.offset + 1, letters=True)).letter_state


def has_states(client: Client, group: str) -> bool:
    """Whether the cluster knows which letters are open. It does once the upgrade to 0.6.0 is finalized."""
    with suppress(UnsupportedApiError), ignoring(ErrorCode.UNSUPPORTED_VERSION):
        ask(client, group, JobQuery("", -1, letters=True))
        return True
    return False


def _read(client: Client, tp: TopicPartition, answer: JobAnswer) -> Iterator[tuple[list[Record], int]]:
    """Yield the letters of each step, and the offset after them."""
    records = JobRecords(client, tp, answer)
    for span in answer.spans:
        yield from records.read(span.first, span.stop)


def _take_last(spans: list[range], count: int) -> list[range]:
    """Remove and return the last `count` offsets."""
    taken: list[range] = []
    while spans and count:
        span = spans.pop()
        if len(span) > count:
            spans.append(span[:-count])
        taken.append(span[-count:])
        count -= len(taken[-1])
    return taken[::-1]


def _still_open(client: Client, group: str, target: Targets) -> Iterator[list[Record]]:
    """Yield the letters in portions. The leader is asked just before each, because another operator may close some."""
    for part in portions(target.offsets, RESEND_LETTERS_MAX):
        letters: list[Record] = []
        size = 0
        for letter in _open_among(client, group, target._replace(offsets=part)):
            if size >= RESEND_BYTES:
                yield letters
                letters = []
                size = 0
            letters.append(letter)
            size += len(letter.value or b"")
        yield letters


def _open_among(client: Client, group: str, target: Targets) -> Iterator[Record]:
    tp = target.topic, target.partition
    wanted = {offset for span in target.offsets for offset in span}
    for answer in ask_all(client, group, JobQuery(*tp, min(wanted), max(wanted) + 1, letters=True)):
        if answer.topic_id != target.topic_id:
            raise RefusedError(f"letters in {target.topic}", ErrorCode.UNKNOWN_TOPIC_ID, "the topic was created again; list its letters again")
        for records, _ in _read(client, tp, answer):
            yield from (one for one in records if one.offset in wanted)
