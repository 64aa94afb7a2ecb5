"""Finds the fields that a query's result has as null only because their JSON objects lacked them. A load leaves these out again. No I/O.

SQL cannot tell a missing field from a null, but the files and topics show which of the two a field can be. An object of the result is taken for
one of theirs if it has the same names. A row may have further ones, as after a join.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pyarrow as pa
from pyarrow import types

from chronik._sql.shapes import Objects

NAMES_SHOWN = 10


def omitted_names(sources: Sequence[Objects], kind: pa.DataType) -> set[str]:
    """The fields of a struct that are left out where they are null."""
    absent, nulled = _gaps(sources, kind)
    return absent - nulled


def added_nulls(sources: Sequence[Objects], kind: pa.DataType) -> Iterator[str]:
    """The warning for fields, at any depth, that some objects lack and others have as null."""
    names = list(dict.fromkeys(_mixed_names(sources, kind)))
    if names:
        listed = ", ".join(names[:NAMES_SHOWN]) + (" and more" if len(names) > NAMES_SHOWN else "")
        yield f"SQL cannot tell a missing field from a null, so objects that lack {listed} get null. To keep them as they are, select whole rows"


def _mixed_names(sources: Sequence[Objects], kind: pa.DataType) -> Iterator[str]:
    if types.is_struct(kind):
        absent, nulled = _gaps(sources, kind)
        yield from sorted(absent & nulled)
    for index in range(kind.num_fields):
        yield from _mixed_names(sources, kind.field(index).type)


def _gaps(sources: Sequence[Objects], kind: pa.DataType) -> tuple[set[str], set[str]]:
    """The names that some of the struct's objects lack, and those that some have as null. A union of structs has the names of all."""
    names = set(kind.names)
    rows = [one for one in sources if one.are_rows and one.names <= names]
    inner = [one for one in sources if not one.are_rows and one.names <= names]
    if {name for one in inner for name in one.names} != names:
        inner = []
    absent = {name for one in (*rows, *inner) for name in one.absent} | {name for one in inner for name in names - one.names}
    return absent, {name for one in (*rows, *inner) for name in one.nulled}
