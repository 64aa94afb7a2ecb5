"""Everything that was ever committed to a partition, and the rules for what retention and compaction may leave of it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple, NoReturn

from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.partition.state import ExpireProducers, LogStart, decode_command
from chronik._kafka.records.batch import CONTROL_BIT, HEADER, LOG_OVERHEAD_BYTES, TRANSACTIONAL_BIT
from chronik._kafka.records.control import read_marker
from chronik._kafka.records.reader import Record, read_batch
from tests.simulation.invariants import Broken
from wal.entry import Entry, EntryKind
from wal.settings import BLOCK_BYTES


class Batch(NamedTuple):
    """`commit`: of a marker, None for other batches."""

    base_offset: int
    end_offset: int
    producer: int
    epoch: int
    sequence: int
    transactional: bool
    commit: bool | None
    records: list[Record]


def batches_of(data: bytes) -> Iterator[Batch]:
    position = 0
    while position < len(data):
        base, length, _, _, _, attributes, delta, _, _, producer, epoch, sequence, _ = HEADER.unpack_from(data, position)
        batch = data[position : position + LOG_OVERHEAD_BYTES + length]
        marker = read_marker(batch) if attributes & CONTROL_BIT else None
        commit = None if marker is None else marker.commit
        yield Batch(base, base + delta + 1, producer, epoch, sequence, bool(attributes & TRANSACTIONAL_BIT), commit, list(read_batch(batch)))
        position += len(batch)


def consume(batches: Iterable[Batch], aborted: Iterable[tuple[int, int]]) -> list[Record]:
    """The records that Kafka's consumer returns with read_committed. `aborted`: (producer, first offset), as in a Fetch response."""
    coming = sorted(aborted, key=lambda found: -found[1])
    skipped: set[int] = set()
    records: list[Record] = []
    for batch in batches:
        while coming and coming[-1][1] < batch.end_offset:
            skipped.add(coming.pop()[0])
        if batch.commit is False:
            skipped.discard(batch.producer)
        elif batch.commit is None and not (batch.transactional and batch.producer in skipped):
            records += batch.records
    return records


