"""Compares the keywords of JSON Schema that contain no further schemas."""

from __future__ import annotations

import math
from collections.abc import Iterator
from fractions import Fraction
from functools import lru_cache
from typing import Any

from chronik._base.patterns import Pattern, PatternError, compile_pattern
from gateway.registry.formats.api import sorted_json

Keywords = dict[str, Any]
_TYPES = {type(None): "null", bool: "boolean", int: "integer", float: "number", str: "string", list: "array", dict: "object"}
_COUNTS = {"Length": "string", "Items": "array", "Contains": "array", "Properties": "object"}
_PROGRAM_BYTES_MAX = 8 << 20


def search(pattern: str, text: str) -> bool | None:
    """Match in linear time. None for a pattern that needs backtracking."""
    compiled = _compiled(pattern)
    return None if compiled is None else compiled.search(text) is not None


@lru_cache(maxsize=128)
def _compiled(pattern: str) -> Pattern | None:
    try:
        return compile_pattern(pattern, _PROGRAM_BYTES_MAX)
    except PatternError:
        return None


def values_of(schema: Keywords) -> list[Any] | None:
    return [schema["const"]] if "const" in schema else schema.get("enum")


def types_of(schema: Keywords) -> set[str]:
    """The types that a schema allows."""
    named = schema.get("type", _TYPES.values())
    types = {named} if isinstance(named, str) else set(named)
    if "number" in types:
        types.add("integer")
    values = values_of(schema)
    if values is None:
        return types
    return types & {"integer" if isinstance(value, float) and value.is_integer() else _TYPES[type(value)] for value in values}


def narrowed(reader: Keywords, writer: Keywords) -> Iterator[str]:
    """The ways in which `reader` allows less than `writer`."""
    types = types_of(writer)
    if missing := types - types_of(reader):
        yield f"{' or '.join(sorted(missing))} cannot be read as {' or '.join(sorted(types_of(reader)))}"
        return
    allowed, written = values_of(reader), values_of(writer)
    if allowed is not None:
        if written is None:
            yield "only some values are allowed"
        elif missing := set(map(sorted_json, written)) - set(map(sorted_json, allowed)):
            yield f"the enum lacks {', '.join(sorted(missing))}"
    for name, kind in _COUNTS.items():
        if kind in types and reader.get(f"max{name}", math.inf) < writer.get(f"max{name}", math.inf):
            yield f"max{name} is lower"
        if kind in types and reader.get(f"min{name}", 0) > writer.get(f"min{name}", 0):
            yield f"min{name} is higher"
    for name, kind in (("pattern", "string"), ("uniqueItems", "array")):
        if kind in types and reader.get(name) and reader[name] != writer.get(name):
            yield f"{name} is added or changed"
    if types & {"integer", "number"}:
        yield from _numbers(reader, writer)


def _numbers(reader: Keywords, writer: Keywords) -> Iterator[str]:
    if _bound(reader, "Maximum", 1) < _bound(writer, "Maximum", 1):
        yield "the maximum is lower"
    if _bound(reader, "Minimum", -1) < _bound(writer, "Minimum", -1):
        yield "the minimum is higher"
    step, written = reader.get("multipleOf"), writer.get("multipleOf")
    if step and (not written or Fraction(str(written)) % Fraction(str(step))):
        yield f"only multiples of {step} are allowed"


def _bound(schema: Keywords, name: str, sign: int) -> tuple[float, bool]:
    """The bound, and whether it is included. A smaller result allows less."""
    exclusive = schema.get(f"exclusive{name}", False)  # a flag in draft 4, later a number
    bound = sign * schema.get(name.lower(), sign * math.inf), exclusive is not True
    return bound if isinstance(exclusive, bool) else min(bound, (sign * exclusive, False))
