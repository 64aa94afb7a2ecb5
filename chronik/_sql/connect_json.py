"""JSON that carries its schema, as Kafka Connect's JsonConverter writes it for Debezium: {"schema": …, "payload": …}.

Its decimals are base64 and its times are numbers. Each record's own schema turns them into `Decimal` and `Moment`. What does not match the
schema stays as it is.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable, Collection, Iterator, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, NamedTuple

import msgspec

from chronik._formats.text_types import Meanings
from chronik._sql import connect_types, json_values
from chronik._sql.json_values import Literal, Moment, number_of
from chronik._sql.types import SCALE_MIN

SCALE_MAX = 1000
SCHEMAS_MAX = 256
_ENVELOPE = re.compile(rb'"schema"\s*:\s*\{')
_EXAMPLES = {"string": "", "bytes": "", "boolean": False, "float": Literal(b"0.5"), "double": Literal(b"0.5")}
_EXAMPLES |= {f"int{bits}": 0 for bits in (8, 16, 32, 64)}

Convert = Callable[[Any], Any]


class _Compiled(NamedTuple):
    """`example`: a value of the schema with all its fields. `convert`: None if there is nothing to convert.

    `meanings`: of its texts; see `text_types`.
    """

    example: Any
    convert: Convert | None = None
    meanings: Meanings | str | None = None


class _Envelope(msgspec.Struct):
    """The schema stays text, because it is the larger part, and nearly always the same."""

    schema: msgspec.Raw = msgspec.Raw(b"null")
    payload: Any = None


_decode_envelope = msgspec.json.Decoder(_Envelope, float_hook=Literal).decode


def may_have_payloads(data: bytes | memoryview, wanted: Collection[str] | None) -> bool:
    """Whether the `wanted` fields of these records need `decoder`."""
    return (wanted is None or "payload" in wanted) and _ENVELOPE.search(data) is not None


def decoder(wanted: Collection[str] | None) -> Callable[[bytes], Any]:
    return _decode_payload if wanted is not None and set(wanted) == {"payload"} else _decode_whole


def examples(values: Sequence[Any]) -> Iterator[tuple[dict[str, Any], Meanings]]:
    """One value for each schema among decoded objects, with its meanings. It gives a type also to fields that are null in all, such as `before`."""
    for text in {json_values.encode(one.get("schema")): None for one in values if "payload" in one}:
        compiled = _of_text(text)
        yield {"payload": compiled.example}, {"payload": compiled.meanings}


def _decode_payload(data: bytes) -> dict[str, Any]:
    envelope = _decode_envelope(data)
    return {"payload": _converted(_of_text(bytes(envelope.schema)).convert, envelope.payload)}


def _decode_whole(data: bytes) -> Any:
    value = json_values.decoder().decode(data)
    if type(value) is dict and "payload" in value:
        value["payload"] = _converted(_of_text(json_values.encode(value.get("schema"))).convert, value["payload"])
    return value


def _converted(convert: Convert | None, value: Any) -> Any:
    return value if convert is None else convert(value)


@lru_cache(SCHEMAS_MAX)
def _of_text(text: bytes) -> _Compiled:
    try:
        schema = json_values.decoder().decode(text)
        return _compile(schema) if schema["type"] == "struct" else _Compiled(None)
    except (LookupError, TypeError, AttributeError, *json_values.DECODE_ERRORS):  # another kind of field with the name schema
        return _Compiled(None)


def _compile(schema: dict[str, Any]) -> _Compiled:
    name = schema.get("name")
    if name in connect_types.TIMES:
        kind = connect_types.TIMES[name]
        return _Compiled(Moment(0, kind), lambda value: Moment(value, kind) if type(value) is int else value)
    if name == connect_types.DECIMAL:
        convert = partial(_decimal, int(schema["parameters"]["scale"]))
        return _Compiled(convert("AA=="), convert)
    if name == connect_types.VARIABLE_DECIMAL:
        return _Compiled(Decimal(f"0e-{SCALE_MIN}"), _variable_decimal)
    if schema["type"] == "struct":
        fields = {one["field"]: _compile(one) for one in schema["fields"]}
        converts = {field: one.convert for field, one in fields.items() if one.convert is not None}
        example = {field: one.example for field, one in fields.items()}
        meanings = {field: one.meanings for field, one in fields.items() if one.meanings}
        return _Compiled(example, partial(_struct, converts) if converts else None, meanings)
    if schema["type"] == "array":
        item = _compile(schema["items"])
        return _Compiled([item.example], item.convert and partial(_items, item.convert), item.meanings)
    if schema["type"] == "map":
        item = _compile(schema["values"])
        return _Compiled(None, item.convert and partial(_entries, item.convert))
    return _Compiled(_EXAMPLES.get(schema["type"]), meanings=connect_types.MEANINGS.get(name or ""))


def _struct(converts: dict[str, Convert], value: Any) -> Any:
    if type(value) is not dict:
        return value
    return value | {name: convert(value[name]) for name, convert in converts.items() if name in value}


def _items(convert: Convert, value: Any) -> Any:
    return list(map(convert, value)) if type(value) is list else value


def _entries(convert: Convert, value: Any) -> Any:
    """A map whose keys are no strings is a list of pairs."""
    if type(value) is dict:
        return {key: convert(item) for key, item in value.items()}
    return _items(lambda pair: [pair[0], convert(pair[1])] if type(pair) is list and len(pair) == 2 else pair, value)


def _decimal(scale: int, value: Any) -> Any:
    """With decimal.format=NUMERIC it is a number."""
    if type(value) in (int, Literal):
        number = number_of(value)
        return number if number.is_finite() else value
    if type(value) is not str or not value or abs(scale) > SCALE_MAX:
        return value
    try:
        return Decimal(f"{int.from_bytes(b64decode(value, validate=True), signed=True)}e{-scale}")
    except ValueError:
        return value


def _variable_decimal(value: Any) -> Any:
    if type(value) is not dict or type(value.get("scale")) is not int:
        return value
    number = _decimal(value["scale"], value.get("value"))
    return number if type(number) is Decimal else value
