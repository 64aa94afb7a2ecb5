"""Builds the records of a dead-letter topic (KIP-1191). Pure; runs on a thread."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from broker.partition.config import TopicConfig
from broker.partition.runs import Run
from broker.shares.reading.window import Window
from broker.shares.state.attempts import Cause
from chronik._jobs.dead_letters import CHECKSUM_HEADER, HEADER_PREFIX, checksum_of, has_content
from chronik._jobs.record_ids import identified
from chronik._kafka.records.batch import HEADER_BYTES
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, RecordError, read_batch
from chronik._kafka.sharing import shortened

LETTERS_MAX = 2_000
RECORD_OVERHEAD_BYTES = 50
BATCH_BYTES_MAX = 3 << 20
"""A larger letter has a batch of its own."""
SHORT_REASON_BYTES = 400
_ZSTD = 4
_MESSAGES = {Cause.REJECTED: "Offset rejected by client.", Cause.EXHAUSTED: "Offset delivery count exceeded the threshold."}


class Origin(NamedTuple):
    """Names the queue that has given a job up."""

    topic: str
    partition: int
    group: str


class LetterBatch:
    """Makes one batch of dead letters for the first jobs of `runs`, which are sorted.

    A record that cannot be read gets a letter without key and value. So does one that is too large for the topic even if compressed.
    """

    def __init__(
        self, origin: Origin, runs: Sequence[Run], reasons: Mapping[int, bytes], window: Window, copies: bool, topic: TopicConfig, wall_ms: int
    ) -> None:
        self._origin = origin
        self._runs = runs
        self._reasons = reasons
        """Members have given these reasons, by offset. One is shortened or left out before it costs a letter its content."""
        self._window = window
        self._copies = copies
        self._topic = topic
        self._room_bytes = min(topic.max_message_bytes, BATCH_BYTES_MAX) - HEADER_BYTES
        self.emptied = False
        """A letter was too large, and has lost its key and value."""
        self._wall_ms = wall_ms
        self.batch = b""
        self.count = 0
        self.stop = window.stop
        """The `count` letters in `batch` settle all jobs of `runs` below this offset."""

    def run(self) -> None:
        letters: list[Record] = []
        sources: list[tuple[Record, Run]] = []
        size = 0
        for record, run in self._records():
            letter = self._letter(record, run, self._reason(record, run), self._copies)
            size += _size(letter)
            if letters and (size > self._room_bytes or len(letters) == LETTERS_MAX):
                self.stop = record.offset
                break
            letters.append(letter)
            sources.append((record, run))
        self.count = len(letters)
        self.batch = self._fitted(*sources[0]) if self.count == 1 else bytes(build_batch(letters))

    def _reason(self, record: Record, run: Run) -> bytes | None:
        """A new leader has only the stored first line of a rejection's reason."""
        stored = run.failure.encode() if run.cause == Cause.REJECTED else b""
        return self._reasons.get(record.offset) or stored or None

    def _fitted(self, record: Record, run: Run) -> bytes:
        batch = self._fitting_batch(record, run, self._copies)
        if batch is None:
            self.emptied = True
            batch = self._fitting_batch(record, run, copies=False)
        return batch or bytes(build_batch([self._letter(record, run, None, copies=False)]))

    def _fitting_batch(self, record: Record, run: Run, copies: bool) -> bytes | None:
        """Return one letter with as much of its reason as the topic has room for, or None if it does not fit at all."""
        reason = self._reason(record, run)
        reasons = (None,) if reason is None else (reason, shortened(reason.decode(), SHORT_REASON_BYTES).encode(), None)
        codecs = (0, _ZSTD) if self._topic.compression_codec < 0 else (self._topic.compression_codec,)
        batches = (build_batch([self._letter(record, run, one, copies)], codec) for one in reasons for codec in codecs)
        return next((bytes(batch) for batch in batches if len(batch) <= self._topic.max_message_bytes), None)

    def _records(self) -> Iterator[tuple[Record, Run]]:
        window = self._window
        parsed_place = -1
        parsed: dict[int, Record] | None = None
        for run in self._runs:
            offset = max(run.first, window.start)
            while (offset := window.next_offset(offset)) < min(run.stop, window.stop):
                if (place := window.place_of(offset)) != parsed_place:
                    parsed_place, parsed = place, _parse(window.batches(place, place))
                record = Record(offset, -1, None, None) if parsed is None else parsed.get(offset)
                if record is not None:  # else compaction has removed it
                    yield record, run
                offset += 1

    def _letter(self, record: Record, run: Run, reason: bytes | None, copies: bool) -> Record:
        message = _MESSAGES[Cause(run.cause)] if reason is None else reason.decode()
        facts = {**self._origin._asdict(), "offset": record.offset, "delivery.count": run.deliveries, "message": message}
        headers = [(HEADER_PREFIX + name, str(value).encode()) for name, value in facts.items()]
        if not copies:
            if has_content(record):
                headers.append((CHECKSUM_HEADER, checksum_of(record)))
            return Record(0, self._wall_ms, None, None, headers)
        job = identified(record, self._origin.topic, self._origin.partition)
        own_headers = [header for header in job.headers if not header[0].startswith(HEADER_PREFIX)]
        return Record(0, self._wall_ms, record.key, record.value, [*own_headers, *headers])


def _parse(batch: memoryview) -> dict[int, Record] | None:
    try:
        return {record.offset: record for record in read_batch(batch)}
    except RecordError:
        return None


def _size(record: Record) -> int:
    """Return an upper bound for the size of a record in a batch."""
    headers = sum(len(name.encode()) + len(value or b"") + 10 for name, value in record.headers)
    return RECORD_OVERHEAD_BYTES + len(record.key or b"") + len(record.value or b"") + headers
