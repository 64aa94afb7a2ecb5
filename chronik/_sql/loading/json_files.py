"""Reads JSON files as rows, with the types that a topic of the same values would have: all digits stay, and a text stays a text.

A file has one value on each line, or one array, or one object.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Any

import msgspec
import pyarrow as pa
from pyarrow import types

from chronik._sql import json_values
from chronik._sql.arrays import convert
from chronik._sql.errors import SqlError
from chronik._sql.loading.reading import Part, Reading, Rows
from chronik._sql.loading.text_files import open_text
from chronik._sql.shapes import Shape
from chronik._sql.types import JSON, for_sql, settled

BATCH_ROWS = 4096
_ITEMS = msgspec.json.Decoder(list[msgspec.Raw])


def json_rows(paths: Sequence[str], reading: Reading) -> Rows:
    """Values that are not all objects, or whose names SQL cannot tell apart, are whole in `_value`. Raises SqlError."""
    shape = Shape()
    rows = 0
    for _, values in chain.from_iterable(_batches(path, checks_names=True) for path in paths):
        shape.add(values)
        rows += len(values)
        reading.progress(rows)
        if None in values:
            shape.open()
    kind = _exact(settled(shape.type()))
    if types.is_struct(kind):
        kind = pa.struct({field.name: JSON if field.name in reading.key and _has_fractions(field.type) else field.type for field in kind})
    else:
        kind = JSON
        if rows:
            reading.note(f"the values of {paths[0]} are not objects whose fields can be columns, so each is whole in the column _value")
    schema = pa.schema({"_value": JSON} if kind == JSON else kind)

    def parts() -> Iterator[Part]:
        for path in paths:
            for texts, values in _batches(path, checks_names=False):
                written = pa.array(texts, pa.string())
                whole = pa.record_batch([pa.ExtensionArray.from_storage(JSON, written)], schema=schema) if kind == JSON else None
                yield Part(path, _converted(values, kind, schema) if whole is None else whole, written)

    return Rows(schema, parts(), is_whole=kind == JSON, objects=() if kind == JSON else list(shape.objects()))


def _has_fractions(kind: pa.DataType) -> bool:
    """Such a column does not keep how its numbers were written, which matters for a key."""
    return bool(types.is_floating(kind) or (types.is_decimal(kind) and kind.scale))


def _exact(kind: pa.DataType) -> pa.DataType:
    """JSON where SQL would rename a field."""
    if types.is_list(kind):
        return pa.list_(_exact(kind.value_type))
    if not types.is_struct(kind):
        return kind
    return pa.struct({field.name: _exact(field.type) for field in kind}) if for_sql(kind).names == kind.names else JSON


def _converted(values: list[Any], kind: pa.DataType, schema: pa.Schema) -> pa.RecordBatch:
    array, problems = convert(values, JSON, kind)
    for problem in problems.values():
        raise SqlError("failed", f"a value cannot be kept exactly, or the file has changed while it was read: value{problem}")
    return pa.record_batch(array.flatten(), schema=schema)


def _batches(path: str, checks_names: bool) -> Iterator[tuple[list[str], list[Any]]]:
    """Yield texts and their values. `checks_names`: refuse an object that has a name twice."""
    pairs = _values(path, checks_names)
    while batch := list(islice(pairs, BATCH_ROWS)):
        yield [text for text, _ in batch], [value for _, value in batch]


def _values(path: str, checks_names: bool) -> Iterator[tuple[str, Any]]:
    with open_text(path, None, "save it as UTF-8") as text:
        lines = ((number, line) for number, line in enumerate(text, 1) if not line.isspace())
        head = list(islice(lines, 2))
        if not head:
            raise SqlError("failed", f"{path} is empty")
        _, first = head[0]
        if _is_json(first) and (len(head) > 1 or not first.lstrip().startswith("[")):
            for number, line in chain(head, lines):
                yield line.strip(), _decoded(line, path, number, checks_names)
            return
    with open_text(path, None, "save it as UTF-8") as text:
        document = text.read()
    if not document.lstrip().startswith("["):
        yield _on_one_line(document, _decoded(document, path, 1, checks_names))
        return
    try:
        items = _ITEMS.decode(document)
    except json_values.DECODE_ERRORS as error:
        raise _malformed(document, path, 1, error) from None
    for index, item in enumerate(items, 1):
        written = bytes(item).decode()
        yield _on_one_line(written, _decoded(written, f"{path}, item {index}", None, checks_names))


def _on_one_line(text: str, value: Any) -> tuple[str, Any]:
    """An indented text loses the spaces between its tokens."""
    return msgspec.json.format(text, indent=-1) if "\n" in text else text, value


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except json_values.DECODE_ERRORS:
        return False
    return True


def _decoded(text: str, path: str, line: int | None, checks_names: bool) -> Any:
    """A decoder keeps only the last value of a name. Then the value has fewer colons than its text, and the slower parser looks."""
    try:
        value = json_values.decoder().decode(text)
        if checks_names and ("\\u" in text or json_values.encode(value).count(b":") != text.count(":")):
            json.loads(text, object_pairs_hook=_check_names, parse_int=str, parse_float=str)
    except json_values.DECODE_ERRORS as error:
        raise _malformed(text, path, line, error) from None
    return value


def _check_names(pairs: list[tuple[str, Any]]) -> None:
    names = [name for name, _ in pairs]
    if len(set(names)) < len(names):
        raise ValueError(f"an object has the name {next(name for name in names if names.count(name) > 1)} twice")


def _malformed(text: str, path: str, line: int | None, error: Exception) -> SqlError:
    """Python's parser knows the line, and accepts NaN."""
    reason = str(error)
    try:
        json.loads(text, parse_int=str, parse_constant=_refuse_constant)
    except json.JSONDecodeError as found:
        line = line and line + min(found.lineno, text.rstrip().count("\n") + 1) - 1
        reason = f"it is not JSON at column {found.colno}: {found.msg}. A file has one value on each line, or one array"
    except (ValueError, RecursionError) as found:
        reason = str(found)
    return SqlError("failed", f"{path}{f', line {line}' if line else ''}: {reason}")


def _refuse_constant(name: str) -> None:
    raise ValueError(f"JSON has no {name}; write null instead")
