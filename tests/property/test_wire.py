"""raft.wire: messages survive a round trip, the format is valid protobuf, and malformed bytes are refused."""

from __future__ import annotations

import random
import tracemalloc

import pytest
from crc32c import crc32c
from hypothesis import given, settings
from hypothesis import strategies as st

from chronik._base.errors import InvariantError
from raft import wire
from raft.core.message import Message, MessageType
from raft.transport import chronik_raft_pb2 as pb
from raft.wire import Batch, Call, LeaderNews, NodeIdentity, WireError, decode_batch, encode_batch
from tests.support.examples import examples
from wal.entry import RANGE_BYTES, Entry, EntryKind, GroupId, group_id

number = st.integers(0, 2**63 - 1)
small = st.integers(0, 2**32 - 1)
group = st.binary(min_size=20, max_size=20).map(GroupId)
envelope = st.builds(NodeIdentity, st.binary(min_size=16, max_size=16), small, st.integers(0, 2**64 - 1))


@st.composite
def entries_behind(draw: st.DrawFn, index: int) -> list[Entry]:
    result = []
    for _ in range(draw(st.integers(0, 4))):
        chunks = draw(st.lists(st.binary(max_size=60), max_size=3))
        kind = draw(st.sampled_from(EntryKind))
        index += 1
        if kind is EntryKind.RANGE:  # it has the index of its last entry, and says how many come before that
            before = draw(small)
            index, chunks = index + before, [before.to_bytes(RANGE_BYTES, "little")]
        payload = b"".join(chunks)
        result.append(Entry(draw(number), index, kind, chunks, len(payload), crc32c(payload), draw(number), draw(small)))
    return result


@st.composite
def messages(draw: st.DrawFn) -> Message:
    type_ = draw(st.sampled_from(MessageType))
    index = draw(st.integers(0, 2**62))
    entries = draw(entries_behind(index)) if type_ is MessageType.APPEND else ()
    flags = draw(st.booleans()), draw(st.booleans())
    return Message(type_, draw(number), draw(number), draw(number), index, draw(number), draw(number), entries, flags[0], draw(number), flags[1])


news = st.builds(LeaderNews, group, number, st.integers(0, 2**32 - 2), st.lists(small, max_size=5).map(tuple))
numbers = st.integers(0, 2**64 - 1)
calls = st.builds(Call, numbers, st.sampled_from(("", "txn.verify")), st.binary(max_size=40))


def with_calls(batch: Batch, some: list[Call]) -> Batch:
    batch.calls = some or None
    return batch


without_calls = st.builds(Batch, st.lists(st.tuples(group, messages()), max_size=6), numbers, st.lists(news, max_size=4), st.just(0) | numbers)
batches = st.builds(with_calls, without_calls, st.lists(calls, max_size=3))


def plain_entry(entry: Entry) -> tuple[object, ...]:
    return entry.term, entry.index, int(entry.kind), entry.payload(), entry.size, entry.payload_crc, entry.base_offset, entry.record_count


def plain(batch: Batch) -> object:
    heads = [
        (
            g,
            m.type,
            m.sender,
            m.receiver,
            m.term,
            m.index,
            m.log_term,
            m.commit,
            m.reject,
            m.hint_index,
            m.transfer,
            [plain_entry(e) for e in m.entries],
        )
        for g, m in batch.messages
    ]
    return heads, batch.beat, batch.news, batch.echo, batch.calls


@settings(deadline=None, max_examples=examples(150))
@given(envelope, batches)
def test_round_trip(who: NodeIdentity, batch: Batch) -> None:
    data = b"".join(encode_batch(who, batch, None))
    found, decoded = decode_batch(memoryview(data))
    assert found == who
    assert plain(decoded) == plain(batch)
    assert plain(decode_batch(memoryview(b"before" + data)[6:])[1]) == plain(batch)
    for _, message in decoded.messages:
        assert type(message.type) is MessageType
        for entry in message.entries:
            assert sum(map(len, entry.chunks)) == entry.size
            assert all(isinstance(chunk, memoryview) and chunk.obj is data for chunk in entry.chunks), "payloads are slices of what was received"


