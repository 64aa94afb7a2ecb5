"""Says where a load stores something else than its columns suggest: names with a meaning, names that SQL has changed, and Kafka Connect's JSON."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence

import pyarrow as pa
from pyarrow import types

from chronik._sql.columns import column_names, content_of
from chronik._sql.errors import SqlError
from chronik._sql.loading.json_text import leaf_types
from chronik._sql.types import JSON

_MEANINGS = {
    "_key": "is the record's key",
    "_value": "is the whole value, and a null in it is a tombstone",
    "_timestamp": "is the record's time",
    "_headers": "is the record's headers",
    "_tombstone": "deletes the value where it is true",
}
_NUMBERED = re.compile(r"(.*)_\d+", re.DOTALL)


def special_columns(schema: pa.Schema, foreign: Collection[str], key: Sequence[str]) -> Iterator[str]:
    """`foreign`: columns that come from no topic, so that whoever named them may not have meant this."""
    fields = {field.name for field in content_of(schema)} - {"_value"}
    meanings = _MEANINGS | ({"_key": "is left out"} if key else {}) | dict.fromkeys(set(key) - {"_value"}, "is only in the key")
    said = [f"{name} {meanings.get(name, 'is left out')}" for name in schema.names if name in foreign and name not in fields]
    if said:
        yield f"columns that every topic has do not become fields: {'; '.join(said)}. To store one as a field, rename it"


def changed_names(schema: pa.Schema, renamed: Mapping[str, str]) -> Iterator[str]:
    """`renamed`: by its name in SQL, the name in the data."""
    present = {name for names in _names_by_level(pa.struct(content_of(schema))) for name in names}
    for name, source in renamed.items():
        if name in present:
            yield f"the field {source!r} is stored as {name}, its name in SQL. To keep all names, select whole rows: from NAME where …"


def seemingly_renamed(schema: pa.Schema) -> dict[str, str]:
    """For rows whose origin is unknown: names as SQL makes them for a field that it cannot tell from another."""
    found = {}
    for names in _names_by_level(pa.struct(content_of(schema))):
        lowered = {name.lower() for name in names}
        for match in filter(None, map(_NUMBERED.fullmatch, names)):
            stem = match[1]
            if (stem not in names and stem.lower() in lowered) or ("_offset" in schema.names and column_names([stem]) != [stem]):
                found[match[0]] = stem
    return found


def _names_by_level(kind: pa.DataType) -> Iterator[list[str]]:
    if types.is_struct(kind):
        yield kind.names
    for index in range(kind.num_fields):
        yield from _names_by_level(kind.field(index).type)


def check_fits_its_schema(schema: pa.Schema) -> None:
    """A query gives Kafka Connect's dates and decimals their types. As JSON they would contradict the schema beside them. Raises SqlError."""
    if not {"schema", "payload"} <= set(schema.names):
        return
    described = schema.field("schema").type
    is_envelope = described == JSON or (types.is_struct(described) and "fields" in described.names)
    if is_envelope and any(types.is_temporal(leaf) or types.is_decimal(leaf) for leaf in leaf_types(schema.field("payload").type)):
        advice = "copy whole records with a query such as `from TOPIC where …`, or leave the column schema out"
        raise SqlError("query", f"the dates and decimals in payload would not be written as the column schema says to Kafka Connect; {advice}")
