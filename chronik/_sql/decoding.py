"""Decodes the keys or the values of a chunk of records, in groups that have one writer each."""

from __future__ import annotations

from codecs import BOM_UTF8
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, Literal, NamedTuple

from chronik._formats.framing import HEADERS, ID_BYTES, id_of, read_position, schema_name, split
from chronik._sql import connect_json, json_values
from chronik._sql.arrays import Problems
from chronik._sql.json_schema import JsonSchema
from chronik._sql.json_values import DECODE_ERRORS, are_rows
from chronik._sql.protobuf import ProtobufSchema
from chronik._sql.records import Records, read_headers
from chronik._sql.writers import PLAIN_JSON, Writer, Writers

Part = Literal["key", "value"]
NO_ID = b""


class Framed(NamedTuple):
    """The records at `indexes` name the same schema, or with NO_ID none. `bodies`: their data after the id."""

    schema_id: bytes
    indexes: Sequence[int]
    bodies: Sequence[bytes]


class Group(NamedTuple):
    writer: Writer
    indexes: Sequence[int]
    values: list[Any]


def split_by_schema(records: Records, part: Part) -> list[Framed]:
    """Leaves out nulls."""
    datas: list[Any] = records.keys if part == "key" else records.values
    in_headers = _ids_in_headers(records, HEADERS[part])
    if not in_headers and None not in datas:
        lowest = min(datas)
        if lowest[:1] > b"\0":
            return [Framed(NO_ID, range(len(datas)), datas)]
        if len(lowest) >= ID_BYTES and max(datas)[:ID_BYTES] == lowest[:ID_BYTES]:
            return [Framed(lowest[:ID_BYTES], range(len(datas)), [data[ID_BYTES:] for data in datas])]
    indexes: dict[bytes, list[int]] = defaultdict(list)
    bodies: dict[bytes, list[bytes]] = defaultdict(list)
    for index, data in enumerate(datas):
        if data is None:
            continue
        schema_id, body = split(in_headers.get(index), data)
        indexes[schema_id].append(index)
        bodies[schema_id].append(body)
    return [Framed(schema_id, indexes[schema_id], bodies[schema_id]) for schema_id in indexes]


def _ids_in_headers(records: Records, name: str) -> dict[int, bytes]:
    """By index, the headers that have an id."""
    if not any(records.headers):
        return {}
    found = {}
    encoded = name.encode()
    for index, headers in enumerate(records.headers):
        if headers is not None and encoded in headers:
            header = dict(read_headers(headers)).get(name) or b""
            if id_of(header, b""):
                found[index] = header
    return found


def maybe_json_lines(records: Records, wanted: Collection[str] | None, known: frozenset[str] | None = None) -> Group | None:
    """The fast way for a chunk whose values are all JSON objects without a schema: they are decoded as the lines of one text.

    In valid JSON, "}", a line break and "{" can only lie between two values. So with as many values as records, each record is one of them.
    `known`: as for `json_values.decoder`.
    """
    text = records.values_as_lines(b"{", b"}")
    if text is None or _ids_in_headers(records, HEADERS["value"]) or connect_json.may_have_payloads(text, wanted):
        return None
    try:
        values = json_values.decoder(None if wanted is None else frozenset(wanted), known).decode_lines(text)
    except DECODE_ERRORS:
        return None
    return Group(PLAIN_JSON, range(len(values)), values) if len(values) == len(records) else None


def decode(writers: Writers, framed: Framed, wanted: Collection[str] | None, problems: Problems) -> Iterator[Group]:
    """Data without an id is taken as a JSON object. What cannot be decoded is in no group, and is added to `problems`."""
    try:
        parsed = writers.by_id(framed.schema_id) if framed.schema_id else PLAIN_JSON
    except ValueError as error:
        problems |= dict.fromkeys(framed.indexes, f": {error}")
        return
    if not isinstance(parsed, ProtobufSchema):
        yield _decode_all(parsed, framed.indexes, framed.bodies, wanted, problems)
        return
    for position, (indexes, bodies) in _by_message(framed, problems).items():
        try:
            message = writers.message(parsed, position)
        except ValueError as error:
            problems |= dict.fromkeys(indexes, f": {error}")
            continue
        yield _decode_all(message, indexes, bodies, wanted, problems)


