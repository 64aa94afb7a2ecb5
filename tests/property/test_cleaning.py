"""Compaction against a slow model over decoded records, on random histories that are cleaned again and again.

After each pass the log has exactly the model's records, consumers end with the newest value of each key, and a replica that reads the cleaned log
has the same producers and transactions.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from typing import NamedTuple

import crc32c
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from broker.partition.api import AppendResult, ReadResult
from broker.partition.cleaning.compaction import Compaction, Plan
from broker.partition.cleaning.last_markers import packed
from broker.partition.cleaning.table import KEY_BYTES
from broker.partition.producer_entry import ProducerEntry
from broker.partition.state import ExpireProducers, encode_command
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import CODEC_MASK, CONTROL_BIT, CRC_START, HEADER, LOG_OVERHEAD_BYTES, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker, markers_of, read_marker
from chronik._kafka.records.reader import Record, read_batch
from raft.api import Proposal
from tests.support.examples import examples
from tests.unit.partition.fakes import Replica
from wal.entry import Buffer, Entry, EntryKind

KEYS = (None, b"a", b"b", b"c", b"d" * 64, b"e" * 500)
VALUES = (None, b"", b"value", b"v" * 300)
TRANSACTIONAL = (4, 5)

contents = st.lists(st.tuples(st.sampled_from(KEYS), st.sampled_from(VALUES), st.integers(-100, 10_000)), min_size=1, max_size=6)
step = st.one_of(
    st.tuples(st.just("produce"), st.sampled_from((-1, 1, *TRANSACTIONAL)), contents, st.sampled_from((0, 0, 1, 2, 3, 4))),
    st.tuples(st.just("marker"), st.sampled_from(TRANSACTIONAL), st.booleans(), st.booleans()),
    st.tuples(st.just("transaction"), st.sampled_from(TRANSACTIONAL), contents, st.booleans()),
    st.tuples(st.just("expire"), st.integers(1, 5), st.none(), st.none()),
    st.tuples(st.just("clean"), st.integers(1, 8), st.sampled_from((0, 0.5, 1)), st.sampled_from((0.5, 1))),
)


class Written(NamedTuple):
    record: Record
    producer_id: int
    transactional: bool


class History:
    """A leader, everything that was written to it, and the records that the model expects in its log."""

    def __init__(self) -> None:
        self.leader = Replica()
        self.leader.verify = lambda question, done: done(ErrorCode.NONE, "")
        self.leader.partition = self.leader.make_partition()
        self.leader.lead()
        self.expected: dict[int, Written] = {}
        self.codecs: dict[int, int] = {}
        self.newest: dict[bytes, int] = {}
        self.committed: dict[bytes, bytes | None] = {}
        self.waiting: dict[int, list[Record]] = {}
        self.aborted: set[int] = set()
        self.cleaned_to = 0
        self.epochs = dict.fromkeys(range(7), 0)

    def _sequence(self, producer_id: int) -> int:
        known = self.leader.partition.producers.applied.get(producer_id)
        return known.batches[-1].last_sequence + 1 if known is not None and known.batches and known.epoch == self.epochs[producer_id] else 0

    def produce(self, producer_id: int, content: list[tuple[bytes | None, bytes | None, int]], codec: int) -> None:
        base_offset = self.leader.partition.high_watermark
        records = [Record(base_offset + n, 1_700_000_000_000 + time, key, value) for n, (key, value, time) in enumerate(content)]
        transactional = producer_id in TRANSACTIONAL
        producer = (producer_id, self.epochs[producer_id], self._sequence(producer_id)) if producer_id >= 0 else (-1, -1, -1)
        made = build_batch(records, codec, producer, attributes=TRANSACTIONAL_BIT if transactional else 0)
        answers: list[AppendResult] = []
        if transactional:
            self.leader.partition.append_transactional(memoryview(made), -1, "tx", True, answers.append)
        else:
            self.leader.partition.append(memoryview(made), -1, answers.append)
        self._settle()
        assert answers[0].error is ErrorCode.NONE
        self.codecs[base_offset] = codec
        self.expected.update({record.offset: Written(record, producer_id, transactional) for record in records})
        if transactional:
            self.waiting.setdefault(producer_id, []).extend(records)
        else:
            self._commit(records)

    def _commit(self, records: list[Record]) -> None:
        """The newest offset wins, not the newest commit."""
        for record in records:
            if record.key is not None and record.offset > self.newest.get(record.key, -1):
                self.newest[record.key] = record.offset
                self.committed[record.key] = record.value

    def _settle(self) -> None:
        self.leader.collect()
        self.leader.flush()
        self.leader.commit()

    def end(self, producer_id: int, commit: bool, bump: bool) -> None:
        self.epochs[producer_id] += bump
        self.leader.partition.append_marker(Marker(producer_id, self.epochs[producer_id], 1, commit), lambda result: None)
        self._settle()
        records = self.waiting.pop(producer_id, [])
        if commit:
            self._commit(records)
        else:
            self.aborted.update(record.offset for record in records)

    def expire(self, producer_id: int) -> None:
        command = encode_command(ExpireProducers((producer_id,)))
        self.leader.group.log.add(1, Proposal(EntryKind.COMMAND, (command,), len(command), 0, 0))
        self.leader.commit()

    def clean(self, keys: int, removable: float, reach: float) -> None:
        bound = int(self.cleaned_to * removable)
        covered = clean(self.leader, (self.cleaned_to, bound), keys, reach)
        self._clean_model(covered, bound)
        self.cleaned_to = covered

    def _clean_model(self, covered: int, bound: int) -> None:
        newest: dict[bytes | None, int] = {}
        for offset, written in self.expected.items():
            if self.cleaned_to <= offset < covered and offset not in self.aborted:
                newest[written.record.key] = offset
        for offset, written in list(self.expected.items()):
            key, value = written.record.key, written.record.value
            if offset < covered and (offset in self.aborted or key is None or newest.get(key, -1) > offset or (value is None and offset < bound)):
                del self.expected[offset]


def clean(replica: Replica, offsets: tuple[int, int], keys: int, reach: float) -> int:
    """One pass over a log with room for `keys` keys; returns its end. `offsets`: (end of the last pass, offset from which tombstones stay)."""
    partition, (start, bound) = replica.partition, offsets
    producers = partition.producers
    end = max(start, int(partition.last_stable_offset * reach))
    remembered = {producer_id: [batch.base_offset for batch in entry.batches] for producer_id, entry in producers.applied.items()}
    plan = Plan(start, end, bound, remembered, producers.transactions.aborted.ranges(end), packed(range(end) if keys % 2 else ()))
    compaction = Compaction(plan, keys * KEY_BYTES)
    entries = [entry for entry in replica.group.log.all if entry.kind == EntryKind.DATA]
    for entry in entries:
        if entry.base_offset + entry.record_count > start and not compaction.collect(entry.base_offset, entry.record_count, entry.payload()):
            break
    covered = compaction.table.end_offset
    assert start <= covered <= end
    compaction.begin_segment(())
    payloads = [compaction.clean(entry.base_offset, entry.payload()) for entry in entries]
    assert all(marker < bound for marker in markers(entry.payload() for entry in entries) - markers(payloads))
    partition.on_compacted(compaction.settled)
    for entry, payload in zip(entries, payloads, strict=True):
        entry.chunks, entry.size = ((payload,) if payload else ()), len(payload)
    return covered


def markers(payloads: Iterable[Buffer]) -> set[int]:
    return {offset for payload in payloads for offset in markers_of((payload,))}


def write(history: History, kind: str, first: int, second: object, third: object) -> None:
    if kind == "produce":
        history.produce(first, second, third)  # type: ignore[arg-type]
    elif kind == "marker":
        history.end(first, bool(second), bool(third))
    elif kind == "transaction":
        history.produce(first, second, 0)  # type: ignore[arg-type]
        history.end(first, bool(third), False)
    else:
        history.expire(first)


def run(steps: list[tuple[str, int, object, object]]) -> History:
    history = History()
    for kind, first, second, third in steps:
        if kind == "clean":
            history.clean(first, second, third)  # type: ignore[arg-type]
            check_log(history)
        else:
            write(history, kind, first, second, third)
    return history


def check_log(history: History) -> None:
    """Each batch is valid, and the log has the records of the model."""
    found: dict[int, Record] = {}
    for entry in history.leader.group.log.all:
        if entry.kind != EntryKind.DATA:
            continue
        payload, position = entry.payload(), 0
        while position < len(payload):
            fields = HEADER.unpack_from(payload, position)
            batch = payload[position : position + fields[1] + LOG_OVERHEAD_BYTES]
            position += len(batch)
            assert crc32c.crc32c(batch[CRC_START:]) == fields[4]
            records = list(read_batch(batch))
            if fields[5] & CONTROL_BIT:
                assert read_marker(batch) is not None
                continue
            found.update({record.offset: record for record in records})
            assert len(records) == fields[12] and all(fields[0] <= record.offset <= fields[0] + fields[6] for record in records)
            if records:
                assert fields[8] == max(record.timestamp for record in records)
                assert fields[5] & CODEC_MASK == history.codecs[fields[0]]
    assert found == {offset: written.record for offset, written in history.expected.items()}


def consume(replica: Replica, read_committed: bool, max_bytes: int) -> dict[bytes, bytes | None]:
    """Read from offset 0 as Java's consumer does, which skips aborted records by the list in each response."""
    partition, offset = replica.partition, 0
    found: dict[bytes, bytes | None] = {}
    while offset < (partition.last_stable_offset if read_committed else partition.high_watermark):
        answers: list[ReadResult] = []
        partition.read(offset, max_bytes, -1, read_committed, True, answers.append)
        (result,) = answers
        assert result.error is ErrorCode.NONE and result.size, f"the consumer is stuck at {offset}"
        aborted = sorted(result.aborted_transactions, key=lambda item: item[1])
        skipping: set[int] = set()
        data, position = b"".join(result.chunks), 0
        while position < len(data):
            fields = HEADER.unpack_from(data, position)
            batch = data[position : position + fields[1] + LOG_OVERHEAD_BYTES]
            position += len(batch)
            last_offset, producer_id = fields[0] + fields[6], fields[9]
            while aborted and aborted[0][1] <= last_offset:
                skipping.add(aborted.pop(0)[0])
            if fields[5] & CONTROL_BIT:
                end = read_marker(batch)
                if end is not None and not end.commit:
                    skipping.discard(producer_id)
            elif not (read_committed and fields[5] & TRANSACTIONAL_BIT and producer_id in skipping):
                found.update({record.key: record.value for record in read_batch(batch) if record.key is not None and record.offset >= offset})
            assert last_offset >= offset
            offset = last_offset + 1
    return found


