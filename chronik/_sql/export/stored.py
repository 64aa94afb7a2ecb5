"""The rows that a change of columns must keep: those in the table, and those that wait for their commit."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

import pyarrow as pa
from pyarrow import types

from chronik._sql.export.recasting import LossError, recast
from chronik._sql.fixing import parts_of

Place = tuple[str, ...]
"""The name of a column, and those of the fields inside it, as the table has them."""
Scan = Callable[[Sequence[str]], Iterable[pa.RecordBatch]]
"""Returns batches that have at least those of the named columns that their rows know."""


class Stored:
    """Answers what is in a column. Each question reads that column, up to the first value that decides."""

    def __init__(self, scan: Scan) -> None:
        self.scan = scan

    def with_rows(self, batch: pa.RecordBatch) -> Stored:
        def scan(names: Sequence[str]) -> Iterator[pa.RecordBatch]:
            yield batch
            yield from self.scan(names)

        return Stored(scan)

    def is_empty(self, place: Place) -> bool:
        return all(array.null_count == len(array) for array, _ in self.values(place))

    def fits(self, place: Place, new: pa.Field) -> bool:
        try:
            for array, old in self.values(place):
                recast(array, old, new)
        except LossError:
            return False
        return True

    def values(self, place: Place) -> Iterator[tuple[pa.Array, pa.Field]]:
        for batch in self.scan(place[:1]):
            if place[0] in batch.schema.names:
                yield from _inside(batch[place[0]], batch.schema.field(place[0]), place[1:])


def _inside(array: pa.Array, field: pa.Field, path: Place) -> Iterator[tuple[pa.Array, pa.Field]]:
    if not path:
        yield array, field
        return
    while types.is_list(array.type) or types.is_map(array.type):
        _, items = parts_of(array)
        array = items.field(1) if types.is_map(array.type) else items
    if types.is_struct(array.type) and path[0] in array.type.names:
        index = array.type.get_field_index(path[0])
        yield from _inside(array.flatten()[index], array.type.field(index), path[1:])
