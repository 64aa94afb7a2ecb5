"""Builds the SQL that writes the values of a result as JSON, with all their digits."""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import count
from typing import Any

_FLOATS = ("float", "double")
_INTEGERS = {f"{sign}{size}" for sign in ("", "u") for size in ("tinyint", "smallint", "integer", "bigint", "hugeint")}
NUMBERS = {*_FLOATS, *_INTEGERS, "decimal"}
"""The ids of DuckDB's types."""


def json_text(value: str, kind: Any, depth: int = 0) -> str:
    """SQL for the JSON text of a value. DuckDB's to_json rounds the numbers of JSON inside a struct, and writes NaN without quotes."""
    item = f"item_{depth}"
    if str(kind) == "JSON":
        text = f"regexp_replace({value}::varchar, '[\\r\\n]', ' ', 'g')"
    elif kind.id in _FLOATS:
        special = f"""case when isnan({value}) then '"NaN"' when {value} > 0 then '"Infinity"' when {value} < 0 then '"-Infinity"' end"""
        text = f"case when isfinite({value}) then {value}::varchar else {special} end"
    elif kind.id in NUMBERS:
        text = f"{value}::varchar"
    elif kind.id == "blob":
        text = f"""'"' || base64({value}) || '"'"""
    elif kind.id == "struct" and all(name for name, _ in kind.children):
        fields = [(name, json_text(f"struct_extract_at({value}, {number})", one, depth)) for number, (name, one) in enumerate(kind.children, 1)]
        text = f"case when {value} is not null then {json_object(fields)} end"
    elif kind.id in ("list", "array"):
        text = f"'[' || array_to_string(list_transform({value}, lambda {item}: {json_text(item, kind.children[0][1], depth + 1)}), ',') || ']'"
    elif kind.id == "map":
        pair = f"to_json({item}.key::varchar) || ':' || {json_text(f'{item}.value', kind.children[1][1], depth + 1)}"
        text = f"'{{' || array_to_string(list_transform(map_entries({value}), lambda {item}: {pair}), ',') || '}}'"
    else:
        text = f"to_json({value})::varchar"
    return f"coalesce({text}, 'null')"


def distinct_names(names: Sequence[str]) -> list[str]:
    """A join may have a name twice, and an object must not."""
    found: dict[str, None] = {}
    for name in names:
        numbered = (f"{name}_{number}" for number in count(1))
        found[next(one for one in numbered if one not in found and one not in names) if name in found else name] = None
    return list(found)


def json_object(fields: Sequence[tuple[str, str]]) -> str:
    pairs = [f"{_string(json.dumps(name, ensure_ascii=False) + ':')}, {value}" for name, value in fields]
    return "concat('{', " + ", ',', ".join(pairs or ["''"]) + ", '}')"


def _string(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
