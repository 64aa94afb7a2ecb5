"""`Record`, and the form in which records travel between the test process and the helper."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from chronik._formats.text_types import TYPES_HEADER
from chronik._jobs.record_ids import ID_HEADER
from chronik.testing.schemas import Schema, packed

__tracebackhide__ = True  # as in `cluster`
Data = bytes | str | None
Headers = Mapping[str, Data] | Iterable[tuple[str, Data]]
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Record(NamedTuple):
    """One committed record: `topic`, `partition`, `offset`, `timestamp` in ms since 1970, `key` and `value` as bytes, and `headers` as pairs.

    The headers `chronik.id` and `chronik.types` are left out. `Topic.read` gives the ids.
    """

    topic: str
    partition: int
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]


def received(topic: str, row: list[Any]) -> Record:
    partition, offset, timestamp, key, value, headers = row
    pairs = tuple((name, _bytes(content)) for name, content in headers if name not in (ID_HEADER, TYPES_HEADER))
    return Record(topic, partition, offset, timestamp, _bytes(key), _bytes(value), pairs)


def data_to_send(items: Iterable[Any], schema: Schema | None, what: str) -> dict[str, Any]:
    """Keys or values, with their schema. `what`: "key" or "value"."""
    argument = "key_schema" if what == "key" else "schema"
    if schema is None:
        return {"schema": None, "items": [_text(item, f"a {what} without {argument}=") for item in items]}
    if not isinstance(schema, Schema):
        raise TypeError(f"{argument} is a {type(schema).__name__}; write Schema.avro(…), Schema.json(…), Schema.protobuf(…) or Schema.registered()")
    return {"schema": asdict(schema), "items": [packed(item) for item in items]}


def headers_to_send(headers: Headers) -> list[tuple[str, str | None]]:
    pairs = []
    for name, content in headers.items() if isinstance(headers, Mapping) else headers:
        if not isinstance(name, str):
            raise TypeError(f"the name of a header is a str, not {name!r}")
        pairs.append((name, _text(content, f"header {name!r}")))
    return pairs


def timestamp_to_send(timestamp: int | datetime | None) -> int | None:
    """Milliseconds since 1970. A datetime without a zone is local time, as everywhere in Python."""
    if timestamp is None:
        return None
    if isinstance(timestamp, datetime):
        timestamp = (timestamp.astimezone(UTC) - _EPOCH) // timedelta(milliseconds=1)
    if not isinstance(timestamp, int) or isinstance(timestamp, bool):
        raise TypeError(f"timestamp is {timestamp!r}; write a datetime, or whole milliseconds since 1970")
    if not 0 <= timestamp < 2**63:
        raise ValueError(f"timestamp is {timestamp} ms, but Kafka's timestamps begin in 1970 and have 63 bits")
    return timestamp


def _text(data: Data, what: str) -> str | None:
    if data is None:
        return None
    try:
        return b64encode(data.encode() if isinstance(data, str) else data).decode()
    except TypeError:
        raise TypeError(f"{what} is bytes, str or None, not {type(data).__name__}") from None


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text)
