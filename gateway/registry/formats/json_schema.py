"""JSON Schema, drafts 4 to 2020-12, checked by jsonschema. A `$ref` is found in the schema and its references, and is never downloaded."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from fractions import Fraction
from functools import cached_property, partial
from typing import Any, Self

import msgspec
from jsonschema import Draft4Validator, Draft6Validator, Draft7Validator, validators
from jsonschema.exceptions import SchemaError, UnknownType, ValidationError, best_match
from referencing import Registry, Resource
from referencing.exceptions import Unresolvable
from referencing.jsonschema import DRAFT7, specification_with

from chronik._formats import exact_json
from gateway.registry.errors import DataError, invalid_schema
from gateway.registry.formats.api import Parsed, read_json, sorted_json
from gateway.registry.formats.json_compatibility import Comparison, Node
from gateway.registry.formats.json_defaults import with_defaults
from gateway.registry.formats.json_form import JsonForm
from gateway.registry.formats.json_keywords import search

EXPONENT_MAX = 1000
_DECODER = msgspec.json.Decoder(float_hook=exact_json.Number)
_MALFORMED = (TypeError, AttributeError, ValueError, LookupError, ArithmeticError, Unresolvable, UnknownType, re.error)
"""What the libraries raise for a keyword with a value of the wrong type."""


class JsonSchema(Parsed):
    def __init__(self, text: str, imports: Mapping[str, JsonSchema]) -> None:
        self._document = read_json(text)
        if not isinstance(self._document, dict | bool):
            raise invalid_schema("a JSON Schema is an object, true or false")
        self.text = msgspec.json.format(text, indent=-1)
        self.identity = self.normalized = sorted_json(self._document)
        self._imported: dict[str, JsonSchema] = {}
        for name, other in imports.items():
            self._imported |= other._imported | {name: other}
        try:
            self._draft: Any = validators.validator_for(self._document, default=Draft7Validator)
            self._specification = specification_with(self._draft.META_SCHEMA["$schema"], DRAFT7)
            self._resource: Resource[Any] = self._specification.create_resource(self._document)
            registry = _registry_of({name: other._resource for name, other in self._imported.items()})
            self._root = Node(self._document, registry.resolver_with_root(self._resource))
        except _MALFORMED:
            raise invalid_schema("$schema and $id must be URIs") from None

    @cached_property
    def _exact(self) -> Resource[Any]:
        return self._specification.create_resource(json.loads(self.text, parse_float=_rational))

    @cached_property
    def _validator(self) -> Any:
        registry = _registry_of({name: other._exact for name, other in self._imported.items()})
        return validators.extend(self._draft, {"pattern": _pattern})(self._exact.contents, registry=registry)  # type: ignore[no-untyped-call]

    def record_name(self, data: bytes) -> tuple[str, int]:
        return str(self._document.get("title", "")) if isinstance(self._document, dict) else "", 0

    def check_new(self) -> None:
        try:
            self._draft.check_schema(self._document, format_checker=None)
            _check_references(self._resource, self._root.resolver)
        except SchemaError as error:
            raise invalid_schema(f"{error.json_path}: {error.message}") from None
        except _MALFORMED as error:
            raise invalid_schema(error) from None

    def problems_reading(self, writer: Self, lenient: bool) -> list[str]:
        try:
            return Comparison(lenient).problems(self._root, writer._root, "$")
        except _MALFORMED as error:
            return [f"one of the schemas is malformed ({str(error)[:200]})"]

    def encode(self, value: Any, message: str | None, form: JsonForm = JsonForm.READABLE) -> bytes:
        if form is JsonForm.STANDARD and self._has_defaults:
            with suppress(DataError, RecursionError, *_MALFORMED):  # a default that does not fit must not cost a valid record
                return self.encode(with_defaults(value, self._document, self._root.resolver), message)
        data = exact_json.encode(value)
        self.validate(data)
        return data

    @cached_property
    def _has_defaults(self) -> bool:
        is_old_draft = self._draft in (Draft4Validator, Draft6Validator, Draft7Validator)
        return is_old_draft and any('"default"' in one.text for one in (self, *self._imported.values()))

    def validate(self, data: bytes) -> None:
        number = _Fraction if self._draft is Draft4Validator else _rational  # 1.0 is an integer only in later drafts
        try:
            value = json.loads(data.decode(), parse_float=number, parse_constant=exact_json.refuse_constant)
        except ValueError as error:
            raise DataError(f"it cannot be read as JSON: {error}") from None
        try:
            problem = best_match(self._validator.iter_errors(value))
        except _MALFORMED as error:
            raise DataError(f"the schema cannot be applied: {str(error)[:200]}") from None
        if problem is not None:
            raise DataError(f"{problem.json_path}: {problem.message[:500]}")

    def decode(self, data: bytes, form: JsonForm = JsonForm.READABLE) -> tuple[Any, None]:
        try:
            return _DECODER.decode(data), None
        except (msgspec.DecodeError, UnicodeError, ArithmeticError) as error:
            raise DataError(str(error)) from None


class _Fraction(Fraction):
    """Makes the library's bounds and `multipleOf` exact. Its messages show the number as it was written."""

    _text: str

    def __new__(cls, text: str) -> Self:
        if abs(int(text.lower().partition("e")[2] or 0)) > EXPONENT_MAX:
            raise ValueError(f"the exponent of {text[:60]} is beyond {EXPONENT_MAX}")
        number = super().__new__(cls, text)
        number._text = text
        return number

    def __repr__(self) -> str:
        return self._text

    __str__ = __repr__


def _rational(text: str) -> Fraction | int:
    number = _Fraction(text)
    return number.numerator if number.denominator == 1 else number


def _registry_of(imported: dict[str, Resource[Any]]) -> Registry[Any]:
    empty: Registry[Any] = Registry(retrieve=partial(_retrieve, imported))  # type: ignore[call-arg]
    return empty.with_resources(imported.items())


def _retrieve(imported: dict[str, Resource[Any]], uri: str) -> Resource[Any]:
    """A reference whose name is relative to an `$id`, or the schema of a draft."""
    names = [name for name in imported if f"/{uri}".endswith(f"/{name.lstrip('./')}")]
    if names:
        return imported[max(names, key=len)]
    draft = validators.validator_for({"$schema": uri}, default=None)  # type: ignore[arg-type]
    if draft is None:
        raise KeyError(uri)
    return Resource.from_contents(draft.META_SCHEMA)


def _check_references(resource: Resource[Any], resolver: Any) -> None:
    if not isinstance(resource.contents, dict):
        return
    if target := resource.contents.get("$ref"):
        try:
            resolver.lookup(target)
        except Unresolvable:
            raise invalid_schema(f"$ref '{target}' is neither in the schema nor in its references; nothing is downloaded") from None
    for inner in resource.subresources():
        if isinstance(inner.contents, dict):
            _check_references(inner, resolver.in_subresource(inner))


def _pattern(_validator: Any, pattern: str, value: Any, _schema: Any) -> Iterator[ValidationError]:
    if isinstance(value, str):
        found = search(pattern, value)
        if not (re.search(pattern, value) if found is None else found):
            yield ValidationError(f"{value[:60]!r} does not match {pattern!r}")
