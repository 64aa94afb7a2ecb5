"""Avro schemas, parsed by fastavro."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Self

import msgspec
from fastavro.schema import SchemaParseException, UnknownType, parse_schema

from gateway.registry.errors import invalid_schema
from gateway.registry.formats import avro_data
from gateway.registry.formats.api import Parsed, read_json, sorted_json
from gateway.registry.formats.avro_compatibility import Resolution
from gateway.registry.formats.avro_rewriting import definitions, inlined, without_invalid_decimals
from gateway.registry.formats.avro_spelling import normalize, without_comments
from gateway.registry.formats.avro_types import NAMED, Names, branches, name_of, resolve
from gateway.registry.formats.json_form import JsonForm

_NAME = re.compile(r"[^\W\d]\w*")


class AvroSchema(Parsed):
    def __init__(self, text: str, imports: Mapping[str, AvroSchema]) -> None:
        text = without_comments(text)
        document = read_json(text)
        self.names: Names = {name: one for other in imports.values() for name, one in other.names.items()}
        self._definitions: Names = {name: one for other in imports.values() for name, one in other._definitions.items()}
        try:
            self._document = normalize(document, "")
            self.root = parse_schema(without_invalid_decimals(self._document), self.names, _write_hint=False, _ignore_default_error=True)
        except UnknownType as error:
            raise invalid_schema(f"the type {error.name} is not defined; define it, or add a reference") from None
        except KeyError as error:
            raise invalid_schema(f"a type or field lacks {error}") from None
        except (SchemaParseException, ValueError, TypeError, AttributeError, OverflowError) as error:
            raise invalid_schema(error) from None
        self._definitions |= definitions(self._document)
        self.identity = self.normalized = sorted_json(self._document)
        self.text = self.normalized if isinstance(self._document, str) else msgspec.json.format(text, indent=-1)

    def resolved(self) -> str:
        return sorted_json(inlined(self._document, self._definitions))

    def stores_literally(self, word: str) -> bool:
        """Strings are stored as they are. Numbers, names, symbols and JSON's punctuation are not."""
        is_text = re.fullmatch(r"[\w@/-][\w .@/-]*", word, re.ASCII) and word.strip("0123456789.e-")
        return bool(is_text) and word not in f"{self.resolved().lower()} true false null nan -infinity"

    def record_name(self, data: bytes) -> tuple[str, int]:
        """A type without a name has that of its kind, such as "string", as in Confluent's serializers. A union has none."""
        return "" if isinstance(self.root, list) else name_of(resolve(self.root, self.names)), 0

    def check_new(self) -> None:
        self._check(self.root, "the schema")

    def _check(self, schema: Any, where: str) -> None:
        """The rules of the specification that fastavro does not check, or only in part."""
        if isinstance(schema, str):
            return
        schema = resolve(schema, self.names)
        kind = schema["type"]
        if kind in NAMED:
            _check_name(schema["name"].rpartition(".")[2])
        if kind == "union":
            _check_unique(map(name_of, branches(schema, self.names)), f"the union in {where}")
            for branch in schema["branches"]:
                self._check(branch, where)
        elif kind in ("array", "map"):
            self._check(schema["items" if kind == "array" else "values"], where)
        elif kind == "record":
            _check_unique((field["name"] for field in schema["fields"]), f"record {schema['name']}")
            for field in schema["fields"]:
                _check_name(field["name"])
                path = f"{schema['name']}.{field['name']}"
                self._check(field["type"], path)
                if "default" in field and not avro_data.is_default(field["default"], field["type"], self.names):
                    raise invalid_schema(f"the default of {path} does not have the type of the field; correct it, or set validateNewSchemas to false")

    def problems_reading(self, writer: Self, lenient: bool) -> list[str]:
        return Resolution(self.names, writer.names).problems(self.root, writer.root)

    def encode(self, value: Any, message: str | None, form: JsonForm = JsonForm.READABLE) -> bytes:
        return avro_data.encode(value, self.root, self.names, form)

    def decode(self, data: bytes, form: JsonForm = JsonForm.READABLE) -> tuple[Any, None]:
        return avro_data.decode(data, self.root, self.names, form), None


def _check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise invalid_schema(f"'{name}' is no name; use letters, digits and _")


def _check_unique(names: Iterable[str], where: str) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            raise invalid_schema(f"{where} contains {name} twice")
