"""Checks that one JSON Schema accepts every document that another one accepts. What cannot be shown keyword by keyword is incompatible.

Two exceptions follow Confluent: `oneOf` counts as `anyOf`, and a required property with a default may be missing. The lenient policy also assumes
that writers send only the properties that they declare, and that readers ignore others.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from referencing.jsonschema import DRAFT202012

from gateway.registry.formats.api import Budget
from gateway.registry.formats.json_keywords import narrowed, search, types_of

PROBLEMS_MAX = 20
_CHOICES = ("anyOf", "oneOf")
_OPEN = 'the data may have any value here, because its object is open; use "additionalProperties": false, or the policy LENIENT'


class Node(NamedTuple):
    """A part of a schema, and the resolver of its `$ref`."""

    schema: Any
    resolver: Any

    def child(self, schema: Any) -> Node:
        if isinstance(schema, dict) and "$id" in schema:
            return Node(schema, self.resolver.in_subresource(DRAFT202012.create_resource(schema)))
        return Node(schema, self.resolver)

    def get(self, *keywords: str) -> Node:
        """The schema of the first keyword that is present; without one, the schema that allows everything."""
        return self.child(next((self.schema[name] for name in keywords if name in self.schema), True))

    def target(self) -> Node:
        """The schema that a mere `$ref` names. All references to it then share one comparison."""
        if not isinstance(self.schema, dict) or self.schema.keys() - {"title", "description", "$comment"} != {"$ref"}:
            return self
        found = self.resolver.lookup(self.schema["$ref"])
        return Node(found.contents, found.resolver).target()

    def without(self, *keywords: str) -> Node:
        return Node({name: value for name, value in self.schema.items() if name not in keywords}, self.resolver)


class Comparison:
    """One comparison of two schemas. A writer is a list of nodes that all hold, as in `allOf`."""

    def __init__(self, lenient: bool) -> None:
        self._lenient = lenient
        self._budget = Budget()
        self._results: dict[tuple[int, ...], list[str]] = {}
        self._reused: set[tuple[int, ...]] = set()
        self._alive: list[object] = []  # keeps the ids in `_results` unique

    def problems(self, reader: Node, writer: Node, path: str) -> list[str]:
        return self._compare(reader, [writer], path)

    def _compare(self, reader: Node, writers: list[Node], path: str) -> list[str]:
        """A pair that is reached again while it is compared counts as compatible. If it is not, the results that relied on that are dropped."""
        self._budget.spend()
        reader, writers = reader.target(), [one.target() for one in writers]
        key = (id(reader.schema), *sorted({id(one.schema) for one in writers}))
        if key in self._results:
            self._reused.add(key)
            return self._results[key]
        known = len(self._results)
        self._results[key] = []
        self._alive.append((reader, writers))
        found = list(dict.fromkeys(self._alternatives(reader, writers, path)))[:PROBLEMS_MAX]
        if found and key not in self._reused:
            del self._results[key]
            return found
        while found and len(self._results) > known:
            self._results.popitem()
        return found

    def _parts(self, node: Node) -> list[Node]:
        """Replace `$ref` and `allOf` by their schemas."""
        self._budget.spend()
        if isinstance(node.schema, bool):
            return [] if node.schema else [node]
        inner = [node.child(one) for one in node.schema.get("allOf", ())]
        if "$ref" in node.schema:
            target = node.resolver.lookup(node.schema["$ref"])
            inner.append(Node(target.contents, target.resolver))
        if not inner:
            return [node]
        parts = [part for one in inner for part in self._parts(one)]
        return [_beside(node.without("$ref", "allOf"), parts), *parts]

    def _alternatives(self, reader: Node, writers: list[Node], path: str) -> Iterator[str]:
        """Every alternative of the writer must fit every part of the reader."""
        writers = [part for one in writers for part in self._parts(one)]
        if reader.schema is True or any(one.schema is False for one in writers):
            return
        for index, writer in enumerate(writers):
            if choices := _choices(writer):
                for choice in choices:
                    yield from self._compare(reader, [*writers[:index], *choice, *writers[index + 1 :]], path)
                return
        writers = writers or [reader.child({})]
        types = set.intersection(*(types_of(one.schema) for one in writers))
        for part in self._parts(reader) if types else ():
            yield from self._part(part, writers, types, path)

    def _part(self, reader: Node, writers: list[Node], types: set[str], path: str) -> Iterator[str]:
        if reader.schema is False:
            yield f"{path}: it may be in the data, but is not allowed"
            return
        reasons = [list(narrowed(reader.schema, one.schema | {"type": types})) for one in writers]
        merged = {name: value for one in writers for name, value in one.schema.items()}
        reasons.append(list(narrowed(reader.schema, merged | {"type": types})))
        yield from (f"{path}: {reason}" for reason in min(reasons, key=len))
        for keyword in _CHOICES:
            if keyword in reader.schema:
                yield from self._any([reader.child(one) for one in reader.schema[keyword]], writers, path)
        if "object" in types:
            yield from self._properties(reader, writers, path)
            yield from self._required(reader, writers, path)
        if "array" in types:
            for index in range(max(len(_prefix(one)) for one in (reader, *writers)) + 1):
                yield from self._compare(_item(reader, index), [_item(one, index) for one in writers], f"{path}[{index or ''}]")
        yield from self._conditions(reader, writers, path)

    def _any(self, choices: list[Node], writers: list[Node], path: str) -> list[str]:
        """Nothing if a choice fits; otherwise the problems of the nearest one."""
        results = []
        for choice in choices:
            results.append(self._compare(choice, writers, path))
            if not results[-1]:
                return []
        return min(results, key=lambda found: (found[0].startswith(f"{path}:"), len(found)))

    def _properties(self, reader: Node, writers: list[Node], path: str) -> Iterator[str]:
        declared = reader.schema.get("properties", {})
        written = dict.fromkeys(name for one in writers for name in one.schema.get("properties", ()))
        for name in declared | written:
            if self._lenient and not (name in declared and name in written):
                continue
            sources = [node for one in writers for node in _property(one, name)]
            for target in _property(reader, name):
                found = self._compare(target, sources, f"{path}.{name}")
                is_open = name not in written and all(one.schema is True for one in sources)
                yield from [f"{path}.{name}: {_OPEN}"] if found and is_open else found
        yield from min((list(self._undeclared(reader, one, path)) for one in writers), key=len)

    def _undeclared(self, reader: Node, writer: Node, path: str) -> Iterator[str]:
        """The properties that neither schema names. Two different patterns may match the same name."""
        patterns, written = _patterns(reader), _patterns(writer)
        rest, written_rest = _rest(reader), _rest(writer)
        for pattern in patterns | written:
            if not self._lenient or (pattern in patterns and pattern in written):
                for source in [written[pattern]] if pattern in written else [written_rest, *written.values()]:
                    yield from self.problems(patterns.get(pattern, rest), source, f"{path}./{pattern}/")
        if not self._lenient or (isinstance(rest.schema, dict) and isinstance(written_rest.schema, dict)):
            yield from self.problems(rest, written_rest, f"{path}.additionalProperties")

    def _required(self, reader: Node, writers: list[Node], path: str) -> Iterator[str]:
        present = {name for one in writers for name in one.schema.get("required", ())}
        for name in reader.schema.get("required", ()):
            parts = self._parts(reader.child(reader.schema.get("properties", {}).get(name, True)))
            if name not in present and not any(part.schema and "default" in part.schema for part in parts):
                yield f"{path}.{name}: the property is required, but may be missing in the data"
        written = [pair for one in writers for pair in _dependencies(one)]
        for name, needed in _dependencies(reader):
            self._budget.spend(len(written))
            yield from self._compare(needed, [node for other, node in written if other == name], f"{path}(if it has {name})")

    def _conditions(self, reader: Node, writers: list[Node], path: str) -> Iterator[str]:
        for keyword in ("not", "if", "contains", "propertyNames", "$dynamicRef", "$recursiveRef"):
            if keyword in reader.schema and not any(self._implied(keyword, reader, one) for one in writers if keyword in one.schema):
                yield f"{path}: '{keyword}' is added or changed"

    def _implied(self, keyword: str, reader: Node, writer: Node) -> bool:
        if keyword.startswith("$"):
            return bool(reader.schema[keyword] == writer.schema[keyword])
        if keyword in ("not", "if") and self.problems(writer.get(keyword), reader.get(keyword), ""):
            return False
        widened = {"not": (), "if": ("if", "then", "else")}.get(keyword, (keyword,))
        return not any(self.problems(reader.get(name), writer.get(name), "") for name in widened)


def _beside(node: Node, parts: list[Node]) -> Node:
    """`unevaluatedProperties` does not apply to the properties that the other parts declare."""
    if "unevaluatedProperties" not in node.schema or "additionalProperties" in node.schema:
        return node
    declared = {name: True for part in parts if part.schema for name in part.schema.get("properties", ())}
    return Node(node.schema | {"properties": declared | node.schema.get("properties", {})}, node.resolver)


def _choices(writer: Node) -> list[list[Node]]:
    for keyword in _CHOICES:
        if keyword in writer.schema:
            return [[writer.without(keyword), writer.child(one)] for one in writer.schema[keyword]]
    types = writer.schema.get("type")
    return [[Node(writer.schema | {"type": one}, writer.resolver)] for one in types] if isinstance(types, list) else []


def _patterns(node: Node) -> dict[str, Node]:
    return {pattern: node.child(schema) for pattern, schema in node.schema.get("patternProperties", {}).items()}


def _rest(node: Node) -> Node:
    return node.get("additionalProperties", "unevaluatedProperties")


def _property(node: Node, name: str) -> list[Node]:
    """The schemas that apply to a property."""
    found = [one for pattern, one in _patterns(node).items() if search(pattern, name)]
    if name in node.schema.get("properties", ()):
        found.append(node.child(node.schema["properties"][name]))
    return found or [_rest(node)]


def _dependencies(node: Node) -> Iterator[tuple[str, Node]]:
    for keyword in ("dependencies", "dependentRequired", "dependentSchemas"):
        for name, needed in node.schema.get(keyword, {}).items():
            yield name, node.child({"required": needed} if isinstance(needed, list) else needed)


def _prefix(node: Node) -> list[Any]:
    items = node.schema.get("prefixItems", node.schema.get("items"))
    return items if isinstance(items, list) else []


def _item(node: Node, index: int) -> Node:
    if index < len(_prefix(node)):
        return node.child(_prefix(node)[index])
    return node.get("additionalItems" if isinstance(node.schema.get("items"), list) else "items", "unevaluatedItems")
