"""Keys and values as the page shows and edits them. They are always texts, so that the browser rounds no number."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from functools import cached_property, lru_cache, partial
from typing import TYPE_CHECKING, Any, Literal

from pydantic import BaseModel

from chronik._formats import exact_json
from chronik._formats.escapes import has_word
from chronik._formats.json_records import from_json
from chronik._kafka.records.reader import Record
from gateway.console.sieve import Sieve
from gateway.console.views import View, text_of
from gateway.console.visit import Int, Visit
from gateway.live.filters import Clue, Contents, Part
from gateway.node import Refused
from gateway.registry.errors import DataError, RegistryError

if TYPE_CHECKING:
    from gateway.registry.codec import Codec

PARTS: tuple[Part, ...] = ("key", "value")


class Typed(BaseModel):
    """What a user has typed. Without `schema_id`, the format "schema" uses the latest version of TOPIC-key or TOPIC-value."""

    format: Literal["null", "text", "base64", "schema"]
    text: str = ""
    schema_id: Int | None = None
    message: str | None = None


def schema_header(part: Part) -> str:
    return f"__{part}_schema_id"


def _has_schema_header(record: Record, part: Part) -> bool:
    return bool(record.headers) and schema_header(part) in dict(record.headers)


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


class Display(Contents):
    """For one request. The libraries for schemas are imported with the first record that names one."""

    def __init__(self, visit: Visit, key_view: View = "auto", value_view: View = "auto") -> None:
        self._views = {"key": key_view, "value": value_view}
        self._is_literal = lru_cache(self._stores_literally)
        self._visit = visit
        self._registry_failure = ""

    @cached_property
    def _codec(self) -> Codec:
        from gateway.registry.app import codec_for

        return codec_for(self._visit.node, self._visit.caller)

    def decode(self, record: Record, part: Part) -> dict[str, Any]:
        """Has "value", "schema_id" and "message"; or "problem"; or nothing if the record names no schema."""
        data = getattr(record, part)
        if not self._visit.terms.registry or data is None or not (data[:1] == b"\0" or _has_schema_header(record, part)):
            return {}
        if self._registry_failure:
            return {"problem": self._registry_failure}
        try:
            found = self._codec.decode(data, record.headers, part)
        except (DataError, RegistryError) as error:
            self._note_failure(error)
            return {"problem": str(error)}
        return {"value": found.value, "schema_id": found.schema.id, "message": found.message} if found else {}

    def decoded_fields(self, record: Record) -> dict[str, Any]:
        """For programs: "key_decoded" and "value_decoded", if these name a schema. Raises Refused."""
        decoded = {f"{part}_decoded": found["value"] for part in PARTS if "value" in (found := self.decode(record, part))}
        self.check_registry()
        return decoded

    def show(self, record: Record, part: Part, characters_max: int) -> dict[str, Any]:
        data, view = getattr(record, part), self._views[part]
        if view != "auto" and data is not None:
            try:
                return _shown(view, text_of(data[:characters_max] if view == "hex" else data, view), len(data), characters_max)
            except ValueError as error:
                return plain(data, characters_max) | {"problem": str(error)}
        decoded = self.decode(record, part)
        if "value" in decoded:
            return _shown("schema", _json(decoded.pop("value")).decode(), len(data), characters_max) | decoded
        return plain(data, characters_max) | decoded

    def content(self, record: Record, part: Part) -> bytes | None:
        """The chosen view, or JSON in place of what a schema has encoded."""
        data, view = record.key if part == "key" else record.value, self._views[part]
        if view != "auto" and data is not None:
            try:
                return text_of(data, view).encode()
            except ValueError:
                return data
        if "value" in (decoded := self.decode(record, part)):
            value = decoded["value"]
            return value.encode(errors="replace") if isinstance(value, str) else _json(value)
        self.check_registry()
        return data

    def contains(self, record: Record, part: Part, word: str) -> bool:
        """Rules out most records by their bytes, because decoding is slow."""
        data = record.key if part == "key" else record.value
        if data and self._views[part] == "auto" and not _has_schema_header(record, part):
            if data[0]:
                return has_word(data, word)
            if not has_word(data, word) and self._is_literal(data[:5], word):
                return False
        return super().contains(record, part, word)

    def sieve(self, clues: Iterable[Clue]) -> Sieve | None:
        """For the clue that probably rules out most. A view shows another text than the bytes."""
        usable = [one for one in clues if all(self._views[part] == "auto" for part in one.parts)]
        if not usable:
            return None
        clue = max(usable, key=lambda one: ("value" not in one.parts, len(one.text)))
        return Sieve(clue, lru_cache(partial(self._stores_literally, word=clue.text)))

    def _stores_literally(self, prefix: bytes, word: str) -> bool:
        if self._registry_failure:
            return False
        try:
            return not self._visit.terms.registry or self._codec.stores_literally(int.from_bytes(prefix), word)
        except DataError:  # no such schema, so the data is shown as it is
            return True
        except RegistryError as error:
            self._note_failure(error)
            return False

    def _note_failure(self, error: Exception) -> None:
        if isinstance(error, RegistryError) and error.status >= 500:  # each further attempt would wait for its timeout
            self._registry_failure = str(error)

    def check_registry(self) -> None:
        """Raises Refused if a failure of the registry has left a record undecoded. For results in which nobody would notice that."""
        if self._registry_failure:
            raise Refused("unavailable", f"the records cannot be decoded: {self._registry_failure}", "try again when the schema registry responds")

    def typed_record(self, topic: str, key: Typed, value: Typed, headers_json: str) -> Record:
        """Data that a schema encodes names that schema itself, so an older header for it is dropped. Raises ValueError."""
        try:
            headers = from_json({"headers": exact_json.loads(headers_json.strip() or "[]")}, 0).headers
        except ValueError, RecursionError:
            raise ValueError('the headers are invalid; write them as in {"source": "console"}') from None
        outdated = {schema_header(part) for part, typed in zip(PARTS, (key, value), strict=True) if typed.format == "schema"}
        kept = tuple(one for one in headers if one[0] not in outdated)
        return Record(0, 0, self.encode(key, topic, "key"), self.encode(value, topic, "value"), kept)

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
