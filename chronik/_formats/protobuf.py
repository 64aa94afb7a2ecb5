"""The descriptors of the messages in a registry's Protobuf schema."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Collection, Iterator, Mapping
from importlib import import_module
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from chronik._kafka.records.record_scan import unsigned

_OWN_FILE = "registered-schema.proto"
_GOOGLE = re.compile(r"google/(?:protobuf|type)/[a-z_]{1,40}\.proto")
_CONFLUENT_TYPES: dict[str, tuple[str, dict[str, Any]]] = {
    "decimal": ("Decimal", {"value": "TYPE_BYTES", "precision": "TYPE_UINT32", "scale": "TYPE_INT32"}),
    "variant": ("Variant", {"metadata": "TYPE_BYTES", "value": "TYPE_BYTES"}),
}


class Descriptors:
    """The messages of one schema. `text` and `references`, by file name, are descriptors in base64. Raises ValueError."""

    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        self._references = references
        self._pool: Any = DescriptorPool()
        self._added: set[str] = set()
        try:
            file = _file_of(text, _OWN_FILE)
            self._add(file)
        except (DecodeError, ValueError, TypeError, RecursionError) as error:
            raise ValueError(f"the registry gives no usable descriptor for format=serialized ({error})") from None
        self._names = dict(_positions(file.message_type, (), file.package))

    def at(self, position: bytes) -> Any:
        """`position`: as `position_of` returns it. Raises ValueError."""
        count, at = unsigned(position, 0)
        indexes = []
        for _ in range(count >> 1):
            index, at = unsigned(position, at)
            indexes.append(index >> 1)
        name = self._names.get(tuple(indexes) or (0,))
        if name is None:
            raise ValueError(f"its schema has no message at position {indexes}")
        return self._pool.FindMessageTypeByName(name)

    def named(self, names: Collection[str]) -> list[Any]:
        """Those with these full names; if there are none, the first."""
        found = [name for name in self._names.values() if name in names] or list(self._names.values())[:1]
        return [self._pool.FindMessageTypeByName(name) for name in found]

    def _add(self, file: FileDescriptorProto) -> None:
        for name in file.dependency:
            if name not in self._added:
                self._added.add(name)
                self._add(_file_of(self._references[name], name) if name in self._references else _built_in(name))
        self._pool.Add(file)


def position_of(data: bytes) -> bytes:
    """The bytes at the beginning of `data` that select a message: a count and so many indexes. Raises ValueError."""
    try:
        count, at = unsigned(data, 0)
        for _ in range(count >> 1):
            _, at = unsigned(data, at)
    except IndexError:
        raise ValueError("the position of its message is missing after the schema id") from None
    return data[:at]


def _file_of(text: str, name: str) -> FileDescriptorProto:
    file = FileDescriptorProto.FromString(b64decode(text, validate=True))
    file.name = name
    return file


def _built_in(name: str) -> FileDescriptorProto:
    """A file that serializers do not register. Any other is empty, which is enough for those that only define options."""
    if _GOOGLE.fullmatch(name):
        try:
            return FileDescriptorProto.FromString(import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2").DESCRIPTOR.serialized_pb)
        except ImportError:
            pass
    found = re.fullmatch(r"confluent/types?/(decimal|variant)\.proto", name)
    if found is None:
        return FileDescriptorProto(name=name)
    message, kinds = _CONFLUENT_TYPES[found[1]]
    fields = [
        FieldDescriptorProto(name=field, number=number, type=kind, label=FieldDescriptorProto.LABEL_OPTIONAL)
        for number, (field, kind) in enumerate(kinds.items(), 1)
    ]
    return FileDescriptorProto(name=name, package="confluent.type", syntax="proto3", message_type=[DescriptorProto(name=message, field=fields)])


def _positions(messages: Any, outer: tuple[int, ...], scope: str) -> Iterator[tuple[tuple[int, ...], str]]:
    for index, message in enumerate(messages):
        name = f"{scope}.{message.name}".lstrip(".")
        if not message.options.map_entry:
            yield (*outer, index), name
            yield from _positions(message.nested_type, (*outer, index), name)
