"""Finds the classes that a topic's type declares for its fields, so that Avro and Protobuf can give each field a value of its class."""

from __future__ import annotations

import typing
from collections.abc import Iterable, Iterator, Mapping
from datetime import date, datetime
from functools import cached_property
from types import GenericAlias, UnionType
from typing import Annotated, Any, Literal, get_args, get_origin

import msgspec

_TRANSPARENT = (typing.Union, UnionType, typing.Required, typing.NotRequired, typing.Final)


class Declared:
    """The annotations of one place in a value: several in a union, and none for a field that the type lacks."""

    def __init__(self, annotations: Iterable[Any]) -> None:
        self._annotations: list[Any] = []
        for annotation in annotations:
            self._annotations += [one for one in _alternatives(annotation) if one not in self._annotations]
        self.classes = tuple(map(_class_of, self._annotations))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Declared) and self._annotations == other._annotations

    def __hash__(self) -> int:
        return hash(self.classes)

    @cached_property
    def _fields(self) -> list[dict[str, Any]]:
        return list(map(_fields, self._annotations))

    def has(self, kind: type) -> bool:
        return any(issubclass(one, kind) for one in self.classes)

    def prefers(self, kind: type, usual: type) -> bool:
        return self.has(kind) and not self.has(usual)

    def has_fields(self) -> bool:
        return self.has(Mapping) or any(self._fields)

    def field_names(self) -> list[str]:
        return list({name: None for fields in self._fields for name in fields})

    def inside(self, name: str | None) -> Declared:
        """Those of a field; with None, of the items of a list or map."""
        return Declared(inner for one, fields in zip(self._annotations, self._fields, strict=True) for inner in _inside(one, fields, name))

    def keys(self) -> Declared:
        return Declared(key for one in self._annotations for key in get_args(one)[:1])


def _class_of(annotation: Any) -> type:
    found = get_origin(annotation) or annotation
    return found if isinstance(found, type) else object


def _alternatives(annotation: Any) -> Iterator[Any]:
    """The members of a union, without aliases and other wrappers."""
    origin = get_origin(annotation)
    inner: Iterable[Any] = ()
    if origin in _TRANSPARENT:
        inner = get_args(annotation)
    elif origin is Literal:
        inner = map(type, get_args(annotation))
    elif origin is Annotated:
        kind, *marks = get_args(annotation)
        is_encoded = any(hasattr(one, "encoder") for one in marks)  # pydantic's Base64Bytes takes text
        inner = [str if is_encoded else kind]
    elif _is_pydantics(annotation, "JsonValue"):
        inner = [str, int, float, GenericAlias(dict, (str, annotation))]
    elif _is_pydantics(annotation, "Datetime"):
        inner = [datetime]
    elif _is_pydantics(annotation, "Date"):
        inner = [date]
    elif hasattr(annotation, "__supertype__"):
        inner = [annotation.__supertype__]
    elif hasattr(annotation, "__value__"):
        arguments = dict(zip(getattr(origin, "__type_params__", ()), get_args(annotation), strict=False))
        inner = [_substituted(annotation.__value__, arguments)]
    elif getattr(annotation, "__pydantic_root_model__", False):
        inner = _fields(annotation).values()
    else:
        yield annotation
    for one in inner:
        yield from _alternatives(one)


def _is_pydantics(annotation: Any, name_end: str) -> bool:
    return getattr(annotation, "__module__", "") == "pydantic.types" and getattr(annotation, "__name__", "").endswith(name_end)


def _inside(annotation: Any, fields: dict[str, Any], name: str | None) -> Iterable[Any]:
    if fields:
        return [one for key, one in fields.items() if name in (key, None)]
    if _class_of(annotation) in (Any, object, dict, list) and not get_args(annotation):
        return [Any]
    items = [one for one in get_args(annotation) if one is not Ellipsis]
    return items[-1:] if issubclass(_class_of(annotation), Mapping) else items


def _fields(annotation: Any) -> dict[str, Any]:
    """By the names that they have in a record. Empty for a class without fields."""
    kind = _class_of(annotation)
    if issubclass(kind, msgspec.Struct):
        return {one.encode_name: one.type for one in msgspec.structs.fields(annotation)}
    of_pydantic = getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", None)
    if of_pydantic:
        return {key: one.rebuild_annotation() for name, one in of_pydantic.items() for key in (name, *_aliases(one.validation_alias))}
    try:
        hints = typing.get_type_hints(kind, include_extras=True)
    except NameError, TypeError:  # pydantic also finds local names
        return {}
    arguments = dict(zip(getattr(kind, "__parameters__", ()), get_args(annotation), strict=False))
    return {name: _substituted(hint, arguments) for name, hint in hints.items()}


def _aliases(alias: Any) -> list[str]:
    return [one for one in getattr(alias, "choices", [alias]) if isinstance(one, str)]


def _substituted(hint: Any, arguments: dict[Any, Any]) -> Any:
    """The annotation of a field of a generic class."""
    if isinstance(hint, typing.TypeVar):
        return arguments.get(hint, Any)
    variables = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    return hint[tuple(arguments.get(one, Any) for one in variables)] if variables else hint