def _by_message(framed: Framed, problems: Problems) -> dict[tuple[int, ...], tuple[list[int], list[bytes]]]:
    found: dict[tuple[int, ...], tuple[list[int], list[bytes]]] = defaultdict(lambda: ([], []))
    for index, body in zip(framed.indexes, framed.bodies, strict=True):
        try:
            position, size = read_position(body)
        except ValueError as error:
            problems[index] = f": {error}"
            continue
        indexes, bodies = found[position]
        indexes.append(index)
        bodies.append(body[size:])
    return found


def _decode_all(writer: Writer, indexes: Sequence[int], bodies: Sequence[bytes], wanted: Collection[str] | None, problems: Problems) -> Group:
    is_json = isinstance(writer, JsonSchema)
    skips_damage = is_json and wanted is not None and not is_utf8(b"\n".join(bodies))  # the text of a skipped field is not checked
    has_payloads = writer is PLAIN_JSON and connect_json.may_have_payloads(b"\n".join(bodies), wanted)
    decoder = (connect_json.decoder if has_payloads else writer.decoder)(None if skips_damage else wanted)
    try:
        return _only_objects(Group(writer, indexes, list(map(decoder, bodies))), problems)
    except DECODE_ERRORS:
        pass
    decoded = []
    values = []
    for index, body in zip(indexes, bodies, strict=True):
        try:
            values.append(_decode_json(decoder, body, wanted, index, problems) if is_json else decoder(body))
            decoded.append(index)
        except DECODE_ERRORS as error:
            problems[index] = _why_not_json(body, error) if writer is PLAIN_JSON else f": {error}"
    return _only_objects(Group(writer, decoded, values), problems)


def _decode_json(decoder: Callable[[bytes], Any], body: bytes, wanted: Collection[str] | None, index: int, problems: Problems) -> Any:
    """Takes a byte order mark, and NaN or Infinity in an object. These are null, and a problem of their field only."""
    body = body.removeprefix(BOM_UTF8)
    if not (body.lstrip().startswith(b"{") and (b"NaN" in body or b"Infinity" in body)):
        return decoder(body)
    with_nulls = json_values.replace_not_finite(body, b"null")
    nulls, zeros = map(json_values.decoder().decode, (with_nulls, json_values.replace_not_finite(body, b"0")))
    for name in nulls:
        if nulls[name] != zeros[name] and (wanted is None or name in wanted):
            problems.setdefault(index, f".{name}: JSON has no NaN or Infinity, although Python's json.dumps writes them; write null instead")
    return decoder(with_nulls)


def _why_not_json(body: bytes, error: Exception) -> str:
    return f": it is not a JSON object: {error}" if body.lstrip().startswith(b"{") else ": it is not a JSON object"


def _only_objects(group: Group, problems: Problems) -> Group:
    """Without a schema, 17 or "a" is text that happens to be JSON."""
    if group.writer is not PLAIN_JSON or are_rows(group.values) or set(map(type, group.values)) <= {dict}:
        return group
    pairs = list(zip(group.indexes, group.values, strict=True))
    problems |= {index: ": it is not a JSON object" for index, value in pairs if type(value) is not dict}
    return Group(group.writer, [index for index, value in pairs if type(value) is dict], [value for _, value in pairs if type(value) is dict])


def schemas_of(writers: Writers, records: Records) -> tuple[list[str | None], list[str | None]]:
    """For each value, the id or guid of its schema, and the name of its type. Decodes nothing; other columns report what is wrong."""
    ids: list[str | None] = [None] * len(records)
    names = ids.copy()
    for framed in split_by_schema(records, "value"):
        if framed.schema_id:
            schema_id = str(schema_name(framed.schema_id))
            for index, name in zip(framed.indexes, _type_names(writers, framed), strict=True):
                ids[index] = schema_id
                names[index] = name
    return ids, names


def _type_names(writers: Writers, framed: Framed) -> list[str | None]:
    try:
        parsed = writers.by_id(framed.schema_id)
    except ValueError:
        return [None] * len(framed.indexes)
    if not isinstance(parsed, ProtobufSchema):
        return parsed.type_names(framed.bodies)
    names: dict[int, str] = {}
    for position, (indexes, _) in _by_message(framed, {}).items():
        with suppress(ValueError):
            names |= dict.fromkeys(indexes, writers.message(parsed, position).name)
    return list(map(names.get, framed.indexes))


def is_utf8(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True
