"""Finds the schema id of a key or value as Confluent's deserializers do: in a header if there is one, otherwise at the beginning of the data."""

from __future__ import annotations

from uuid import UUID

from chronik._kafka.records.record_scan import unsigned
from gateway.registry.errors import DataError
from gateway.registry.schema import PROTOBUF

_ID_BYTES = {b"\0": 5, b"\1": 17}


def id_of(header: bytes | None, data: bytes) -> bytes:
    """A zero and the id, or in a header also a one and the guid. Empty if there is none."""
    if header is None:
        return data[:5] if len(data) >= 5 and not data[0] else b""
    size = _ID_BYTES.get(header[:1], 0)
    return header[:size] if len(header) >= size else b""


def name_of(schema_id: bytes) -> int | str:
    """The id or guid, as the registry spells it."""
    return str(UUID(bytes=schema_id[1:])) if schema_id[0] else int.from_bytes(schema_id)


def after_id(schema_id: bytes, schema_type: str, header: bytes | None, data: bytes) -> bytes:
    """What `Parsed` reads. Raises DataError unless a header has just the id and, for Protobuf, the position of the message."""
    if header is None:
        return data[len(schema_id) :]
    rest = header[len(schema_id) :]
    if schema_type != PROTOBUF and rest:
        raise DataError("its schema header has further bytes after the id")
    if schema_type == PROTOBUF and not _is_position(rest):
        raise DataError("its schema header must end with the position of the Protobuf message")
    return rest + data


def _is_position(data: bytes) -> bool:
    """A count, and so many numbers."""
    try:
        count, at = unsigned(data, 0)
    except (IndexError, ValueError):
        return False
    return data[-1] < 0x80 and count == 2 * sum(byte < 0x80 for byte in data[at:])
