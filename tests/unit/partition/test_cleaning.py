"""Compaction of single entries, and reads from a log with gaps. tests/property/test_cleaning.py compares whole histories with a model."""

from __future__ import annotations

import pytest

from broker.partition.cleaning.compaction import CleaningError, Compaction, Plan
from broker.partition.cleaning.last_markers import packed
from broker.partition.cleaning.table import KEY_BYTES
from broker.partition.config import TopicConfig
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import HEADER, HEADER_BYTES, LOG_APPEND_TIME_BIT, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch, seal
from chronik._kafka.records.control import Marker, marker_batch
from chronik._kafka.records.reader import Record, read_batches
from tests.unit.partition.fakes import Replica
from wal.entry import EntryKind

T = 1_700_000_000_000
ROOM = 1 << 20


def records(*content: tuple[bytes | None, bytes | None]) -> list[Record]:
    return [Record(0, T + n, key, value) for n, (key, value) in enumerate(content)]


def entry(base_offset: int, *content: tuple[bytes | None, bytes | None], codec: int = 0, attributes: int = 0, producer_id: int = -1) -> bytes:
    producer = (producer_id, 0, 0) if producer_id >= 0 else (-1, -1, -1)
    return bytes(build_batch(records(*content), codec, producer, base_offset, attributes=attributes))


def marker(base_offset: int, commit: bool, producer_id: int = 7) -> bytes:
    made = marker_batch(Marker(producer_id, 0, 1, commit), T)
    made[:8] = base_offset.to_bytes(8, "big")
    return bytes(made)


def clean(plan: Plan, *entries: bytes, room: int = ROOM) -> list[bytes]:
    """One pass over entries of one batch each."""
    compaction = Compaction(plan, room)
    places = [(int.from_bytes(payload[:8], "big"), payload) for payload in entries]
    for base_offset, payload in places:
        if not compaction.collect(base_offset, HEADER.unpack_from(payload)[6] + 1, payload):
            break
    compaction.begin_segment(())
    return [bytes(compaction.clean(base_offset, payload)) for base_offset, payload in places]


def kept(payload: bytes) -> list[tuple[int, bytes | None]]:
    return [(record.offset, record.value) for record in read_batches(payload)]


@pytest.mark.parametrize("codec", range(5))
def test_only_the_newest_record_of_a_key_stays(codec: int) -> None:
    old = entry(0, (b"a", b"1"), (b"b", b"2"), (b"a", b"3"), (None, b"4"), codec=codec)
    new = entry(4, (b"b", b"5"), codec=codec)
    first, second = clean(Plan(0, 5), old, new)
    assert kept(first) == [(2, b"3")] and second == new
    fields, before = HEADER.unpack_from(first), HEADER.unpack_from(old)
    assert (fields[0], fields[5], fields[6]) == (0, codec, 3), "base offset, codec and last offset delta stay"
    assert fields[8] == T + 2 < before[8], "the largest timestamp is that of the records that are left"


def test_unchanged_payload_is_returned_as_it_is() -> None:
    payload = entry(0, (b"a", b"1"), (b"b", b"2"))
    compaction = Compaction(Plan(0, 2), ROOM)
    compaction.collect(0, 2, payload)
    assert compaction.clean(0, payload) is payload


def test_log_append_time_stays() -> None:
    made = bytearray(entry(0, (b"a", b"1"), (b"b", b"2"), attributes=LOG_APPEND_TIME_BIT))
    made[35:43] = (T + 99).to_bytes(8, "big")
    seal(made)
    first, _ = clean(Plan(0, 3), bytes(made), entry(2, (b"b", b"3")))
    assert [(record.offset, record.timestamp) for record in read_batches(first)] == [(0, T + 99)]


def test_tombstones_stay_until_they_may_go() -> None:
    log = [entry(0, (b"a", b"1")), entry(1, (b"a", None)), entry(2, (b"b", b"1"))]
    assert [kept(payload) for payload in clean(Plan(0, 3, 1), *log)] == [[], [(1, None)], [(2, b"1")]]
    assert clean(Plan(0, 3, 2), *log) == [b"", b"", log[2]]


def test_nothing_from_the_end_offset_on_is_touched() -> None:
    log = [entry(0, (b"a", b"1")), entry(1, (b"a", b"2")), entry(2, (b"a", b"3"), (None, b"4"))]
    assert clean(Plan(0, 3), *log) == [b"", log[1], log[2]], "a batch that reaches the end is not read"


def test_full_table_ends_the_pass_and_the_next_one_goes_on_there() -> None:
    log = [entry(n, (b"%d" % (n % 4), b"v")) for n in range(12)]
    start, passes = 0, 0
    while start < 12:
        compaction = Compaction(Plan(start, 12), 3 * KEY_BYTES)
        for base_offset in range(start, 12):
            if not compaction.collect(base_offset, 1, log[base_offset]):
                break
        log = [bytes(compaction.clean(n, payload)) for n, payload in enumerate(log)]
        assert compaction.table.end_offset > start
        start, passes = compaction.table.end_offset, passes + 1
    assert passes > 1
    assert [n for n, payload in enumerate(log) if payload] == [8, 9, 10, 11]


