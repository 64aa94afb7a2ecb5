"""The types that a user gives to fields, as in `--type amount=decimal(18,2)`. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

import pyarrow as pa
from pyarrow import types

from chronik._sql.errors import SqlError
from chronik._sql.types import DECIMALS, DIGITS_MAX, JSON, UUID, with_innermost

_DECIMAL = re.compile(r"(?:decimal|numeric)\(([0-9]{1,2})(?:,([0-9]{1,2}))?\)")
_TYPES = {
    "decimal": DECIMALS[0],
    "timestamptz": pa.timestamp("us", "UTC"),
    "timestamp": pa.timestamp("us"),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "uuid": UUID,
    "bigint": pa.int64(),
    "double": pa.float64(),
    "boolean": pa.bool_(),
    "varchar": pa.string(),
    "json": JSON,
}
_ALIASES = {"numeric": "decimal", "text": "varchar", "string": "varchar", "bool": "boolean"}

Hints = dict[str, pa.DataType]
"""By the path of a field, such as `items.price`. The items of a list have the path of the list."""


def parse_hints(given: Mapping[str, str]) -> Hints:
    """Raises SqlError."""
    return {path: _parse(path, name) for path, name in given.items()}


def hinted(kind: pa.DataType, hints: Hints, prefix: str = "") -> pa.DataType:
    """`kind` with the types of `hints`."""
    if types.is_list(kind):
        return pa.list_(hinted(kind.value_type, hints, prefix))
    if not types.is_struct(kind):
        return kind
    return pa.struct({field.name: hinted_field(field.type, hints, prefix + field.name) for field in kind})


def hinted_field(kind: pa.DataType, hints: Hints, path: str) -> pa.DataType:
    hint = hints.get(path)
    if hint is None:
        return hinted(kind, hints, f"{path}.")
    return JSON if hint == JSON else with_innermost(kind, hint)


def paths_of(kind: pa.DataType, prefix: str = "") -> Iterator[str]:
    """Those that a hint can name."""
    if types.is_list(kind):
        yield from paths_of(kind.value_type, prefix)
    elif types.is_struct(kind):
        for field in kind:
            yield prefix + field.name
            yield from paths_of(field.type, f"{prefix}{field.name}.")


def unused_hint(path: str) -> str:
    return f"the type for {path} does nothing, because no record that was looked at has such a field. Its case and its path count: items.price"


def _parse(path: str, name: str) -> pa.DataType:
    plain = "".join(str(name).lower().split())
    plain = _ALIASES.get(plain, plain)
    if plain in _TYPES:
        return _TYPES[plain]
    found = _DECIMAL.fullmatch(plain)
    if found is None:
        raise SqlError("query", f"the type of {path} is '{name}', but must be decimal(DIGITS,SCALE) or one of {', '.join(_TYPES)}")
    precision = int(found[1])
    scale = int(found[2] or 0)
    if not max(scale, 1) <= precision <= DIGITS_MAX:
        raise SqlError("query", f"the type of {path} is '{name}', but a decimal has 1 to {DIGITS_MAX} digits, and no more than these after the point")
    return pa.decimal128(precision, scale)