@settings(deadline=None, max_examples=examples(100))
@given(envelope, batches)
def test_format_is_valid_protobuf(who: NodeIdentity, batch: Batch) -> None:
    official = pb.RaftBatch.FromString(b"".join(encode_batch(who, batch, None)))
    assert (official.cluster_id, official.sender, official.incarnation, official.beat, official.echo) == (*who, batch.beat, batch.echo)
    assert official.payload == b"".join(entry.payload() for _, message in batch.messages for entry in message.entries)
    found, decoded = decode_batch(memoryview(official.SerializeToString()))
    assert found == who
    assert plain(decoded) == plain(batch)


def official_batch(batch: Batch | None = None) -> pb.RaftBatch:
    return pb.RaftBatch.FromString(b"".join(encode_batch(NodeIdentity(bytes(16), 1, 1), batch or Batch(), None)))


@settings(deadline=None, max_examples=examples(60))
@given(batches, st.binary(max_size=40), st.integers(16, 5000))
def test_unknown_fields_and_another_order_are_accepted(batch: Batch, content: bytes, number_of_field: int) -> None:
    data = b"".join(encode_batch(NodeIdentity(bytes(16), 1, 1), batch, None))
    unknown = wire._varint(number_of_field << 3 | 2) + wire._varint(len(content)) + content + wire._varint(number_of_field << 3) + b"\xff\x01"
    for mixed in (data + unknown, unknown + data):
        assert plain(decode_batch(memoryview(mixed))[1]) == plain(batch)


@settings(deadline=None, max_examples=examples(300))
@given(st.binary(max_size=400))
def test_arbitrary_bytes_decode_or_raise_wire_error(data: bytes) -> None:
    try:
        decode_batch(memoryview(data))
    except WireError:
        pass


@settings(deadline=None, max_examples=examples(200))
@given(batches, st.integers(0, 2**32), st.data())
def test_damaged_message_is_refused_or_unchanged(batch: Batch, seed: int, data: st.DataObject) -> None:
    """One flipped bit, or a cut, changes no message silently: each byte is under a checksum, or says where the others are."""
    who = NodeIdentity(b"0123456789abcdef", 5, 9)
    whole = bytearray(b"".join(encode_batch(who, batch, None)))
    source = random.Random(seed)
    if data.draw(st.booleans()):
        del whole[source.randrange(len(whole)) :]
    else:
        whole[source.randrange(len(whole))] ^= 1 << source.randrange(8)
    try:
        found, decoded = decode_batch(memoryview(bytes(whole)))
    except WireError:
        return
    assert (found, plain(decoded)) == (who, plain(batch))


@settings(deadline=None, max_examples=examples(200))
@given(st.binary(max_size=400), st.binary(max_size=200), st.binary(max_size=200), st.binary(max_size=200))
def test_arbitrary_tables_with_a_valid_checksum(messages_table: bytes, entries: bytes, news_table: bytes, payload: bytes) -> None:
    """What a hostile peer can do: the checksum of the headers is no secret."""
    official = pb.RaftBatch(cluster_id=bytes(16), messages=messages_table, entries=entries, news=news_table, payload=payload)
    official.headers_crc = crc32c(news_table, crc32c(entries, crc32c(messages_table, crc32c(wire._CHECKED.pack(bytes(16), 0, 0, 0)))))
    try:
        decode_batch(memoryview(official.SerializeToString()))
    except WireError:
        pass


def with_tables(messages_table: bytes, entries: bytes = b"", news_table: bytes = b"", payload: bytes = b"", calls: bytes = b"") -> memoryview:
    official = pb.RaftBatch(cluster_id=bytes(16), messages=messages_table, entries=entries, news=news_table, payload=payload, calls=calls)
    official.headers_crc = crc32c(wire._CHECKED.pack(bytes(16), 0, 0, 0) + messages_table + entries + news_table + calls)
    return memoryview(official.SerializeToString())


