"""Columns for times that 64 bits of nanoseconds cannot hold: those before 1677 and after 2262.

Protobuf's Timestamp has the years 1 to 9999, and programs use its first and last day for "never". If the sample has such a time, its column has
microseconds. If the column then also needs nanoseconds, it is text in UTC, which sorts as the times do.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

import pyarrow as pa
from pyarrow import types

from chronik._sql.types import TIME_MS_MAX, TIME_MS_MIN

NANOSECONDS = pa.timestamp("ns", "UTC")
MICROSECONDS = pa.timestamp("us", "UTC")
_NEAR_NS = range(2 - (1 << 63), (1 << 63) - 1)
"""The two numbers at the ends are DuckDB's infinities."""
_VALID_NS = range(TIME_MS_MIN * 10**6, (TIME_MS_MAX + 1) * 10**6)
_EPOCH = datetime(1970, 1, 1)

Path = tuple[str, ...]


class FarTimes:
    """What a sample has at the places whose type is NANOSECONDS."""

    def __init__(self) -> None:
        self._far: set[Path] = set()
        self._fine: set[Path] = set()

    def add(self, values: Sequence[Any], own: pa.DataType, path: Path = ()) -> None:
        """`values`: as a writer of the type `own` decodes them."""
        if own != NANOSECONDS and not types.is_nested(own):
            return
        present = [one for one in values if one is not None]
        if types.is_struct(own):
            for field in own:
                if field.type == NANOSECONDS or types.is_nested(field.type):
                    self.add([one.get(field.name) for one in present], field.type, (*path, field.name))
        elif types.is_map(own):
            self.add([item for one in present for item in one.values()], own.item_type, path)
        elif types.is_list(own):
            self.add([item for one in present for item in one], own.value_type, path)
        else:
            if any(one not in _NEAR_NS and one in _VALID_NS for one in present):
                self._far.add(path)
            if any(one % 1000 for one in present):
                self._fine.add(path)

    def widened(self, kind: pa.DataType, path: Path = ()) -> pa.DataType:
        """`kind` with columns that hold the times of the sample."""
        if not self._far:
            return kind
        if types.is_struct(kind):
            return pa.struct({field.name: self.widened(field.type, (*path, field.name)) for field in kind})
        if types.is_map(kind):
            return pa.map_(kind.key_type, self.widened(kind.item_type, path))
        if types.is_list(kind):
            return pa.list_(self.widened(kind.value_type, path))
        if kind != NANOSECONDS or path not in self._far:
            return kind
        return pa.string() if path in self._fine else MICROSECONDS


def as_microseconds(time_ns: int) -> int | None:
    """None if that would change it."""
    return time_ns // 1000 if time_ns in _VALID_NS and not time_ns % 1000 else None


def as_text(time_ns: int) -> str | None:
    """None if it is no time."""
    if time_ns not in _VALID_NS:
        return None
    seconds, fraction_ns = divmod(time_ns, 10**9)
    return f"{(_EPOCH + timedelta(seconds=seconds)).isoformat(' ')}.{fraction_ns:09}+00"
