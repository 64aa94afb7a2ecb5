"""Warns of columns that can give a query another answer than its text suggests: JSON used as text or number, and names that SQL confuses.
It also warns where `copy` would round a number, and where offsets and times keep equal rows apart.

It compares the names in a query with the columns that a scan reads. It changes no result, so a name that is misjudged costs only a warning.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from decimal import Decimal
from typing import NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._formats.text_types import ANY_NAME
from chronik._sql.arrays import type_name
from chronik._sql.columns import POSITION
from chronik._sql.json_values import Literal, is_double, number_of
from chronik._sql.names import Mention, tokens
from chronik._sql.table import Table
from chronik._sql.texts import is_read_from_text
from chronik._sql.types import JSON

WHOLE_ROWS = (
    "the query compares or groups whole rows, so the offsets and times of the records take part, and equal values do not match. "
    "Name the fields, or read (select * exclude (_partition, _offset, _timestamp, _headers) from TOPIC)"
)


class Place(NamedTuple):
    """A column, or a field inside one."""

    path: tuple[str, ...]
    type: pa.DataType


class Pitfalls:
    """Those of one table in one query. `mentions` may grow until a scan begins.

    `is_latest`: the table is read by `latest`. `writes_json`: the statement copies to a JSON file. `may_pivot`: see `may_pivot_whole_rows`.
    """

    def __init__(
        self,
        table: Table,
        mentions: Sequence[Mention],
        note: Callable[[str], None],
        is_latest: bool,
        writes_json: bool = False,
        may_pivot: bool = False,
    ) -> None:
        self._table = table
        self._mentions = mentions
        self._note = note
        self._is_latest = is_latest
        self._writes_json = writes_json
        self._may_pivot = may_pivot

    def watch(self, columns: Sequence[str]) -> Callable[[pa.RecordBatch], None]:
        """Begin a scan of `columns`. Returns the function that must see its batches."""
        is_whole_row = "_raw" in columns
        places = [place for name in columns for place in _places((name,), self._table.schema.field(name).type)]
        for text in self._confused_names(places):
            self._note(text)
        if is_whole_row and "_offset" in columns and self._may_pivot:
            self._note(WHOLE_ROWS)
        suspects = [place.path for place in places if place.type == JSON and self._may_be_misused(place.path, is_whole_row)]
        rewritten = [place.path for place in places if place.type == JSON and self._writes_json]
        keyless = 0

        def inspect(batch: pa.RecordBatch) -> None:
            nonlocal keyless
            for path in list(suspects):
                if self._is_misused(path, _values_at(batch[path[0]], path[1:])):
                    suspects.remove(path)
                    self._note(self._about_json(path))
            for path in list(rewritten):
                for number in _beyond_doubles(_values_at(batch[path[0]], path[1:]))[:1]:
                    rewritten.remove(path)
                    advice = "use `chronik sql --format json`, or copy to Parquet"
                    self._note(f"copy to JSON rounds {number} in {'.'.join(path)} of {self._table.name}, which has the type JSON; {advice}")
            if self._is_latest and keyless < 2:
                keyless += batch["_key"].null_count
                if keyless >= 2:
                    self._note(f"{self._table.name} has records without a key; latest() takes them for one key, and keeps only the newest")

        return inspect

    def hints(self) -> list[str]:
        """For a query that has failed, maybe before any scan."""
        places = [place for field in self._table.schema for place in _places((field.name,), field.type)]
        misused = [place.path for place in places if place.type == JSON and self._may_be_misused(place.path, is_whole_row=True)]
        typed = [place for place in places if self._of(place.path[-1]) and self._is_typed_text(place)]
        return [*map(self._about_json, misused), *map(self._about_typed_text, typed)]

    def _path_in_data(self, path: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(self._table.renamed.get(path[:length], name) for length, name in enumerate(path, 1))

    def _is_typed_text(self, place: Place) -> bool:
        path = self._path_in_data(place.path)
        alike = (one for one in self._table.typed_texts if len(one) == len(path))
        return is_read_from_text(place.type) and any(all(name in (own, ANY_NAME) for name, own in zip(one, path, strict=True)) for one in alike)

    def _about_typed_text(self, place: Place) -> str:
        name = ".".join(self._path_in_data(place.path))
        return (
            f"{name} of {self._table.name} has the type {type_name(place.type)}, as its records declare. "
            f"To use it as text, add --type {name}=varchar, or types={{'{name}': 'varchar'}} in Python"
        )

    def _of(self, name: str) -> list[Mention]:
        return [one for one in self._mentions if one.text.lower() == name.lower()]

    def _may_be_misused(self, path: tuple[str, ...], is_whole_row: bool) -> bool:
        """A column that is read without being named is used by a method of a relation, or by `columns`."""
        mentions = self._of(path[-1])
        if not mentions:
            return len(path) == 1 and not is_whole_row
        return any(one.use != "json" for one in mentions)

    def _is_misused(self, path: tuple[str, ...], values: pa.Array) -> bool:
        """An object or array is no surprise, unless the query takes a part of it, which is JSON again."""
        texts = values.storage.drop_null()
        if any(one.use == "part" for one in self._of(path[-1])):
            return len(texts) > 0
        return bool(pc.match_substring_regex(texts, r"^[\[{]").false_count)

    def _about_json(self, path: tuple[str, ...]) -> str:
        name = ".".join(path)
        return (
            f"{name} of {self._table.name} has the type JSON, because no other is sure to hold all its values. Its texts keep their quotes, "
            f"and its numbers are compared as text. Write ({name} ->> '$') for the text, or ({name} ->> 'field') for a field, and cast that"
        )

    def _confused_names(self, places: Sequence[Place]) -> Iterator[str]:
        topic = self._table.name
        paths = {place.path for place in places}
        taken = {(*path[:-1], path[-1].lower()): path for path in paths}
        for path, field in self._table.renamed.items():
            other = taken.get((*path[:-1], field.lower()))
            if other is not None and self._of(field) and not self._of(path[-1]):
                yield (
                    f"SQL cannot tell the field {field} of {topic} from the column {'.'.join(other)}, which the query reads. "
                    f"The values of the field {field} are in the column {'.'.join(path)}"
                )
        if self._table.is_all_sampled:
            return
        spellings = {path[-1] for path in paths} | set(self._table.renamed.values())
        for path in sorted(paths):
            for text in {one.text for one in self._of(path[-1]) if one.is_quoted} - spellings:
                yield f'SQL ignores case, so "{text}" reads the field {path[-1]} of {topic}. The sample has no field {text}'


def compares_whole_rows(compared: Collection[str], statement: str, in_definitions: Sequence[Mention]) -> bool:
    """Tell whether a record's place or time is among the `compared` columns without being named."""
    named = {*re.findall(r"\w+", statement.lower()), *(one.text.lower() for one in in_definitions)}
    keeps_records_apart = "_offset" in compared or "_timestamp" in compared
    return keeps_records_apart and any(name in compared and name not in named for name in POSITION)


