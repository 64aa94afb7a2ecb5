"""Adds the defaults of missing properties to a value, as Confluent's validator for drafts 4 to 7 of JSON Schema does."""

from __future__ import annotations

from typing import Any

from gateway.registry.formats.api import Budget

_COMBINED = ("allOf", "anyOf", "oneOf")
_STEPS_MAX = 2_000_000


def with_defaults(value: Any, schema: Any, resolver: Any) -> Any:
    """`value` stays as it is. `resolver`: of the library `referencing`. Raises RecursionError, and what that raises for a malformed schema."""
    return _fill(value, schema, resolver, Budget(_STEPS_MAX))


def _fill(value: Any, schema: Any, resolver: Any, budget: Budget) -> Any:
    if not isinstance(schema, dict) or not isinstance(value, dict | list):
        return value
    budget.spend()
    if "$ref" in schema:
        target = resolver.lookup(schema["$ref"])
        return _fill(value, target.contents, target.resolver, budget)
    for keyword in _COMBINED:
        for part in schema.get(keyword, ()):
            value = _fill(value, part, resolver, budget)
    if isinstance(value, list):
        return [_fill(item, _item_schema(schema, index), resolver, budget) for index, item in enumerate(value)]
    properties = schema.get("properties", {})
    filled = {name: _fill(item, properties.get(name, schema.get("additionalProperties")), resolver, budget) for name, item in value.items()}
    return filled | {name: one["default"] for name, one in properties.items() if name not in value and isinstance(one, dict) and "default" in one}


def _item_schema(schema: dict[str, Any], index: int) -> Any:
    items = schema.get("items")
    if not isinstance(items, list):
        return items
    return items[index] if index < len(items) else schema.get("additionalItems")
