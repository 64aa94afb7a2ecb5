"""Keys and values as the page shows and edits them. They are always texts, so that the browser rounds no number."""

from __future__ import annotations

from base64 import b64decode, b64encode
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal

from pydantic import BaseModel

from broker.records.reader import Record
from client import exact_json
from gateway.console.visit import Int, Visit
from gateway.node import Refused
from gateway.registry.errors import DataError, RegistryError

if TYPE_CHECKING:
    from gateway.registry.codec import Codec

Part = Literal["key", "value"]
PARTS: tuple[Part, ...] = ("key", "value")


class Typed(BaseModel):
    """What a user has typed. Without `schema_id`, the format "schema" uses the latest version of TOPIC-key or TOPIC-value."""

    format: Literal["null", "text", "base64", "schema"]
    text: str = ""
    schema_id: Int | None = None
    message: str | None = None


def schema_header(part: Part) -> str:
    return f"__{part}_schema_id"


def plain(data: bytes | None, characters_max: int) -> dict[str, Any]:
    """Without a schema: as text, or else as base64."""
    if data is None:
        return _shown("null", "", 0, characters_max)
    try:
        if b"\0" not in data:
            return _shown("text", data.decode(), len(data), characters_max)
    except UnicodeDecodeError:
        pass
    return _shown("base64", b64encode(data[:characters_max]).decode(), len(data), characters_max)


def _shown(kind: str, text: str, size_bytes: int, characters_max: int) -> dict[str, Any]:
    return {"format": kind, "text": text[:characters_max], "size_bytes": size_bytes, "cut": len(text) > characters_max}


def _json(value: Any) -> bytes:
    return exact_json.dumps(value).encode(errors="backslashreplace")


class Display:
    """For one request. The libraries for schemas are imported with the first record that names one."""

    def __init__(self, visit: Visit) -> None:
        self._visit = visit
        self._registry_failure = ""

    @cached_property
    def _codec(self) -> Codec:
        from gateway.registry.app import codec_for

        return codec_for(self._visit.node, self._visit.caller)

    def decode(self, record: Record, part: Part) -> dict[str, Any]:
        """Has "value", "schema_id" and "message"; or "problem"; or nothing if the record names no schema."""
        data = getattr(record, part)
        if not self._visit.terms.registry or data is None or not (data[:1] == b"\0" or schema_header(part) in dict(record.headers)):
            return {}
        if self._registry_failure:
            return {"problem": self._registry_failure}
        try:
            found = self._codec.decode(data, record.headers, part)
        except (DataError, RegistryError) as error:
            if isinstance(error, RegistryError) and error.status >= 500:  # each further attempt would wait for its timeout
                self._registry_failure = str(error)
            return {"problem": str(error)}
        return {"value": found.value, "schema_id": found.schema.id, "message": found.message} if found else {}

    def show(self, record: Record, part: Part, characters_max: int) -> dict[str, Any]:
        data, decoded = getattr(record, part), self.decode(record, part)
        if "value" in decoded:
            return _shown("schema", _json(decoded.pop("value")).decode(), len(data), characters_max) | decoded
        return plain(data, characters_max) | decoded

    def for_filters(self, record: Record) -> Record:
        """The record with JSON in place of what a schema has encoded."""
        for part in PARTS:
            if "value" in (decoded := self.decode(record, part)):
                value = decoded["value"]
                change: dict[str, Any] = {part: value.encode(errors="replace") if isinstance(value, str) else _json(value)}
                record = record._replace(**change)
        self.check_registry()
        return record

    def check_registry(self) -> None:
        """Raises Refused if a failure of the registry has left a record undecoded. For results in which nobody would notice that."""
        if self._registry_failure:
            raise Refused("unavailable", f"the records cannot be decoded: {self._registry_failure}", "try again when the schema registry responds")

    def encode(self, typed: Typed, topic: str, part: Part) -> bytes | None:
        try:
            match typed.format:
                case "null" if typed.text:
                    raise ValueError("null has no content; empty the field, or choose another format")
                case "null":
                    return None
                case "text":
                    return typed.text.encode()
                case "base64":
                    return b64decode("".join(typed.text.split()), validate=True)
            if not self._visit.terms.registry:
                raise ValueError("the schema registry is off")
            return self._codec.encode(
                exact_json.loads(typed.text, allow_nan=True), typed.schema_id or self._codec.id_of(f"{topic}-{part}"), typed.message
            )
        except (ValueError, RecursionError) as error:
            raise ValueError(f"the {part} does not fit its format: {error}") from None
