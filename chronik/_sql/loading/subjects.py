"""Encodes keys and values with the latest schema of a topic's subject, as Confluent's serializers do."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from typing import Any

import msgspec
import pyarrow as pa

from chronik._formats.avro import parse_avro
from chronik._formats.errors import UnwritableError
from chronik._formats.framing import FIRST_MESSAGE, prefix_of
from chronik._formats.protobuf import parse_protobuf
from chronik._formats.schemas import referenced_texts
from chronik._sql.errors import SqlError
from chronik._sql.json_values import DECODE_ERRORS
from chronik._sql.kafka_source import Registry, lookup
from chronik._sql.loading.avro_writing import AvroRowWriter
from chronik._sql.loading.json_text import Omitted, json_texts, no_names
from chronik._sql.loading.packing import BYTES
from chronik._sql.loading.protobuf_writing import ProtobufRowWriter
from chronik._sql.loading.values import NUMBER, exact_json, values_of

_encode = msgspec.json.Encoder(decimal_format="number").encode

Path = tuple[str | int, ...]


class Subject:
    """The latest version of a subject. `described`: for the user."""

    def __init__(self, registry: Registry, name: str, latest: dict[str, Any]) -> None:
        schemas = lookup(registry.get)
        schema = schemas.schema_in(latest)
        self.described = f"version {latest['version']} of subject {name}"
        self._prefix = prefix_of(int(latest["id"]))
        self.is_json = schema.kind == "JSON"
        try:
            texts = referenced_texts(schema, schemas.version)
        except ValueError as error:
            raise SqlError("not_found", str(error)) from None
        try:
            self._write = _writer(schema.kind, schema.text, texts)
        except (*DECODE_ERRORS, LookupError, TypeError) as error:
            raise SqlError("failed", f"{self.described} cannot be used: {error}") from None

    def encode(self, array: pa.Array, omitted: Omitted = no_names) -> pa.Array:
        """Nulls stay. Raises UnwritableError."""
        rows = list(map(exact_json, json_texts(array, omitted).to_pylist())) if self.is_json else values_of(array)
        try:
            return pa.array([None if row is None else self._prefix + self._write(row) for row in rows], BYTES)
        except UnwritableError as error:
            raise UnwritableError(f"{error} ({self.described})", error.path) from None


def find_subject(registry: Registry | None, name: str) -> Subject | None:
    """None if there is no registry or no such subject. Raises SqlError."""
    if registry is None:
        return None
    try:
        latest = registry.get("subjects", name, "versions", "latest", format="serialized")
    except SqlError as error:
        if error.kind != "no_registry":
            raise
        return None
    return None if latest is None else Subject(registry, name, latest)


def _writer(kind: str, text: str, references: dict[str, str]) -> Callable[[Any], bytes]:
    if kind == "AVRO":
        return AvroRowWriter().compile(parse_avro(json.loads(text), map(json.loads, references.values())))
    if kind == "JSON":
        return _json_writer(exact_json(text), {name: exact_json(other) for name, other in references.items()})
    if kind != "PROTOBUF":
        raise ValueError(f"the format {kind} is not supported")
    descriptor = parse_protobuf(text, references).at((0,))
    writer = ProtobufRowWriter()
    return lambda value: FIRST_MESSAGE + writer.write(descriptor, value)


def _json_writer(document: Any, references: dict[str, Any]) -> Callable[[Any], bytes]:
    """A row cannot tell a null from a missing field, so both forms are tried. A registry of its own keeps the validator off the network."""
    from jsonschema import Draft7Validator, validators
    from jsonschema.exceptions import best_match
    from referencing import Registry as Documents
    from referencing import Resource
    from referencing.exceptions import Unresolvable
    from referencing.jsonschema import DRAFT7

    known: Documents[Any] = Documents().with_resources((name, Resource.from_contents(one, DRAFT7)) for name, one in references.items())
    validator = validators.validator_for(document, Draft7Validator)(document, registry=known)

    def write(value: Any) -> bytes:
        sparse = _without_nulls(value)
        try:
            for form in (value, sparse, _without_nulls(value, keeps_points=False)):
                if validator.is_valid(form):
                    return _encode(form)
            for form in (value, sparse):
                retyped = _retyped(form, dict(_other_forms(validator.iter_errors(form))), ())
                if validator.is_valid(retyped):
                    return _encode(retyped)
        except Unresolvable as error:
            raise UnwritableError(f"the schema refers to {error.ref}, which is not among its references") from None
        failure = best_match(validator.iter_errors(retyped))
        raise UnwritableError(failure.message[:200], ".".join(map(str, failure.absolute_path)))

    return write


def _other_forms(errors: Iterable[Any]) -> Iterator[tuple[Path, Any]]:
    """The text of each number where the schema wants one, and the reverse, because a CSV file cannot say which it has.

    A fraction is taken only for the format decimal, as that of `chronik.Topic`: a file's 1.5 may have become 1.50.
    """
    for error in errors:
        yield from _other_forms(error.context)
        if error.validator != "type":
            continue
        value = error.instance
        wanted = {error.validator_value} if isinstance(error.validator_value, str) else set(error.validator_value)
        is_price = type(value) is Decimal and error.schema.get("format") == "decimal"
        if "string" in wanted and (is_price or type(value) is int):
            yield tuple(error.absolute_path), format(Decimal(value), "f")
        elif wanted & {"integer", "number"} and isinstance(value, str) and NUMBER.fullmatch(value):
            yield tuple(error.absolute_path), exact_json(value)


def _retyped(value: Any, forms: Mapping[Path, Any], path: Path) -> Any:
    if isinstance(value, dict):
        return {name: _retyped(item, forms, (*path, name)) for name, item in value.items()}
    if isinstance(value, list):
        return [_retyped(item, forms, (*path, index)) for index, item in enumerate(value)]
    return forms.get(path, value)


def _without_nulls(value: Any, keeps_points: bool = True) -> Any:
    """pandas makes floats of integers with nulls. Without `keeps_points` they are integers again."""
    if isinstance(value, dict):
        return {name: _without_nulls(item, keeps_points) for name, item in value.items() if item is not None}
    if isinstance(value, list):
        return [_without_nulls(item, keeps_points) for item in value]
    return int(value) if not keeps_points and isinstance(value, Decimal) and value == value.to_integral_value() else value