def head(type_: int = 1, flags: int = 0, count: int = 0, index: int = 0) -> bytes:
    return wire._MESSAGE.pack(bytes(20), type_, flags, count, 1, 2, 3, index, 0, 0, 0)


def row(kind: int = 1, size: int = 0, crc: int = 0, index: int = 1, offset: int = 0) -> bytes:
    return wire._ENTRY.pack(kind, 0, size, crc, 1, index, offset)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (with_tables(head(type_=0)), "invalid message"),
        (with_tables(head(type_=12)), "invalid message"),
        (with_tables(head(flags=4)), "invalid message"),
        (with_tables(head(index=-1)), "invalid message"),
        (with_tables(head()[:-1]), "incomplete row"),
        (with_tables(head(count=1)), "claims 1 entries, 0 are left"),
        (with_tables(head(count=2**32 - 1), row()), "claims 4294967295 entries"),
        (with_tables(head(type_=2, count=1), row()), "claims"),
        (with_tables(head(), row()), "belong to any message"),
        (with_tables(head(), payload=b"x"), "belong to any message"),
        (with_tables(head(count=1), row(kind=max(EntryKind) + 1)), "invalid entry"),
        (with_tables(head(count=1), row(kind=EntryKind.RANGE)), "a range of entries has 0 bytes"),
        (with_tables(head(count=1), row(index=2)), "expected 1"),
        (with_tables(head(count=1), row(offset=-1)), "invalid entry"),
        (with_tables(head(count=1), row(size=2**32 - 1), payload=b"x"), "invalid entry"),
        (with_tables(head(count=1), row(size=1, crc=5), payload=b"x"), "checksum"),
        (with_tables(b"", news_table=bytes(35)), "incomplete leader"),
        (with_tables(b"", news_table=wire._NEWS.pack(bytes(20), 1, 1, 65535)), "65535 in-sync"),
        (with_tables(b"", calls=bytes(15)), "incomplete call"),
        (with_tables(b"", calls=wire._CALL.pack(1, 3, 2**32 - 1) + b"ask"), "a call claims 4294967298 bytes, 3 are left"),
        (with_tables(b"", calls=bytes(16 * 65_537)), "more than 65536 calls"),
        (memoryview(b""), "cluster id"),
        (memoryview(b"\x0a\xff\xff\xff\xff\x0f"), "claims"),
        (memoryview(b"\x0a" + b"\xff" * 12), "longer than 10"),
        (memoryview(b"\x0b"), "wire type"),
        (memoryview(b"\x00\x00"), "without a number"),
        (memoryview(b"\x11" + bytes(8)), "wrong type"),
    ],
)
def test_error_texts(data: memoryview, text: str) -> None:
    with pytest.raises(WireError, match=text):
        decode_batch(data)


def test_calls_have_the_documented_bytes() -> None:
    rows = bytes.fromhex("0700000000000000 03 000000 02000000") + b"ask" + b"hi"
    assert official_batch(with_calls(Batch(), [Call(7, "ask", b"hi")])).calls == rows
    assert decode_batch(with_tables(b"", calls=rows))[1].calls == [Call(7, "ask", b"hi")]


def test_the_number_of_the_last_flush_has_a_checksum_of_its_own() -> None:
    heartbeat = Batch(beat=7)
    heartbeat.flushed_number = 5
    official, number = official_batch(heartbeat), bytes.fromhex("0500000000000000")
    assert official.flushed == number + crc32c(number).to_bytes(4, "little")
    assert official.headers_crc == official_batch(Batch(beat=7)).headers_crc, "earlier releases skip the field"
    assert decode_batch(memoryview(official.SerializeToString()))[1].flushed_number == 5
    official.flushed = b"\x06" + official.flushed[1:]
    with pytest.raises(WireError, match="checksum"):
        decode_batch(memoryview(official.SerializeToString()))


