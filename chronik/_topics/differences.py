"""Finds where a value differs from what was read back of it. No I/O.

JSON may change the type of a plain value, as that of a tuple or a date in a `dict`.
It must not change a class of the user's, or a value within its type.
"""

from __future__ import annotations

import dataclasses
from datetime import datetime
from typing import Any

import msgspec


def find_difference(sent: Any, read: Any, path: str = "$") -> str | None:
    """Names the place, and not the values, which may be secret."""
    if sent == read:
        return None
    is_same_type = type(sent) is type(read)
    names = _field_names(sent)
    if names is not None and not is_same_type:
        return None if isinstance(read, dict) else f"{path} is a {type(sent).__name__}, but would be read as a {type(read).__name__}"
    if names is not None:
        parts = [(getattr(sent, name), getattr(read, name), f"{path}.{name}") for name in names]
    elif isinstance(sent, dict) and isinstance(read, dict):
        parts = [(sent[key], read[key], f"{path}[{key!r}]") for key in sent if key in read]
    elif isinstance(sent, list | tuple) and isinstance(read, list | tuple):
        parts = [(one, other, f"{path}[{place}]") for place, (one, other) in enumerate(zip(sent, read, strict=False))]
    else:
        is_comparable = sent == sent and not isinstance(sent, datetime)  # not NaN, and no time of the hour that a zone repeats
        return f"{path} would be read as another value; check its alias, validator or secret type" if is_same_type and is_comparable else None
    return next(filter(None, (find_difference(*part) for part in parts)), None)


def _field_names(value: Any) -> list[str] | None:
    """Of the fields that are stored and compared. None for a plain value."""
    if isinstance(value, msgspec.Struct):
        return list(value.__struct_fields__)
    if dataclasses.is_dataclass(value):
        return [one.name for one in dataclasses.fields(value) if one.compare and one.init]
    fields = getattr(type(value), "model_fields", None)
    return None if fields is None else [name for name, one in fields.items() if not one.exclude]