def values(found: dict[bytes, bytes | None]) -> dict[bytes, bytes]:
    return {key: value for key, value in found.items() if value is not None}


def without_times(producers: dict[int, ProducerEntry]) -> dict[int, ProducerEntry]:
    """Compaction may remove the record with a batch's largest timestamp."""
    return {
        producer_id: replace(entry, batches=tuple(replace(batch, timestamp=0) for batch in entry.batches)) for producer_id, entry in producers.items()
    }


@settings(max_examples=examples(50), deadline=None)
@given(st.lists(step, min_size=25, max_size=60), st.sampled_from((1, 300, 1 << 20)), st.booleans())
def test_cleaned_logs_agree_with_the_model(steps: list[tuple[str, int, object, object]], max_bytes: int, on_disk: bool) -> None:
    history = run(steps)
    for producer_id in TRANSACTIONAL:
        history.end(producer_id, False, False)
    leader = history.leader
    if on_disk:
        leader.group.log.memory_from = leader.group.log.last_index + 1
    for _ in range(3):
        assert values(consume(leader, True, max_bytes)) == values(history.committed)
        uncommitted = {written.record.key: written.record.value for _, written in sorted(history.expected.items()) if written.record.key is not None}
        assert values(consume(leader, False, max_bytes)) == values(uncommitted)

        follower = Replica()
        follower.follow(leader.group.log.all)
        follower.commit()
        ours, theirs = leader.partition, follower.partition
        assert theirs.high_watermark == ours.high_watermark
        assert without_times(theirs.producers.applied) == without_times(ours.producers.applied)
        assert theirs.producers.transactions.open == ours.producers.transactions.open

        follower.lead(9)
        assert values(consume(follower, True, max_bytes)) == values(history.committed)

        history.clean(1_000, 1, 1)
        assert history.cleaned_to == leader.partition.last_stable_offset
        check_log(history)


