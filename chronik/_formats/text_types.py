"""The header with which a record says which texts of its JSON value are decimals, times, dates or UUIDs.

Its content reads `amount=decimal,items.due=date`. The items of a list have the path of the list, and the name `*` stands for all names of
a map. In a name, `.`, `,`, `=` and `%` are escaped as in a URL.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import unquote

TYPES_HEADER = "chronik.types"
ANY_NAME = "*"
_ESCAPES = {ord(one): f"%{ord(one):X}" for one in ".,=%"}

Path = tuple[str, ...]
Meanings = dict[str, Any]
"""By name of a field: decimal, timestamp, date, time or uuid, or the `Meanings` of the fields inside it."""


def write_types(fields: Iterable[tuple[Path, str]]) -> bytes:
    entries = (".".join(name.translate(_ESCAPES) for name in path) + f"={meaning}" for path, meaning in fields)
    return ",".join(entries).encode()


def read_types(content: bytes) -> Iterator[tuple[Path, str]]:
    """Any producer may have written it, so a meaning can be any text."""
    for entry in content.decode(errors="replace").split(","):
        path, _, meaning = entry.partition("=")
        yield tuple(map(unquote, path.split("."))), meaning
