"""JSON whose numbers keep all their digits. Every tool reads and writes the contents of records with it."""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any, NoReturn

import msgspec

COMPACT, SPACED = (",", ":"), (", ", ": ")


class Number(Decimal):
    """A number with a fraction or an exponent, and the text in which it was written."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


def loads(data: bytes | str, allow_nan: bool = False) -> Any:
    """JSON types, with `Number` in place of float. Raises ValueError or RecursionError."""
    text = data.removeprefix("\ufeff") if isinstance(data, str) else data.decode(json.detect_encoding(data))
    try:
        return (_WITH_NAN if allow_nan else _STRICT).decode(text)
    except ArithmeticError:
        raise ValueError("the exponent of a number is too large") from None


def encode(value: Any) -> bytes:
    """Compact UTF-8. Raises UnicodeError for one half of a character."""
    return _ENCODER.encode(value)


def dumps(value: Any, separators: tuple[str, str] = SPACED) -> str:
    """The text of `json.dumps`, without escapes for letters."""
    try:
        return json.dumps(value, ensure_ascii=False, separators=separators)
    except TypeError:
        return _with_numbers(value, *separators)


def _with_numbers(value: Any, comma: str, colon: str) -> str:
    if isinstance(value, dict):
        return "{" + comma.join(dumps(name) + colon + _with_numbers(item, comma, colon) for name, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + comma.join(_with_numbers(item, comma, colon) for item in value) + "]"
    return value.text if isinstance(value, Number) else json.dumps(value, ensure_ascii=False)


def _raw(value: Any) -> msgspec.Raw:
    if not isinstance(value, Number):
        raise TypeError(f"{type(value).__name__} is not a JSON type")
    return msgspec.Raw(value.text)


def refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON number; put it in double quotes")


_STRICT = json.JSONDecoder(parse_float=Number, parse_constant=refuse_constant)
_WITH_NAN = json.JSONDecoder(parse_float=Number, parse_constant=Number)
_ENCODER = msgspec.json.Encoder(enc_hook=_raw, decimal_format="number")