class Ledger:
    """`records`: by offset, with markers. `valid`: offsets of the records outside transactions and in committed ones. `newest`: the last of these
    for each key. `last`: the last batch or marker of each producer that has not expired. `open`: the records of each open transaction.
    `ended`: the offset of each producer's last marker."""

    def __init__(self, name: str, config: TopicConfig) -> None:
        self.name, self.config = name, config
        self.index = self.start_offset = 0
        self.records: list[Record] = []
        self.markers: set[int] = set()
        self.valid: set[int] = set()
        self.newest: dict[bytes | None, int] = {}
        self.last: dict[int, Batch] = {}
        self.open: dict[int, list[Record]] = {}
        self.ended: dict[int, int] = {}
        self._sizes: list[tuple[int, int]] = []  # base offset and size of each entry

    def add(self, entry: Entry, wall_ms: int) -> None:
        """The next entry is committed. No replica can have compacted it yet."""
        self.index = entry.index
        self._sizes.append((entry.base_offset, entry.size))
        if entry.kind == EntryKind.DATA:
            for batch in batches_of(entry.payload()):
                self._add_batch(batch)
        elif entry.kind == EntryKind.COMMAND:
            command = decode_command(entry.payload())
            if isinstance(command, LogStart):
                self._delete(command.offset, wall_ms)
            elif isinstance(command, ExpireProducers):
                for producer in set(command.producer_ids) - self.open.keys():
                    self.last.pop(producer, None)

    def _add_batch(self, batch: Batch) -> None:
        self.records += batch.records
        self.last[batch.producer] = batch
        records = batch.records
        if batch.commit is not None:
            self.markers.add(batch.base_offset)
            self.ended[batch.producer] = batch.base_offset
            records = self.open.pop(batch.producer, [])
        elif batch.transactional:
            self.open.setdefault(batch.producer, []).extend(records)
        if batch.commit or not batch.transactional:
            for record in records:
                self.valid.add(record.offset)
                self.newest[record.key] = max(self.newest.get(record.key, -1), record.offset)

    def _delete(self, offset: int, wall_ms: int) -> None:
        config = self.config
        if not config.deletes or offset > len(self.records):
            self._fail("DeletedTooMuch", f"begins at {offset}, {len(self.records)} records are committed")
        left = sum(size + 2 * BLOCK_BYTES for base_offset, size in self._sizes if base_offset >= offset)  # at most, with padding and headers
        if not 0 <= config.retention_bytes <= left:
            for record in self.records[self.start_offset : offset]:
                if not 0 <= config.retention_ms < wall_ms - record.timestamp and self._is_needed(record) and record.value is not None:
                    self._fail("DeletedTooMuch", f"offset {record.offset} is deleted after {wall_ms - record.timestamp} ms, {left} bytes are left")
        self.start_offset = max(self.start_offset, offset)

    def _is_needed(self, record: Record) -> bool:
        return self.newest.get(record.key) == record.offset if self.config.compacted else record.offset in self.valid

    def check_records(self, who: str, found: Iterable[Record], start: int, end: int, wall_ms: int) -> int:
        """Check what a consumer gets of the offsets from `start` to below `end`. Returns the number of keys whose tombstone is gone."""
        seen: dict[bytes | None, Record] = {}
        offsets: set[int] = set()
        before = -1
        for record in found:
            if record.offset <= before:
                self._fail("Duplicate", f"{who} has offset {record.offset} after {before}")
            before = record.offset
            if start <= record.offset < end:
                if record.offset not in self.valid:
                    self._fail("ReadCommitted", f"{who} shows offset {record.offset}, which is aborted or not committed")
                if record != self.records[record.offset]:
                    self._fail("RecordChanged", f"{who} has {record}, committed was {self.records[record.offset]}")
                seen[record.key] = record
                offsets.add(record.offset)
        missing = [record for record in self.records[start:end] if record.offset not in offsets and self._is_needed(record)]
        for record in missing:
            if record.value is not None or not self.config.compacted:
                self._fail("NewestValueLost", f"{who} lacks offset {record.offset} of key {record.key!r}")
            if record.key in seen and seen[record.key].value is not None:
                self._fail("DeletedKeyIsBack", f"{who} has {record.key!r} at {seen[record.key].offset}, but not its tombstone at {record.offset}")
            if wall_ms - record.timestamp < self.config.delete_retention_ms:
                self._fail("TombstoneGoneEarly", f"{who} lacks the tombstone at {record.offset} after {wall_ms - record.timestamp} ms")
        return len(missing)

    def check_state(self, who: str, partition: Partition) -> None:
        """A replica knows each producer whose last batch it has applied, whatever was left of that batch when it arrived."""
        end = partition.high_watermark
        if partition.log_start_offset > min(self.start_offset, end):
            self._fail("DeletedTooMuch", f"{who} has offsets {partition.log_start_offset} to {end}, the committed start is {self.start_offset}")
        for producer, first_offset in partition.producers.transactions.open.items():
            if first_offset < self.ended.get(producer, -1) < end:
                self._fail("TransactionNeverEnds", f"{who} has it open from {first_offset} to {end}, beyond its marker at {self.ended[producer]}")
        for producer, batch in self.last.items():
            if batch.end_offset > end:
                continue
            known = partition.producers.applied.get(producer)
            found = known and (known.epoch, known.batches[-1].base_sequence if known.batches else -1, known.last_offset, known.first_offset >= 0)
            expected = batch.epoch, batch.sequence, batch.end_offset - 1, producer in self.open
            if found != expected:
                self._fail("ProducerForgotten", f"{who} has (epoch, sequence, offset, open) {found} for producer {producer}, not {expected}")

    def _fail(self, rule: str, text: str) -> NoReturn:
        raise Broken(f"{rule}: {self.name}: {text}")