def test_long_keys_need_no_more_memory_and_stay_apart() -> None:
    one, other = b"x" * 1_000_000, b"x" * 999_999 + b"y"
    compaction = Compaction(Plan(0, 3), ROOM)
    log = [entry(0, (one, b"1")), entry(1, (other, b"2")), entry(2, (one, b"3"))]
    for base_offset, payload in enumerate(log):
        compaction.collect(base_offset, 1, payload)
    assert max(map(len, compaction.table.newest)) == 64
    assert [bytes(compaction.clean(n, payload)) for n, payload in enumerate(log)] == [b"", log[1], log[2]]


class TestTransactions:
    def test_aborted_records_go_first_and_their_marker_later(self) -> None:
        log = [entry(0, (b"a", b"1")), entry(1, (b"a", b"2"), attributes=TRANSACTIONAL_BIT, producer_id=7), marker(2, False)]
        plan = Plan(0, 3, 3, aborted=[(7, 1, 2)])
        once = clean(plan, *log)
        assert once == [log[0], b"", log[2]]
        compaction = Compaction(plan, ROOM)
        assert compaction.clean(2, once[2]) == log[2] and compaction.settled == [2], "consumers may still be told of the transaction"
        assert Compaction(Plan(0, 3, 3, due_markers=packed([2])), ROOM).clean(2, once[2]) == b""

    @pytest.mark.parametrize(
        "plan",
        [Plan(0, 1, 0, due_markers=packed([0])), Plan(0, 1, 1, producers={7: ()}, due_markers=packed([0])), Plan(0, 1, 1)],
        ids=["others may have older values", "the last one of an active producer", "the last one of any producer, until it is due"],
    )
    def test_marker_stays(self, plan: Plan) -> None:
        assert Compaction(plan, ROOM).clean(0, marker(0, True)) == marker(0, True)

    def test_marker_stays_while_a_segment_begins_inside_its_transaction(self) -> None:
        compaction = Compaction(Plan(0, 2, 2, due_markers=packed([0, 1])), ROOM)
        compaction.begin_segment([7])
        assert compaction.clean(0, marker(0, True)) == marker(0, True)
        assert compaction.clean(1, marker(1, True)) == b"", "it ends another transaction"


def test_last_batches_of_active_producers_stay_without_records() -> None:
    old, new = entry(0, (b"a", b"1"), producer_id=7, codec=2), entry(1, (b"a", b"2"))
    first, _ = clean(Plan(0, 2, producers={7: (0,)}), old, new)
    fields, before = HEADER.unpack_from(first), HEADER.unpack_from(old)
    assert len(first) == HEADER_BYTES and fields[12] == 0 and fields[5] == 0
    assert (fields[0], fields[6], *fields[8:12]) == (before[0], before[6], *before[8:12])
    assert clean(Plan(0, 2, producers={7: (0,)}), first, new)[0] == first
    assert clean(Plan(0, 2), first, new)[0] == b""


class TestDamage:
    def damaged(self) -> bytes:
        made = bytearray(entry(1, (b"a", b"2"), (b"b", b"2")))
        made[HEADER_BYTES] = 0x7E  # the length of the first record
        seal(made)
        return bytes(made)

    def unknown_codec(self) -> bytes:
        made = bytearray(entry(1, (b"a", b"2"), (b"b", b"2")))
        made[22] = 7
        seal(made)
        return bytes(made)

    def wrong_crc(self) -> bytes:
        return entry(1, (b"a", b"2"), (b"b", b"2"))[:-1] + b"x"

    @pytest.mark.parametrize(("made", "reason"), [("damaged", "record"), ("unknown_codec", "codec 7 is unknown"), ("wrong_crc", "CRC")])
    def test_batch_that_cannot_be_read_stays(self, made: str, reason: str) -> None:
        payload: bytes = getattr(self, made)()
        compaction = Compaction(Plan(0, 6, 6), ROOM)
        log = [(0, 1, entry(0, (b"c", None))), (1, 2, payload), (3, 2, entry(3, (b"a", b"3"), (b"b", None))), (5, 1, entry(5, (b"a", b"4")))]
        for place in log:
            if place[0] == 1:
                with pytest.raises(CleaningError, match=f"offset 1 .*{reason}"):
                    compaction.collect(*place)
            else:
                assert compaction.collect(*place)
        assert compaction.clean(0, log[0][2]) == b""
        with pytest.raises(CleaningError, match="offset 1 "):
            compaction.clean(1, payload)
        assert kept(bytes(compaction.clean(3, log[2][2]))) == [(4, None)], "the tombstone may delete a record that cannot be read"

    def test_no_marker_is_reported_for_an_entry_that_stays(self) -> None:
        compaction = Compaction(Plan(0, 3, 3, aborted=[(7, 0, 0)]), ROOM)
        with pytest.raises(CleaningError, match="offset 0 "):
            compaction.clean(0, marker(0, False) + b"rest")
        assert compaction.settled == []


