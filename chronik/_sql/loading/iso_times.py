"""Finds the texts of a file that are dates or times in ISO 8601, for `read_csv` and `read_json`, whose queries expect these types. No I/O.

Other forms stay text, because day and month could be swapped, and so do nanoseconds, which would be cut off.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._sql import texts

_DAY = r"[0-9]{4}-[0-9]{2}-[0-9]{2}"
_MINUTE = r"[0-9]{2}:[0-9]{2}"
_SECOND = r":[0-9]{2}(\.[0-9]{1,6})?"
_FORMS = {
    pa.date32(): f"^{_DAY}$",
    pa.timestamp("us"): f"^{_DAY}([T ]{_MINUTE}({_SECOND})?)?$",
    pa.timestamp("us", "UTC"): f"^{_DAY}[T ]{_MINUTE}{_SECOND}(Z|[-+][0-9]{{2}}(:?[0-9]{{2}})?)$",
    pa.time64("us"): f"^{_MINUTE}({_SECOND})?$",
}


def with_times(kind: pa.DataType, chunks: Sequence[pa.Array]) -> pa.DataType:
    """`kind`, the type of `chunks`, with a date or time wherever all texts are one."""
    if types.is_struct(kind):
        fields = [chunk.flatten() for chunk in chunks]
        return pa.struct({field.name: with_times(field.type, [one[index] for one in fields]) for index, field in enumerate(kind)})
    if types.is_list(kind):
        return pa.list_(with_times(kind.value_type, [chunk.flatten() for chunk in chunks]))
    if kind != pa.string() or all(chunk.null_count == len(chunk) for chunk in chunks):
        return kind
    return next((form for form in _FORMS if all(_are_all(chunk, form) for chunk in chunks)), kind)


def _are_all(values: pa.Array, form: pa.DataType) -> bool:
    if pc.match_substring_regex(values, _FORMS[form]).false_count:
        return False
    try:
        texts.parsed(values, form)
    except pa.ArrowException, ValueError:  # such as 0000-00-00
        return False
    return True
