"""Encodes the records of `__transaction_state` in Kafka's format: TransactionLogKey version 0, TransactionLogValue versions 0 (read) and 1 (written).

Key: version i16, transactional id (i16 length). Value 1: version i16, producer id i64, epoch i16, timeout i32, state i8, compact array of (topic,
compact array of i32 partitions), last update i64, start i64, tags: 0 previous producer id i64, 1 next producer id i64, 2 the client's transaction
version i16, 3 next epoch i16 (ignored). Kafka skips the extensions: 1000 the previous epoch i16, 1001 the settled outage i64, 1002 flags i8 (1: can
recover, 2: inherited). Version 0 has plain strings and arrays, and no tags. A null value deletes the id.
"""

from __future__ import annotations

from struct import Struct, error

from broker.coordinator.runtime.reader import Reader
from broker.coordinator.transactions.state import NO_EPOCH, NO_PRODUCER_ID, TopicPartition, Transaction, TransactionState
from chronik._base.errors import DamageError
from chronik._kafka.protocol.primitives import write_uvarint

KEY_VERSION = 0
VALUE_VERSION = 1
_TAG_PREVIOUS, _TAG_NEXT, _TAG_VERSION, _TAG_LAST_EPOCH = 0, 1, 2, 1000
_TAG_SETTLED, _TAG_FLAGS = 1001, 1002
_CAN_RECOVER, _IS_INHERITED = 1, 2
_I8 = Struct(">b")
_I16 = Struct(">h")
_I32 = Struct(">i")
_I64 = Struct(">q")
_HEAD = Struct(">hqhib")
_TIMES = Struct(">qq")


def encode_key(transactional_id: str) -> bytes:
    name = transactional_id.encode()
    return _I16.pack(KEY_VERSION) + _I16.pack(len(name)) + name


def decode_key(data: bytes) -> str | None:
    """Return the transactional id, None for keys of other kinds. Raises DamageError."""
    try:
        version, length = _I16.unpack_from(data)[0], _I16.unpack_from(data, 2)[0]
    except error as cause:
        raise DamageError(f"a key of __transaction_state has only {len(data)} bytes") from cause
    if version != KEY_VERSION:
        return None
    if len(data) != 4 + length:
        raise DamageError(f"a key of __transaction_state has {len(data)} bytes instead of {4 + length}")
    return data[4:].decode()


def encode_value(transaction: Transaction) -> bytes:
    """Partitions are sorted, so that equal transactions have equal bytes."""
    t = transaction
    out = bytearray(_HEAD.pack(VALUE_VERSION, t.producer_id, t.epoch, t.timeout_ms, t.state))
    by_topic: dict[str, list[int]] = {}
    for topic, partition in sorted(t.partitions):
        by_topic.setdefault(topic, []).append(partition)
    write_uvarint(out, len(by_topic) + 1)
    for topic, partitions in by_topic.items():
        name = topic.encode()
        write_uvarint(out, len(name) + 1)
        out += name
        write_uvarint(out, len(partitions) + 1)
        for partition in partitions:
            out += _I32.pack(partition)
        out.append(0)
    out += _TIMES.pack(t.updated_ms, t.started_ms)
    tags: list[tuple[int, bytes]] = []
    if t.previous_producer_id != NO_PRODUCER_ID:
        tags.append((_TAG_PREVIOUS, _I64.pack(t.previous_producer_id)))
    if t.next_producer_id != NO_PRODUCER_ID:
        tags.append((_TAG_NEXT, _I64.pack(t.next_producer_id)))
    if t.client_version:
        tags.append((_TAG_VERSION, _I16.pack(t.client_version)))
    if t.last_epoch != NO_EPOCH:
        tags.append((_TAG_LAST_EPOCH, _I16.pack(t.last_epoch)))
    if t.settled:
        tags.append((_TAG_SETTLED, _I64.pack(t.settled)))
    flags = _CAN_RECOVER * t.can_recover | _IS_INHERITED * t.is_inherited
    if flags:
        tags.append((_TAG_FLAGS, _I8.pack(flags)))
    write_uvarint(out, len(tags))
    for tag, content in tags:
        write_uvarint(out, tag)
        write_uvarint(out, len(content))
        out += content
    return bytes(out)


def decode_value(transactional_id: str, data: bytes) -> Transaction:
    """Raises DamageError if the value cannot be decoded: replicas that skip it would differ."""
    try:
        version, producer_id, epoch, timeout_ms, state = _HEAD.unpack_from(data)
        if version not in (0, 1):
            raise DamageError(f"a value of __transaction_state has version {version}; this program supports 0 and 1, start a newer one")
        reader = Reader(data, _HEAD.size, flexible=version == 1)
        partitions = _partitions(reader)
        updated_ms, started_ms = reader.int64(), reader.int64()
        tags = reader.tags() if version == 1 else {}
        flags = _number(tags, _TAG_FLAGS, _I8, 0)
        return Transaction(
            transactional_id,
            producer_id,
            epoch,
            TransactionState(state),
            timeout_ms,
            partitions,
            _number(tags, _TAG_LAST_EPOCH, _I16, NO_EPOCH),
            _number(tags, _TAG_PREVIOUS, _I64, NO_PRODUCER_ID),
            _number(tags, _TAG_NEXT, _I64, NO_PRODUCER_ID),
            _number(tags, _TAG_VERSION, _I16, 0),
            started_ms,
            updated_ms,
            _number(tags, _TAG_SETTLED, _I64, 0),
            bool(flags & _CAN_RECOVER),
            bool(flags & _IS_INHERITED),
        )
    except (error, ValueError) as cause:
        raise DamageError(f"the value of transactional id {transactional_id!r} in __transaction_state cannot be decoded: {cause}") from cause


def _partitions(reader: Reader) -> frozenset[TopicPartition]:
    found: list[TopicPartition] = []
    for _ in range(reader.count(nullable=True)):
        topic = reader.text()
        found.extend((topic, reader.int32()) for _ in range(reader.count(nullable=True)))
        if reader.flexible:
            reader.tags()
    return frozenset(found)


def _number(tags: dict[int, bytes], tag: int, form: Struct, default: int) -> int:
    content = tags.get(tag)
    return default if content is None else int(form.unpack(content)[0])