def test_checksum_covers_cluster_and_sender() -> None:
    official = official_batch(Batch(beat=7))
    official.beat = 8
    with pytest.raises(WireError, match="checksum"):
        decode_batch(memoryview(official.SerializeToString()))


@pytest.mark.slow
def test_memory_is_in_proportion_to_the_message() -> None:
    """Empty entries are the worst that can be sent: 40 bytes each. And a claimed size alone allocates nothing."""
    rows = b"".join(row(kind=0, index=i + 1) for i in range(50_000))
    worst = with_tables(head(count=50_000), rows)
    claim = memoryview(b"\x7a\xff\xff\xff\xff\x7f")
    tracemalloc.start()
    try:
        _, batch = decode_batch(worst)
        assert len(batch.messages[0][1].entries) == 50_000
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.reset_peak()
        del batch
        with pytest.raises(WireError):
            decode_batch(claim)
    finally:
        tracemalloc.stop()
    assert peak < 10 * len(worst)


def test_number_of_rows_is_limited_on_both_sides(monkeypatch: pytest.MonkeyPatch) -> None:
    beat = Message(MessageType.HEARTBEAT, 1, 2, 3)
    batch = Batch([(group_id(bytes(16), i), beat) for i in range(9)])
    data = b"".join(encode_batch(NodeIdentity(bytes(16), 1, 1), batch, None))
    monkeypatch.setattr(wire, "MAX_MESSAGES", 8)
    with pytest.raises(WireError, match="more than 8 rows"):
        decode_batch(memoryview(data))
    with pytest.raises(InvariantError):
        encode_batch(NodeIdentity(bytes(16), 1, 1), batch, None)


def test_entry_with_a_wrong_size_is_not_sent() -> None:
    entry = Entry(1, 1, EntryKind.DATA, (b"abc",), 4, crc32c(b"abc"))
    with pytest.raises(InvariantError):
        encode_batch(NodeIdentity(bytes(16), 1, 1), Batch([(group_id(bytes(16), 0), Message(MessageType.APPEND, 1, 2, 1, entries=[entry]))]), None)


def test_encoding_does_not_copy_payloads() -> None:
    payload = bytearray(b"payload")
    entry = Entry(1, 1, EntryKind.DATA, (payload,), 7, crc32c(payload))
    out: list[bytes | bytearray | memoryview] = [b"before"]
    message = Message(MessageType.APPEND, 1, 2, 1, entries=[entry])
    assert encode_batch(NodeIdentity(bytes(16), 1, 1), Batch([(group_id(bytes(16), 0), message)]), out) is out
    assert out[0] == b"before"
    assert out[-1] is payload


def test_encoding_of_version_1() -> None:
    """Golden: a node of another version must read these. A change here is a change of the format."""
    entry = Entry(3, 11, EntryKind.DATA, (b"ab", b"c"), 3, crc32c(b"abc"), 100, 2)
    append = Message(MessageType.APPEND, 1, 2, 3, 10, 2, 9, [entry])
    batch = Batch([(group_id(b"T" * 16, 5), append)], 7, [LeaderNews(group_id(b"N" * 16, 1), 4, 2, (1, 2))])
    data = b"".join(encode_batch(NodeIdentity(b"C" * 16, 1, 6), batch, None))
    assert data.hex() == GOLDEN


GOLDEN = (
    "0a104343434343434343434343434343434315010000001906000000000000002107000000000000002dac98cc6f325454545454545454545454545454545454"
    "0000000501000000010000000100000000000000020000000000000003000000000000000a000000000000000200000000000000090000000000000000000000"
    "000000003a28010000000200000003000000b73f4b3603000000000000000b000000000000006400000000000000422c4e4e4e4e4e4e4e4e4e4e4e4e4e4e4e4e"
    "000000010400000000000000020000000200000001000000020000007a03616263"
)
