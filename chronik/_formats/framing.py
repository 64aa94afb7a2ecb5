"""The bytes with which Confluent's serializers name the schema of a value: its first five, or a header."""

from __future__ import annotations

from uuid import UUID

from chronik._kafka.records.reader import Record

ID_BYTES = 5
GUID_BYTES = 17
ID_BYTES_BY_MAGIC = {b"\0": ID_BYTES, b"\1": GUID_BYTES}
VALUE_HEADER = "__value_schema_id"


def split_value(record: Record) -> tuple[bytes, bytes]:
    """The schema's id with its magic byte, or nothing, and the data."""
    data = record.value or b""
    for name, header in record.headers:
        if name == VALUE_HEADER and header:
            size = ID_BYTES_BY_MAGIC.get(header[:1], 0)
            if 0 < size <= len(header):
                return header[:size], header[size:] + data
    has_id = len(data) >= ID_BYTES and data[0] == 0
    return (data[:ID_BYTES], data[ID_BYTES:]) if has_id else (b"", data)


def schema_name(schema_id: bytes) -> str | int:
    """The guid or number by which a registry knows it."""
    return str(UUID(bytes=schema_id[1:])) if schema_id[0] else int.from_bytes(schema_id)
