"""Gives the newest record of each key the values that Debezium has left out of it, as an export with one row for each key does."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import pyarrow as pa

from chronik._sql.debezium import EVENT_FIELDS, PLACEHOLDER, Path, are_deletes, filled, left_out, values_at
from chronik._sql.table import Table

Place = tuple[int, int]
"""A partition and an offset."""

_NOT_SEEN = object()
_DELETED = object()


class _Last(NamedTuple):
    """The last record of a key in one partition. The newest of a key sorts last."""

    time_ms: int
    place: Place
    lacks_value: bool
    value: Any
    """The last one of the key in that partition. Or else `_NOT_SEEN`, or `_DELETED`."""


def completed(table: Table, note: Callable[[str], None], batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """`batches`: a scan of `latest`, which always reads the places of the records. A field's first placeholder costs a further scan."""
    kept: dict[Path, dict[Place, Any]] = {}
    for scanned in batches:
        batch = scanned
        for path in left_out(scanned):
            if path not in kept:
                kept[path] = dict(_kept_values(table, path, note))
            places = _places(batch)
            are_known = pa.array(map(kept[path].__contains__, places), pa.bool_())
            batch = filled(batch, path, are_known, pa.array(map(kept[path].get, places), values_at(batch, path).type))
        yield batch


def _kept_values(table: Table, path: Path, note: Callable[[str], None]) -> Iterator[tuple[Place, Any]]:
    """For each key whose newest record lacks the field, that record's place and the newest value."""
    lacking = 0
    for partitions in _last_records(table, path).values():
        lasts = sorted(partitions.values(), reverse=True)
        if not lasts[0].lacks_value:
            continue
        value = next((one.value for one in lasts if one.value is not _NOT_SEEN), _NOT_SEEN)
        if value is _NOT_SEEN or value is _DELETED:
            lacking += 1
        else:
            yield lasts[0].place, value
    if lacking:
        note(
            f"Debezium has left {'.'.join(path)} out of updates of {table.name}, and no earlier record of the same key has it. "
            f"Rows of latest() that keep its placeholder {PLACEHOLDER}: {lacking:,}"
        )


def _last_records(table: Table, path: Path) -> dict[str, dict[int, _Last]]:
    """By key and partition. It reads `_error`, so that only the query's own scan decides whether a misfit is hidden."""
    wanted = {"_partition", "_offset", "_timestamp", "_key", "_tombstone", "_error", path[0], *EVENT_FIELDS}
    found: dict[str, dict[int, _Last]] = {}
    for batch in table.reader([name for name in table.schema.names if name in wanted]):
        times_ms = batch["_timestamp"].cast(pa.int64()).fill_null(-1)
        mask = left_out(batch).get(path, pa.repeat(False, len(batch)))
        columns = (one.to_pylist() for one in (batch["_key"], times_ms, are_deletes(batch), mask, values_at(batch, path)))
        for place, key, time_ms, deletes, lacks_value, own in zip(_places(batch), *columns, strict=True):
            partitions = found.setdefault(repr(key), {})
            partition, _ = place
            earlier = partitions[partition].value if partition in partitions else _NOT_SEEN
            value = _DELETED if deletes else earlier if lacks_value else own
            partitions[partition] = _Last(time_ms, place, lacks_value and not deletes, value)
    return found


def _places(batch: pa.RecordBatch) -> Sequence[Place]:
    return list(zip(batch["_partition"].to_pylist(), batch["_offset"].to_pylist(), strict=True))
