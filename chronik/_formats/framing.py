"""The bytes with which Confluent's serializers name the schema of a key or value: its first five, or a header.

For Protobuf, the position of the message in its schema follows the id.
"""

from __future__ import annotations

from uuid import UUID

from chronik._kafka.records.builder import varint
from chronik._kafka.records.reader import Record
from chronik._kafka.records.record_scan import unsigned

ID_BYTES = 5
FIRST_MESSAGE = b"\0"
HEADERS = {"key": "__key_schema_id", "value": "__value_schema_id"}
_ID_BYTES_BY_MAGIC = {b"\0": ID_BYTES, b"\1": 17}
_DEPTH_MAX = 100


def prefix_of(number: int) -> bytes:
    """The bytes before data of the schema with this id."""
    return b"\0" + number.to_bytes(4)


def id_of(header: bytes | None, data: bytes) -> bytes:
    """A zero and the id, or in a header also a one and the guid. Empty if there is none."""
    if header is None:
        return data[:ID_BYTES] if len(data) >= ID_BYTES and not data[0] else b""
    size = _ID_BYTES_BY_MAGIC.get(header[:1], 0)
    return header[:size] if len(header) >= size else b""


def split(header: bytes | None, data: bytes) -> tuple[bytes, bytes]:
    """The id, or nothing, and what follows it. A header without an id is ignored."""
    schema_id = id_of(header, data)
    if header is None:
        return schema_id, data[len(schema_id) :]
    return (schema_id, header[len(schema_id) :] + data) if schema_id else split(None, data)


def split_value(record: Record) -> tuple[bytes, bytes]:
    """A record without a value has no schema. Of several headers, the last one counts."""
    data = record.value
    if data is None:
        return b"", b""
    if record.headers:
        return split(dict(record.headers).get(HEADERS["value"]), data)
    schema_id = id_of(None, data)
    return (schema_id, data[ID_BYTES:]) if schema_id else (b"", data)


def schema_name(schema_id: bytes) -> str | int:
    """The guid or number by which a registry knows it."""
    return str(UUID(bytes=schema_id[1:])) if schema_id[0] else int.from_bytes(schema_id)


def read_position(data: bytes) -> tuple[tuple[int, ...], int]:
    """The indexes at the beginning of `data` that select a Protobuf message, and their size in bytes. Raises ValueError."""
    if data[:1] == FIRST_MESSAGE:
        return (0,), 1
    indexes = []
    try:
        count, at = unsigned(data, 0)
        for _ in range(min(count >> 1, _DEPTH_MAX)):
            index, at = unsigned(data, at)
            indexes.append(index >> 1)
    except IndexError, ValueError:
        raise ValueError("the position of its message is missing after the schema id") from None
    return tuple(indexes) or (0,), at


def encode_position(position: tuple[int, ...]) -> bytes:
    return FIRST_MESSAGE if position == (0,) else b"".join(map(varint, (len(position), *position)))
