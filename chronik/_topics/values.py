"""The type of one topic's values, and what a schema registry has to do with them."""

from __future__ import annotations

import json
import logging
import sys
from functools import cached_property
from typing import Any
from weakref import WeakKeyDictionary

from chronik._formats.framing import split_value
from chronik._formats.text_types import TYPES_HEADER
from chronik._kafka.records.reader import Record
from chronik._topics.codecs import VALUE_ERRORS, Codec, JsonCodec, Verbatim, json_codec, name_of
from chronik._topics.declared import Declared
from chronik._topics.differences import LostType
from chronik._topics.errors import InvalidValueError, TopicError
from chronik._topics.meanings import types_header
from chronik._topics.schemas import Schemas

log = logging.getLogger("chronik")

_UNKNOWN_TO_MSGSPEC = ("Invalid value ", "Invalid enum value ")
_UNKNOWN_TO_PYDANTIC = frozenset({"literal_error", "union_tag_invalid", "enum"})


class UnknownKindError(ValueError):
    """The cause of an InvalidValueError whose record has a tag, literal or member of an enum that the type lacks."""


def _is_unknown_kind(error: Exception) -> bool:
    pydantic = sys.modules.get("pydantic")
    if pydantic is not None and isinstance(error, pydantic.ValidationError):
        return any(one["type"] in _UNKNOWN_TO_PYDANTIC for one in error.errors())
    return str(error).startswith(_UNKNOWN_TO_MSGSPEC)


class Values:
    """Encodes and decodes the values of one topic. Their type is examined at its first use, when the names in its annotations exist."""

    def __init__(self, topic: str, kind: Any, has_schema: bool) -> None:
        self._topic = topic
        self._kind = kind
        self._is_verbatim = kind is bytes or kind is str
        self._has_schema = has_schema
        self._prefixes: WeakKeyDictionary[Schemas, bytes] = WeakKeyDictionary()
        self._warned: set[tuple[str, str]] = set()
        """It has each field and change that a warning has named."""
        if has_schema and self._is_verbatim:
            raise TypeError(f"topic {topic} has schema=True, but {name_of(kind)} has no schema; use a dataclass or a pydantic model")

    @cached_property
    def _codec(self) -> Codec:
        """Raises TypeError if the type cannot be stored."""
        return Verbatim(self._kind) if self._is_verbatim else self._json

    @cached_property
    def _json(self) -> JsonCodec:
        return json_codec(self._kind, self._warn_once)

    def _warn_once(self, lost: LostType) -> None:
        if (lost.field, lost.change) not in self._warned:
            self._warned.add((lost.field, lost.change))
            log.warning("In a value for topic %s, %s %s. Declare its type, or convert it before you send it", self._topic, lost.path, lost.change)

    @cached_property
    def _declared(self) -> Declared:
        return Declared([self._kind])

    @cached_property
    def type_headers(self) -> tuple[tuple[str, bytes], ...]:
        """What each record says about its fields. Most types need no header."""
        content = b"" if self._is_verbatim else types_header(self._kind)
        return ((TYPES_HEADER, content),) if content else ()

    def check_type(self) -> None:
        """Raise TopicError if the type cannot be stored."""
        try:
            _ = self._codec
        except TypeError as error:
            raise TopicError(f"topic {self._topic}: {error}") from None

    def needs_registration(self, schemas: Schemas) -> bool:
        return self._has_schema and schemas not in self._prefixes

    def register(self, schemas: Schemas) -> None:
        """Blocks. Raises ClientError."""
        if self.needs_registration(schemas):
            self._prefixes[schemas] = schemas.register(self._topic, self._json.schema())

    @cached_property
    def schema_text(self) -> str | None:
        """For the outbox, whose relay registers it."""
        return json.dumps(self._json.schema(), separators=(",", ":")) if self._has_schema else None

    def encode(self, value: Any, schemas: Schemas | None) -> bytes | None:
        """Call `register` first. Without `schemas`, the schema's id is left out. Raises InvalidValueError."""
        codec = self._codec
        try:
            data = codec.encode(value)
        except VALUE_ERRORS as error:
            raise InvalidValueError(f"the value for topic {self._topic} is not a valid {name_of(self._kind)}: {error}") from None
        return self._prefixes[schemas] + data if self._has_schema and schemas is not None and data is not None else data

    def needs_registry(self, record: Record, schemas: Schemas) -> bool:
        """Whether `decode` would block."""
        if self._is_verbatim:
            return False
        schema_id, data = split_value(record)
        return bool(schema_id) and schemas.needs_registry(schema_id, data)

    def decode(self, record: Record, partition: int, schemas: Schemas) -> Any:
        """Raises InvalidValueError, and ClientError if the registry fails or the library of a format is missing."""
        codec = self._codec
        try:
            schema_id, data = (b"", b"") if self._is_verbatim else split_value(record)
            if not schema_id:
                return codec.decode(record.value)
            decode = schemas.decoder(schema_id, data, self._declared)
            return codec.decode(data) if decode is None else self._json.convert(decode(data))
        except VALUE_ERRORS as error:
            place = f"the record at offset {record.offset} of {self._topic}-{partition}"
            cause = UnknownKindError("a newer version of the type may know this kind of value") if _is_unknown_kind(error) else None
            raise InvalidValueError(f"{place} is not a valid {name_of(self._kind)}: {error}") from cause