def may_pivot_whole_rows(statement: str) -> bool:
    """Judge a `pivot` by its words, since it may have no plan. Beside a join or a union, whole rows may be meant for the other side."""
    words = {word for _, word in tokens(statement.encode())}
    return bool(words & {b"pivot", b"pivot_wider"}) and not words & {b"join", b"union", b"_offset"}


def _places(path: tuple[str, ...], kind: pa.DataType) -> Iterator[Place]:
    """The items of a list or map have the path of their container."""
    while types.is_list(kind) or types.is_map(kind):
        kind = kind.item_type if types.is_map(kind) else kind.value_type
    yield Place(path, kind)
    if types.is_struct(kind):
        for field in kind:
            yield from _places((*path, field.name), field.type)


def _beyond_doubles(values: pa.Array) -> list[Decimal]:
    """The fractions in JSON texts that a double does not hold."""
    fractions: list[str] = []
    texts = values.storage.drop_null()
    for text in texts.filter(pc.match_substring_regex(texts, r"[0-9.]{16}|[0-9][eE]")).to_pylist():
        msgspec.json.Decoder(float_hook=fractions.append).decode(text)
    return [number for number in (number_of(Literal(one)) for one in fractions) if not is_double(number)]


def _values_at(values: pa.Array, path: tuple[str, ...]) -> pa.Array:
    while types.is_list(values.type) or types.is_map(values.type):
        values = values.items if types.is_map(values.type) else values.values
    return _values_at(values.field(path[0]), path[1:]) if path else values
