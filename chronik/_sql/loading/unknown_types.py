"""Names the columns whose type has a meaning that a load does not know. Their records get only the numbers or bytes that stand for the values."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa

_EXTENSION = b"ARROW:extension:name"
_KNOWN = ("arrow.json", "arrow.uuid", "arrow.bool8")
_ONLY_OF_PANDAS = ("period", "interval")


def unknown_types(schema: pa.Schema) -> dict[str, str]:
    """By the name of a column, the name of such a type in it. Some writers note a type only in the metadata of pandas."""
    described = (schema.pandas_metadata or {}).get("columns", ())
    of_pandas = {one.get("field_name"): str(one.get("numpy_type")) for one in described}
    found = {name: f"{of_pandas[name]} of pandas" for name in schema.names if of_pandas.get(name, "").startswith(_ONLY_OF_PANDAS)}
    return {field.name: name for field in schema for name in _extensions(field) if name not in _KNOWN} | found


def _extensions(field: pa.Field) -> Iterator[str]:
    """Arrow keeps the name in the metadata, unless a library has registered the type."""
    if isinstance(field.type, pa.BaseExtensionType):
        yield field.type.extension_name
    elif _EXTENSION in (field.metadata or {}):
        yield field.metadata[_EXTENSION].decode(errors="replace")
    for index in range(field.type.num_fields):
        yield from _extensions(field.type.field(index))


def about_unknown_type(column: str, kind: str) -> str:
    return f"column {column} has the type {kind}, which Chronik does not know. It sees only the numbers or bytes behind it; convert it to text first"
