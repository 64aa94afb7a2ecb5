"""Finds the offsets that a filter cannot match, so that they are not read.

The filter is an Arrow expression, and is never taken apart. Arrow is asked whether it can be true under a guarantee, such as a range of offsets.
Its "no" is certain, so pruning loses no row. The scan still applies the filter to each row that it reads.
"""

from __future__ import annotations

from bisect import bisect_left

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

from chronik._sql.types import TIME_MS_MAX, TIMESTAMP_MS

_FORMAT = ds.IpcFileFormat()
_NO_FILE = pa.py_buffer(b"")


class Filter:
    """A condition on the rows of `schema`. `columns`: those that it uses."""

    def __init__(self, expression: pc.Expression, schema: pa.Schema) -> None:
        self.expression = expression
        self.columns = _columns_of(expression, schema)
        self._schema = pa.schema(schema.field(name) for name in {*self.columns, "_partition", "_offset", "_timestamp"})

    def earliest_ms(self) -> int:
        """The first timestamp that a matching row can have; 0 if there is no such bound. Timestamps are unordered, so an upper bound ends no scan."""
        if "_timestamp" not in self.columns or self._may_match(pc.field("_timestamp").is_null()):
            return 0
        return bisect_left(range(TIME_MS_MAX), True, key=lambda time_ms: self._may_match(_until(time_ms)))

    def narrow(self, partition: int, span: range) -> range:
        """`span` without the offsets at both ends that cannot match."""
        span = self.seek(partition, span)
        if not span or "_offset" not in self.columns or self._may_match_offsets(partition, span[-1:]):
            return span
        return span[: bisect_left(range(len(span)), True, key=lambda index: not self._may_match_offsets(partition, span[index:]))]

    def seek(self, partition: int, span: range) -> range:
        """`span` from its first offset that can match."""
        if not span or not self.columns & {"_partition", "_offset"} or self._may_match_offsets(partition, span[:1]):
            return span
        if not self._may_match_offsets(partition, span):
            return span[:0]
        return span[bisect_left(range(len(span)), True, key=lambda index: self._may_match_offsets(partition, span[: index + 1])) :]

    def _may_match_offsets(self, partition: int, span: range) -> bool:
        in_partition = pc.field("_partition") == pa.scalar(partition, pa.int32())
        return self._may_match(in_partition & (pc.field("_offset") >= span[0]) & (pc.field("_offset") <= span[-1]))

    def _may_match(self, guarantee: pc.Expression) -> bool:
        fragment = _FORMAT.make_fragment(_NO_FILE, partition_expression=guarantee)
        return bool(list(ds.FileSystemDataset([fragment], self._schema, _FORMAT).get_fragments(self.expression)))


def _columns_of(expression: pc.Expression, schema: pa.Schema) -> set[str]:
    """The columns without which the expression cannot be bound, by halving. All of them if it cannot be bound at all."""
    fields = list(schema)

    def needed(start: int, end: int) -> set[str]:
        if _can_bind(expression, pa.schema(fields[:start] + fields[end:])):
            return set()
        middle = (start + end) // 2
        return {fields[start].name} if middle == start else needed(start, middle) | needed(middle, end)

    return needed(0, len(fields))


def _can_bind(expression: pc.Expression, schema: pa.Schema) -> bool:
    try:
        list(ds.FileSystemDataset([], schema, _FORMAT).get_fragments(expression))
    except pa.ArrowInvalid:
        return False
    return True


def _until(time_ms: int) -> pc.Expression:
    return pc.field("_timestamp") <= pa.scalar(time_ms, TIMESTAMP_MS)
