"""Turns the values of a type into bytes and back. pydantic does that for its own types, and msgspec for all others. No I/O.

A value is decoded again before it is sent. So one that its handler would refuse or get changed fails in the sender,
which can still do something about it. A part that only loses its type in JSON is reported.
"""

from __future__ import annotations

import json
import re
from codecs import BOM_UTF8
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from typing import Any, Protocol

import msgspec

from chronik._topics.differences import LostType, compare
from chronik._topics.plain_values import is_lazy_text, plain_value

VALUE_ERRORS = (ValueError, TypeError, ArithmeticError, RecursionError, msgspec.MsgspecError)
_LONG_NUMBER = re.compile(rb"(?:^|[:,\[])\s*-?((?=[0-9.]{16})[0-9]++(?=[.eE])(?:\.[0-9]+)?(?:[eE][-+]?[0-9]{1,6})?)")
"""A number that is no integer, and may have more digits than a float."""
Report = Callable[[LostType], None]


class Codec(Protocol):
    """Turns the values of one type into bytes and back.

    The methods raise VALUE_ERRORS. None is a record without a value, which deletes its key in a compacted topic.
    """

    def encode(self, value: Any) -> bytes | None: ...

    def decode(self, data: bytes | None) -> Any: ...


class JsonCodec(Codec, Protocol):
    def convert(self, plain: Any) -> Any:
        """Make a value of what Avro or Protobuf has decoded."""

    def schema(self) -> dict[str, Any]:
        """The JSON Schema of the type."""


class Verbatim:
    """The codec for bytes, and for str as UTF-8."""

    def __init__(self, kind: type[bytes] | type[str]) -> None:
        self._kind = kind

    def encode(self, value: Any) -> bytes:
        if self._kind is str and isinstance(value, str):
            return value.encode()
        if self._kind is str and is_lazy_text(value):
            return str(value).encode()
        if self._kind is bytes and isinstance(value, bytes | bytearray | memoryview):
            return bytes(value)
        raise TypeError(f"it is of type {type(value).__name__}")

    def decode(self, data: bytes | None) -> bytes | str:
        if data is None:
            raise ValueError("the record has no value")
        return data.decode() if self._kind is str else data


class WithMsgspec:
    """The codec for dataclasses, typed dicts, structs and plain types."""

    def __init__(self, kind: Any, report: Report) -> None:
        self._kind = kind
        self._report = report
        self._encoder = msgspec.json.Encoder(enc_hook=plain_value)
        self._decoder = msgspec.json.Decoder(kind)

    def encode(self, value: Any) -> bytes | None:
        data = self._encoder.encode(value)
        compare(value, self._decoder.decode(data), self._report)
        return None if value is None else data

    def decode(self, data: bytes | None) -> Any:
        return self._decoder.decode(_document(data))

    def convert(self, plain: Any) -> Any:
        return msgspec.convert(plain, self._kind, strict=False)

    def schema(self) -> dict[str, Any]:
        return msgspec.json.schema(self._kind)


class WithPydantic:
    """The codec for pydantic's models, and for the types that msgspec refuses."""

    def __init__(self, kind: Any, report: Report) -> None:
        from pydantic import TypeAdapter

        self._report = report
        self._adapter: TypeAdapter[Any] = TypeAdapter(kind)
        self._has_decimals = "'decimal'" in repr(self._adapter.core_schema)

    def encode(self, value: Any) -> bytes | None:
        data = self._adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False, fallback=plain_value)
        compare(value, self.decode(data), self._report)
        return None if value is None else data

    def decode(self, data: bytes | None) -> Any:
        document = _document(data)
        would_be_rounded = self._has_decimals and any(_loses_digits(one.decode()) for one in _LONG_NUMBER.findall(document))
        return self._decode_exactly(document) if would_be_rounded else self._adapter.validate_json(document)

    def _decode_exactly(self, document: bytes) -> Any:
        """pydantic reads a JSON number as a float first. A trial finds the numbers that become decimals, and only those bypass that."""
        numbers: list[_TrialFloat] = []

        def trial_float(text: str) -> float:
            numbers.append(_TrialFloat(text))
            return numbers[-1]

        with suppress(*VALUE_ERRORS):
            self.convert(json.loads(document, parse_float=trial_float))
        if not any(one.needs_decimal for one in numbers):
            return self._adapter.validate_json(document)
        exact = (Decimal(one.text) if one.needs_decimal else float(one.text) for one in numbers)
        return self.convert(json.loads(document, parse_float=lambda _: next(exact)))

    def convert(self, plain: Any) -> Any:
        return self._adapter.validate_python(plain, strict=False)

    def schema(self) -> dict[str, Any]:
        return self._adapter.json_schema()


class _TrialFloat(float):
    """A JSON number that notices when pydantic makes a Decimal of it, which it does through `str`."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.needs_decimal = False

    def __str__(self) -> str:
        self.needs_decimal = _loses_digits(self.text)
        return self.text


def _loses_digits(number: str) -> bool:
    """Whether a float changes it. That is never so for the numbers that `encode` writes."""
    shortest = repr(float(number))
    return shortest != number and Decimal(shortest).as_tuple() != Decimal(number).as_tuple()


def json_codec(kind: Any, report: Report) -> JsonCodec:
    """Raises TypeError for a type that neither library supports."""
    is_pydantic = hasattr(kind, "__pydantic_validator__")
    try:
        if not is_pydantic and _suits_msgspec(kind):
            return WithMsgspec(kind, report)
        return WithPydantic(kind, report)
    except ImportError:
        raise TypeError(f"msgspec cannot store {name_of(kind)} as JSON. Install pydantic, which takes more types, or use msgspec structs") from None
    except (TypeError, NameError, RuntimeError) as error:
        reason = str(error).partition("\n")[0].partition(". Set ")[0]
        raise TypeError(f"{name_of(kind)} cannot be stored as JSON: {reason}. Use a dataclass, TypedDict, pydantic model or msgspec struct") from None


def _suits_msgspec(kind: Any) -> bool:
    """Its decoder takes any class, and fails later. Its schema names what it does not know, such as a nested pydantic model."""
    try:
        msgspec.json.schema(kind)
    except TypeError:
        return False
    return True


def name_of(kind: Any) -> str:
    return kind.__name__ if isinstance(kind, type) else str(kind)


def _document(data: bytes | None) -> bytes:
    return b"null" if data is None else data.removeprefix(BOM_UTF8)
