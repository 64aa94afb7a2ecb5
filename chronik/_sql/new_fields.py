"""Finds the fields that records have and the columns of their topic lack, for scans that convert only some columns.

A scan with `_error` or `_raw` needs none of this, because it converts whole records, and reports such a field in its row.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from pyarrow import types

from chronik._formats.framing import read_position
from chronik._sql import json_values
from chronik._sql.decoding import Framed, Group, decode, maybe_json_lines, split_by_schema
from chronik._sql.json_values import DECODE_ERRORS, are_rows
from chronik._sql.protobuf import ProtobufSchema
from chronik._sql.records import Records
from chronik._sql.writers import Writers

NAMED_MAX = 10


class NewFields:
    """Warns of each field without a column once. `known`: the names that the fields with a column have in the data."""

    def __init__(self, writers: Writers, topic: str, known: Collection[str], note: Callable[[str], None]) -> None:
        self._writers = writers
        self._topic = topic
        self._note = note
        self._known = frozenset(known)
        self._named = 0
        self._known_types: set[tuple[bytes, tuple[int, ...]]] = set()
        """The id and message of each schema whose fields all have columns."""

    def check(self, records: Records, wanted: Collection[str]) -> Group | None:
        """Plain JSON is checked while its `wanted` fields are decoded. Then these are returned, so that it is parsed only once."""
        if self._named > NAMED_MAX:
            return None
        lines = maybe_json_lines(records, wanted, self._known)
        if lines is not None and are_rows(lines.values):
            return lines
        for framed in split_by_schema(records, "value"):
            for index, name in self._unknown(framed):
                self._report(name, f"partition {records.partitions[index]}, offset {records.offsets[index]}")
        return lines

    def _has_only_known_names(self, lines: bytes) -> bool:
        try:
            json_values.decoder(frozenset(), self._known).decode_lines(lines)
        except DECODE_ERRORS:
            return False
        return True

    def _unknown(self, framed: Framed) -> Iterator[tuple[int, str]]:
        """A field that is null lacks nothing."""
        kinds = self._types_of(framed)
        if (kinds and kinds <= self._known_types) or self._has_only_known_names(b"\n".join(framed.bodies)):
            return
        groups = list(decode(self._writers, framed, None, {}))
        if groups and all(types.is_struct(one.writer.type) and self._known.issuperset(one.writer.type.names) for one in groups):
            self._known_types |= kinds
            return
        for group in groups:
            for index, value in zip(group.indexes, group.values, strict=True):
                if type(value) is dict and not self._known.issuperset(value):
                    yield from ((index, name) for name, item in value.items() if item is not None and name not in self._known)

    def _types_of(self, framed: Framed) -> set[tuple[bytes, tuple[int, ...]]]:
        """Empty if the records name no valid schema."""
        try:
            if framed.schema_id and isinstance(self._writers.by_id(framed.schema_id), ProtobufSchema):
                starts = {body[:1] if body.startswith(b"\0") else body for body in framed.bodies}
                return {(framed.schema_id, read_position(start)[0]) for start in starts}
        except ValueError:
            return set()
        return {(framed.schema_id, ())} if framed.schema_id else set()

    def _report(self, name: str, place: str) -> None:
        self._named += 1
        if self._named == NAMED_MAX + 1:
            self._note(f"{self._topic} has further fields without a column")
        if self._named > NAMED_MAX:
            return
        self._known |= {name}
        self._note(
            f"the field {name} of {self._topic} has no column, because the sample lacks it; a record with it is at {place}. "
            "To get all fields: --sample all, or sample=None"
        )