def compact(replica: Replica) -> None:
    """Clean the whole log, without regard for tombstones."""
    end_offset = replica.partition.high_watermark
    compaction = Compaction(Plan(0, end_offset, end_offset), ROOM)
    entries = [stored for stored in replica.group.log.all if stored.kind == EntryKind.DATA]
    for stored in entries:
        compaction.collect(stored.base_offset, stored.record_count, stored.payload())
    for stored in entries:
        payload = compaction.clean(stored.base_offset, stored.payload())
        stored.chunks, stored.size = ((payload,) if payload else ()), len(payload)
    replica.partition.on_compacted(compaction.settled)


class TestReading:
    """Five entries with the offsets 0-2, 3-5, 6-8, 9-11 and 12-14. Only 3, 9 and 10 are left; three entries are empty."""

    @pytest.fixture(params=["memory", "disk"])
    def leader(self, request: pytest.FixtureRequest) -> Replica:
        replica = Replica()
        replica.lead()
        for batches in ([b"abc"], [b"x", b"ab"], [b"abc"], [b"yz", b"a"], [b"abc"]):
            for keys in batches:
                value = None if replica.partition.high_watermark == 12 else b"v"
                replica.append(build_batch([Record(0, T + key, bytes((key,)), value) for key in keys]))
            replica.collect()
            replica.commit()
        compact(replica)
        assert [stored.size > 0 for stored in replica.group.log.all if stored.kind == EntryKind.DATA] == [False, True, False, True, False]
        if request.param == "disk":
            replica.group.log.memory_from = replica.group.log.last_index + 1
        return replica

    @pytest.mark.parametrize(("offset", "found"), [(0, 3), (3, 3), (4, 9), (5, 9), (7, 9), (10, 9)])
    def test_read_in_a_gap_returns_the_next_batch(self, leader: Replica, offset: int, found: int) -> None:
        for max_bytes in (1, 1 << 20):
            result = leader.read(offset, max_bytes)
            assert result.error is ErrorCode.NONE
            assert next(read_batches(b"".join(result.chunks))).offset == found

    def test_gap_up_to_the_end_moves_the_consumer_on(self, leader: Replica) -> None:
        for offset in (11, 12, 14):
            result = leader.read(offset)
            fields = HEADER.unpack_from(b"".join(result.chunks))
            assert (fields[0] + fields[6], fields[12], result.size) == (14, 0, HEADER_BYTES) and result.high_watermark == 15
        assert leader.read(15).size == 0

    def test_cached_entry_that_ends_with_a_gap(self, leader: Replica) -> None:
        cached = next(stored for stored in leader.group.log.all if stored.base_offset == 3)
        leader.read_cache.put(leader.partition.group_id, [cached])
        assert next(read_batches(b"".join(leader.read(4).chunks))).offset == 9

    def test_compacted_entries_leave_the_cache(self, leader: Replica) -> None:
        leader.read_cache.put(leader.partition.group_id, leader.group.log.all[-2:])
        leader.partition.on_compacted(())
        assert leader.read_cache.size_bytes == 0 and leader.read_cache.find(leader.partition.group_id, 10, 1) == []

    def test_lookup_by_time(self, leader: Replica) -> None:
        assert leader.list_offset(T)[1:3] == (T + ord("x"), 3)
        assert leader.list_offset(T + ord("y"))[1:3] == (T + ord("y"), 9)


def test_largest_timestamp_is_searched_when_its_record_is_gone() -> None:
    replica = Replica()
    replica.lead()
    for timestamp in (T + 5, T + 9, T + 1):
        replica.produce(build_batch([Record(0, timestamp, b"k" if timestamp != T + 5 else b"other", b"v")]))
    assert replica.list_offset(-3)[1:3] == (T + 9, 1)
    compact(replica)
    assert replica.list_offset(-3)[1:3] == (T + 5, 0)


def test_lookup_in_log_append_time_returns_a_record_that_exists() -> None:
    replica = Replica()
    replica.partition.configure(TopicConfig(log_append_time=True))
    replica.lead()
    replica.produce(build_batch(records((b"a", b"1"), (b"b", b"2"))))
    replica.wall_ms += 5
    replica.produce(build_batch(records((b"a", b"3"))))
    compact(replica)
    assert replica.list_offset(replica.wall_ms - 5)[1:3] == (replica.wall_ms - 5, 1)