@pytest.mark.interpreted("copies entries")
@settings(max_examples=examples(50), deadline=None)
@given(st.lists(step, min_size=25, max_size=60), st.floats(0.2, 1), st.floats(0, 1), st.booleans())
def test_replica_that_reads_from_two_others(steps: list[tuple[str, int, object, object]], joins: float, reads: float, swapped: bool) -> None:
    """Two replicas compact their logs independently. A third one joins in the middle, gets the first entries from one of them, and the rest in the
    end from the other. From its start on, no more tombstones may go, because its own log is not compacted yet."""
    history = History()
    logs = (history.leader, Replica())
    cleaned, bound = [0, 0], 0
    first: list[Entry] = []
    for at, (kind, one, two, three) in enumerate(steps):
        if at == int(joins * (len(steps) - 1)):
            known = logs[swapped].group.log.all
            first = [copy(entry) for entry in known[: int(reads * len(known))]]
        if kind == "clean":
            place = one % 2
            bound = bound if first else min(cleaned)
            cleaned[place] = clean(logs[place], (cleaned[place], bound), 2 * one + 1, 1)
        else:
            write(history, kind, one, two, three)
            logs[1].follow(logs[0].group.log.all[len(logs[1].group.log.all) :])
            logs[1].commit()
    for producer_id in TRANSACTIONAL:
        history.end(producer_id, False, False)
    logs[1].follow(logs[0].group.log.all[len(logs[1].group.log.all) :])
    logs[1].commit()
    for place in (0, 1):
        clean(logs[place], (cleaned[place], bound), 1_001, 1)
    third = Replica()
    third.follow([*first, *logs[not swapped].group.log.all[len(first) :]])
    third.commit()
    third.lead(9)
    assert third.partition.last_stable_offset == history.leader.partition.last_stable_offset
    for replica in (logs[0], third):
        assert values(consume(replica, True, 1 << 20)) == values(history.committed)
