"""Record batches: valid ones are accepted, stamped and read back. Arbitrary bytes raise only KafkaError."""

from __future__ import annotations

import contextlib
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chronik._kafka.errors import KafkaError
from chronik._kafka.records import contents
from chronik._kafka.records.batch import HEADER_BYTES, check_batches, max_timestamp, stamp, stored_batches
from chronik._kafka.records.builder import build_batch, seal
from chronik._kafka.records.reader import Record, RecordError, read_batch, read_batches
from tests.support.examples import examples
from tests.unit.partition.preparation import prepared

LIMIT = 1 << 20
field = st.none() | st.binary(max_size=40)
record = st.builds(Record, st.just(0), st.integers(0, 1 << 45), field, field, st.lists(st.tuples(st.text(max_size=5), field), max_size=3))
batch = st.builds(build_batch, st.lists(record, min_size=1, max_size=8), st.integers(0, 4))


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(batch, min_size=1, max_size=4), st.integers(0, 1 << 50), st.integers(0, 4))
def test_batch_round_trip_with_recompression(batches: list[bytearray], base_offset: int, codec: int) -> None:
    records = memoryview(bytearray(b"".join(batches)))
    before = list(read_batches(records))
    infos = check_batches(records, LIMIT, LIMIT)
    assert [b.size for b in infos] == [len(b) for b in batches]
    packed = prepared(records, codec, LIMIT)
    infos = check_batches(packed, LIMIT, LIMIT)
    end = stamp(packed, infos, base_offset, 3)
    after = list(read_batches(packed))
    assert [r.offset for r in after] == list(range(base_offset, end))
    assert [r[1:] for r in after] == [r[1:] for r in before]
    assert check_batches(packed[: infos[0].size], LIMIT, LIMIT) if base_offset == 0 else True
    assert max_timestamp((packed,)) == max(r.timestamp for r in before)


@settings(max_examples=examples(200), deadline=None)
@given(st.data())
def test_damaged_batches_raise_kafka_error_or_are_harmless(data: st.DataObject) -> None:
    records = data.draw(batch)
    for _ in range(data.draw(st.integers(1, 4))):
        records[data.draw(st.integers(0, len(records) - 1))] = data.draw(st.integers(0, 255))
    if data.draw(st.booleans()) and len(records) >= HEADER_BYTES:
        seal(records)
    try:
        infos = check_batches(memoryview(records), LIMIT, LIMIT)
    except KafkaError:
        return
    assert sum(b.size for b in infos) == len(records)
    assert sum(h[3] + 1 for h in stored_batches((records,))) == sum(b.record_count for b in infos)
    try:
        for _ in read_batch(records, LIMIT):
            pass
    except RecordError:
        pass


@given(st.binary(max_size=300))
def test_arbitrary_bytes(records: bytes) -> None:
    try:
        check_batches(memoryview(records), LIMIT, LIMIT)
    except KafkaError:
        pass
    try:
        list(read_batches(records, LIMIT))
    except RecordError:
        pass


CONTENT = st.none() | st.binary(max_size=200)


@given(st.lists(st.tuples(CONTENT, CONTENT, st.integers(0, 2**40)), min_size=1, max_size=30), st.data())
def test_scan_finds_null_keys_and_timestamps(records: list[tuple[bytes | None, bytes | None, int]], data: st.DataObject) -> None:
    batch = build_batch([Record(0, timestamp, key, value, (("h", b"x"),)) for key, value, timestamp in records])
    body, count = bytes(batch[HEADER_BYTES:]), len(records)
    expected = [place for place, (key, _, _) in enumerate(records) if key is None]
    times = [timestamp for _, _, timestamp in records]
    with mock.patch.object(contents, "RECORDS_PER_STEP", 7):
        scan = contents.scan_records(body, count, times[0], (100, 2**30), 100)
        assert (scan.null_keys, scan.max_timestamp, scan.in_order) == (expected, max(times), True)
        assert scan.untimely == [place for place, timestamp in enumerate(times) if not 100 <= timestamp <= 2**30]
        assert contents.scan_records(body, count, 0, most=1).null_keys == expected[:1]
        for wrong in (count + 1, count - 1):
            with pytest.raises(KafkaError):
                contents.scan_records(body, wrong, 100)
        place = data.draw(st.integers(0, len(body) - 1))
        with contextlib.suppress(KafkaError):  # nothing else, whatever the bytes are
            contents.scan_records(body[:place] + bytes([data.draw(st.integers(0, 255))]) + body[place + 1 :], count, 100)
