"""Records as JSON."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from chronik._formats import exact_json
from chronik._kafka.records.reader import Record
from chronik._values.text import quoted

TIME_MS_MAX = (1 << 63) - 1
VALUE_FIELDS = frozenset({"value", "value_base64"})
KNOWN_FIELDS = VALUE_FIELDS | {"topic", "partition", "partition_count", "offset", "timestamp", "key", "key_base64", "headers"}


def from_json(row: Any, now_ms: int, needs_value: bool = False) -> Record:
    """The record of a row as `to_json` makes it. Raises ValueError.

    A record without a value deletes its key. So a row with unknown fields must name its value, and with `needs_value` every row.
    """
    try:
        if not isinstance(row, dict):
            raise ValueError("it is not an object")
        if not row.keys() & VALUE_FIELDS and (needs_value or row.keys() - KNOWN_FIELDS):
            raise ValueError('it has no "value" (to delete a key, write "value": null)')
        time_ms = now_ms if row.get("timestamp") is None else _time_ms(row["timestamp"])
        return Record(0, time_ms, _bytes(row, "key"), _bytes(row, "value"), _headers(row.get("headers") or []))
    except (ValueError, TypeError) as error:
        raise ValueError(f'as in {{"key": "a", "value": "b"}}: {error}') from None


def _time_ms(value: Any) -> int:
    with suppress(ValueError, TypeError, ArithmeticError):
        if not isinstance(value, bool) and -1 <= (int(value) if isinstance(value, str) else value) <= TIME_MS_MAX:
            return int(value)
    raise ValueError(f"{quoted(str(value))} is not a time in milliseconds since 1970")


def _headers(given: Any) -> tuple[tuple[str, bytes | None], ...]:
    """From an object, or from a list of objects with "name" or "key"."""
    rows = [{"name": name, "value": value} for name, value in given.items()] if isinstance(given, dict) else given
    found = []
    for row in rows if isinstance(rows, list) else [rows]:
        name = _bytes(row, "name" if "name" in row else "key") if isinstance(row, dict) else None
        if name is None or (len(row) > 1 and not row.keys() & VALUE_FIELDS):
            raise ValueError('a header needs "name" and "value"')
        found.append((name.decode(), _bytes(row, "value")))
    return tuple(found)


def _bytes(row: Mapping[str, Any], name: str) -> bytes | None:
    encoded = row.get(f"{name}_base64")
    if encoded is not None:
        return b64decode(encoded, validate=True)
    value = row.get(name)
    if value is None or isinstance(value, str):
        return None if value is None else value.encode()
    return exact_json.encode(value)


def _named(name: str, data: bytes | None) -> dict[str, str | None]:
    """The field of a value in JSON: text, or base64 if it is not UTF-8."""
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data or b"").decode()}


def to_json(partition: int, record: Record) -> dict[str, Any]:
    """A record as JSON types. `from_json` reads it back."""
    headers = [{"name": name, **_named("value", value)} for name, value in record.headers]
    place = {"partition": partition, "offset": record.offset, "timestamp": record.timestamp}
    return {**place, **_named("key", record.key), **_named("value", record.value), "headers": headers}
