"""Finds the fields of a topic's type that JSON can only hold as text, so that SQL and the export can give them their types again."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import cache
from itertools import islice
from types import NoneType
from typing import Any
from uuid import UUID

from msgspec import UnsetType

from chronik._formats.text_types import ANY_NAME, Path, write_types
from chronik._topics.declared import Declared

FIELDS_MAX = 100
"""Each record names them, so their number is bounded. The outer ones come first."""
_PLACES_MAX = 5000
"""Models that refer to each other have ever more paths."""
_MEANINGS = {Decimal: "decimal", datetime: "timestamp", date: "date", time: "time", UUID: "uuid"}


def types_header(kind: Any) -> bytes:
    """The content of the header; empty if the type has no such fields. Never fails, because a send does not need it."""
    with suppress(Exception):
        return write_types(islice(_typed_fields(Declared([kind])), FIELDS_MAX))
    return b""


def _typed_fields(root: Declared) -> Iterator[tuple[Path, str]]:
    """Goes through the type level by level. A type inside itself is left out."""
    waiting: deque[tuple[Path, Declared, tuple[Declared, ...]]] = deque([((), root, ())])
    parts = cache(_parts)
    for _ in range(_PLACES_MAX):
        if not waiting:
            return
        path, declared, around = waiting.popleft()
        meaning = _meaning(declared)
        if meaning is not None and path:
            yield path, meaning
        elif declared not in around:
            waiting += [((*path, *step), inner, (*around, declared)) for step, inner in parts(declared)]


def _meaning(declared: Declared) -> str | None:
    """None unless all values of the place have the same."""
    found = {_MEANINGS.get(kind) for kind in declared.classes if kind not in (NoneType, UnsetType)}
    return found.pop() if len(found) == 1 else None


def _parts(declared: Declared) -> list[tuple[Path, Declared]]:
    """Annotations are the user's code, and may raise anything. The parts of such a class stay without types."""
    with suppress(Exception):
        names = declared.field_names()
        if names:
            return [((name,), declared.inside(name)) for name in names]
        return [((ANY_NAME,) if declared.has(Mapping) else (), declared.inside(None))]
    return []
