"""Gives the rows of an upsert the values that Debezium has left out, from earlier rows of their keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.debezium import Path, filled, left_out, values_at
from chronik._sql.export.spool import Spool
from chronik._sql.export.upserts import rows_with_numbers

_PLACE = ["_partition", "_offset", "_key"]

ScanAt = Callable[[Sequence[str], pa.Array], Iterable[pa.RecordBatch]]
"""Takes the names of columns and sorted offsets. Returns stored rows, among which are all that have these offsets."""
Found = tuple[int, Any]
"""The number of a row that lacks a value, and that value."""


class KeptValues:
    """The values for one round. They are read at once, because deltalake cannot read a table while it writes. Raises SqlError.

    `sources`: see `Changes`.
    """

    def __init__(self, sources: Mapping[Path, pa.Table], spool: Spool, scan_at: ScanAt) -> None:
        self.lacking: dict[str, int] = {}
        """By the name of a field, the rows that keep the placeholder, because no earlier row has their value."""
        self._values = {path: dict(chain(_from_round(path, rows, spool), _from_table(path, rows, scan_at))) for path, rows in sources.items()}

    def fill(self, numbers: pa.Array, batch: pa.RecordBatch) -> pa.RecordBatch:
        """`numbers`: those of the rows in their round."""
        for path, values in self._values.items():
            targets = numbers.to_pylist()
            are_known = pa.array(map(values.__contains__, targets), pa.bool_())
            batch = filled(batch, path, are_known, pa.array(map(values.get, targets), values_at(batch, path).type))
        for path, mask in left_out(batch).items():
            name = ".".join(path)
            self.lacking[name] = self.lacking.get(name, 0) + mask.true_count
        return batch


def _from_round(path: Path, sources: pa.Table, spool: Spool) -> Iterator[Found]:
    in_round = sources.filter(sources["number"].is_valid()).sort_by("number")
    if len(in_round):
        batches = rows_with_numbers(spool, in_round["number"].combine_chunks())
        values = chain.from_iterable(values_at(rows, path).to_pylist() for _, rows in batches)
        yield from zip(in_round["target"].to_pylist(), values, strict=True)


def _from_table(path: Path, sources: pa.Table, scan_at: ScanAt) -> Iterator[Found]:
    stored = sources.filter(sources["number"].is_null())
    if not len(stored):
        return
    targets = dict(zip(_places(stored), stored["target"].to_pylist(), strict=True))
    offsets = pc.unique(stored["_offset"]).sort()
    for batch in scan_at([*_PLACE, path[0]], offsets):
        near = batch.filter(pc.is_in(batch["_offset"], offsets))
        found = zip(_places(near), values_at(near, path).to_pylist(), strict=True)
        yield from ((targets[place], value) for place, value in found if place in targets)


def _places(rows: pa.Table | pa.RecordBatch) -> list[str]:
    """After a restore, rows of two keys can have the same offset."""
    return list(map(repr, rows.select(_PLACE).to_pylist()))
