"""Finds where a value differs from what was read back of it. No I/O.

JSON may take the type of a value that its field does not declare, as that of a tuple or a date in a `dict`. That is reported.
It must not turn a class of the user's into another, or change a value within its type. That is an error.
Both name the place, and not the values, which may be secret.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from datetime import datetime
from typing import Any, NamedTuple

import msgspec

_JSON_TYPES = (str, int, float, list, dict, type(None))


class LostType(NamedTuple):
    """A part of a value arrives as one of JSON's own types, or not at all."""

    path: str
    """The place, as in `$.context['due']`."""
    field: str
    """The place without keys and indexes, which differ from value to value."""
    change: str
    """What happens to it, as the rest of a sentence."""


def compare(sent: Any, read: Any, report: Callable[[LostType], None], path: str = "$", field: str = "$") -> None:
    """Report each part that loses its type. Raises ValueError for one that would be read as another class or value."""
    if sent == read:
        return
    is_same_type = type(sent) is type(read)
    names = _field_names(sent)
    if names is not None and is_same_type:
        for name in names:
            compare(getattr(sent, name), getattr(read, name), report, f"{path}.{name}", f"{field}.{name}")
    elif names is not None and not isinstance(read, dict):
        raise ValueError(f"{path} is a {type(sent).__name__}, but would be read as a {type(read).__name__}")
    elif isinstance(sent, dict) and isinstance(read, dict):
        _compare_items(sent, read, report, path, field)
    elif isinstance(sent, list | tuple) and isinstance(read, list | tuple):
        for place, (one, other) in enumerate(zip(sent, read, strict=False)):
            compare(one, other, report, f"{path}[{place}]", field)
        if isinstance(sent, tuple) and isinstance(read, list):
            report(LostType(path, field, "is sent as tuple, but arrives as list"))
    elif is_same_type:
        is_comparable = sent == sent and not isinstance(sent, datetime)  # not NaN, and no time of the hour that a zone repeats
        if is_comparable:
            raise ValueError(f"{path} would be read as another value; check its alias, validator or secret type")
    elif type(read) in _JSON_TYPES:
        arrival = "None" if read is None else type(read).__name__
        report(LostType(path, field, f"is sent as {type(sent).__name__}, but arrives as {arrival}"))


def _compare_items(sent: dict[Any, Any], read: dict[Any, Any], report: Callable[[LostType], None], path: str, field: str) -> None:
    for key, value in sent.items():
        if key in read:
            compare(value, read[key], report, f"{path}[{key!r}]", field)
        elif not isinstance(key, str):
            report(LostType(path, field, f"has a key of type {type(key).__name__}, which arrives as str"))
        elif len(read) < len(sent):  # a TypedDict; otherwise the key has become the type that is declared for it
            report(LostType(f"{path}[{key!r}]", field, "is not declared, and does not arrive"))


def _field_names(value: Any) -> list[str] | None:
    """Of the fields that are stored and compared. None for a plain value."""
    if isinstance(value, msgspec.Struct):
        return list(value.__struct_fields__)
    if dataclasses.is_dataclass(value):
        return [one.name for one in dataclasses.fields(value) if one.compare and one.init]
    fields = getattr(type(value), "model_fields", None)
    return None if fields is None else [name for name, one in fields.items() if not one.exclude]
