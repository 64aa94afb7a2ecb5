"""Adds what a JSON Schema declares to a `Shape`, so that a field has its column before any record has the field. It validates nothing."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any
from urllib.parse import unquote

from chronik._formats.text_types import Meanings
from chronik._sql import json_values
from chronik._sql.json_values import Literal
from chronik._sql.shapes import Shape
from chronik._sql.types import JSON

STEPS_MAX = 100_000
_KINDS = {"object": dict, "array": list, "string": str, "boolean": bool, "integer": int, "number": Literal}
_FORMATS = {"decimal": "decimal", "date-time": "timestamp", "date": "date", "time": "time", "uuid": "uuid"}
_ALTERNATIVES = ("allOf", "anyOf", "oneOf")


class JsonSchema:
    """`references`: other documents, by the names that `$ref` uses. The default stands for JSON without a schema."""

    type = JSON

    def __init__(self, document: Any = True, references: Mapping[str, Any] = {}) -> None:
        self._document = document
        self._references = references

    def declare(self, shape: Shape) -> None:
        _Walk(self._references).visit(shape, self._document, self._document, ())

    def meanings(self) -> Meanings | str | None:
        """What the keyword `format` says."""
        shape = Shape()
        self.declare(shape)
        return shape.meanings()

    def type_names(self, bodies: Sequence[bytes]) -> list[str | None]:
        """The title of the schema, for each value."""
        title = self._document.get("title") if isinstance(self._document, dict) else None
        return [title if isinstance(title, str) else None] * len(bodies)

    def decoder(self, wanted: Collection[str] | None) -> Callable[[bytes], Any]:
        return json_values.decoder(None if wanted is None else frozenset(wanted)).decode


class _Walk:
    def __init__(self, references: Mapping[str, Any]) -> None:
        self._references = references
        self._steps = 0

    def visit(self, shape: Shape, schema: Any, document: Any, around: tuple[int, ...]) -> None:
        """`around`: the ids of the schemas that contain this one."""
        if not isinstance(schema, dict) or shape.is_open:
            return
        self._steps += 1
        if id(schema) in around or self._steps > STEPS_MAX:
            shape.open()
            return
        around = (*around, id(schema))
        shape.kinds.update(_KINDS[name] for name in _listed(schema.get("type")) if isinstance(name, str) and name in _KINDS)
        shape.add(_listed(schema.get("enum")) + _listed([schema["const"]] if "const" in schema else None))
        shape.meaning = _FORMATS.get(str(schema.get("format")), shape.meaning)
        if isinstance(schema.get("$ref"), str):
            self.visit(shape, *self._resolve(schema["$ref"], document), around)
        for keyword in _ALTERNATIVES:
            for one in _listed(schema.get(keyword)):
                self.visit(shape, one, document, around)
        if isinstance(schema.get("properties"), dict):
            shape.kinds.add(dict)
            for name, one in schema["properties"].items():
                self.visit(shape.field(name), one, document, around)
        is_map = isinstance(schema.get("additionalProperties"), dict) or "patternProperties" in schema
        if is_map and not schema.get("properties"):
            shape.open()
        for one in _listed(schema.get("items")) + _listed(schema.get("prefixItems")):
            self.visit(shape.item(), one, document, around)

    def _resolve(self, reference: str, document: Any) -> tuple[Any, Any]:
        """The schema and its document. None for a reference that is not understood: the sample then decides."""
        name, _, pointer = reference.partition("#")
        document = self._references.get(name) if name else document
        schema = document
        for step in pointer.split("/")[1:]:
            schema = schema.get(unquote(step).replace("~1", "/").replace("~0", "~")) if isinstance(schema, dict) else None
        is_anchor = pointer and not pointer.startswith("/")
        return None if is_anchor else schema, document


def _listed(value: Any) -> list[Any]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
