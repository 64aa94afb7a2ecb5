"""`Schema`: how `Cluster.produce` encodes keys and values. The helper encodes them, so the test process needs no library for a format."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Schema:
    """A schema in the cluster's registry. Make one with `avro`, `json`, `protobuf` or `registered`.

    `subject`: by default `TOPIC-value` or `TOPIC-key`. `message`: the type of a Protobuf schema, by default its first.
    """

    kind: str | None = None
    text: str | None = None
    subject: str | None = None
    version: int | None = None
    message: str | None = None

    @staticmethod
    def avro(schema: str | Mapping[str, Any] | list[Any], subject: str | None = None) -> Schema:
        """An Avro schema, as its text or parsed. `produce` registers it."""
        return Schema(kind="AVRO", text=_text(schema), subject=subject)

    @staticmethod
    def json(schema: str | Mapping[str, Any], subject: str | None = None) -> Schema:
        """A JSON Schema, as its text or parsed. `produce` registers it."""
        return Schema(kind="JSON", text=_text(schema), subject=subject)

    @staticmethod
    def protobuf(schema: str, subject: str | None = None, message: str | None = None) -> Schema:
        """The text of a .proto file. `produce` registers it."""
        return Schema(kind="PROTOBUF", text=schema, subject=subject, message=message)

    @staticmethod
    def registered(subject: str | None = None, version: int | None = None, message: str | None = None) -> Schema:
        """A schema that the registry already has, by default in its latest version."""
        return Schema(subject=subject, version=version, message=message)


def _text(schema: object) -> str:
    return schema if isinstance(schema, str) else json.dumps(schema)


def packed(value: object) -> Any:
    """A value as JSON for `cli.testing.schemas`. Objects are wrapped, so that no field of a user is taken for a tag. Raises TypeError."""
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, list | tuple):
        return [packed(item) for item in value]
    if isinstance(value, Mapping):
        return {"object": {name: packed(item) for name, item in value.items()}}
    if isinstance(value, bytes | bytearray):
        return {"bytes": b64encode(value).decode()}
    if isinstance(value, Decimal):
        return {"number": str(value)}
    raise TypeError(f"data with a schema consists of JSON types, bytes and Decimal, not {type(value).__name__}; write it as a dict, number or text")
