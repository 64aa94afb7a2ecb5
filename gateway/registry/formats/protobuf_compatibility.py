"""The changes of a Protobuf schema that break its readers. Fields are matched by number, messages by name."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from copy import deepcopy

from google.protobuf.descriptor_pb2 import DescriptorProto, FeatureSet, FileDescriptorProto
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field

from gateway.registry.formats.protobuf_text import oneof_of, type_of
from gateway.registry.formats.protoc import FILE_NAME, Files

_ALIKE = (
    {Field.TYPE_INT32, Field.TYPE_INT64, Field.TYPE_UINT32, Field.TYPE_UINT64, Field.TYPE_BOOL, Field.TYPE_ENUM},
    {Field.TYPE_SINT32, Field.TYPE_SINT64},
    {Field.TYPE_FIXED32, Field.TYPE_SFIXED32},
    {Field.TYPE_FIXED64, Field.TYPE_SFIXED64},
    {Field.TYPE_STRING, Field.TYPE_BYTES},
)
"""Types with the same encoding."""


def _walk(messages: Iterable[DescriptorProto], prefix: str = "") -> Iterator[tuple[str, DescriptorProto]]:
    for message in messages:
        yield prefix + message.name, message
        yield from _walk(message.nested_type, f"{prefix}{message.name}.")


def _as_proto2(file: FileDescriptorProto) -> FileDescriptorProto:
    """Editions spell required fields and groups as features of a field or of its file."""
    if file.syntax != "editions":
        return file
    file = deepcopy(file)
    messages = dict(_walk(file.message_type, f".{file.package}." if file.package else "."))
    maps = {name for name, message in messages.items() if message.options.map_entry}
    for name in messages.keys() - maps:
        for field in messages[name].field:
            if field.options.features.field_presence == FeatureSet.LEGACY_REQUIRED:
                field.label = Field.LABEL_REQUIRED
            encoding = field.options.features.message_encoding or file.options.features.message_encoding
            if encoding == FeatureSet.DELIMITED and field.type == Field.TYPE_MESSAGE and field.type_name not in maps:
                field.type = Field.TYPE_GROUP
    return file


def _index(files: Files) -> dict[str, tuple[str, DescriptorProto]]:
    """Messages with their names inside the package, by the name that fields use."""
    found = {}
    for file in files.values():
        for name, message in _walk(_as_proto2(file).message_type):
            found[f".{file.package}.{name}" if file.package else f".{name}"] = name, message
    return found


class Comparison:
    """One comparison of two schemas, including the imported messages that they use."""

    def __init__(self, reader: Files, writer: Files) -> None:
        self._reader, self._writer = reader[FILE_NAME], writer[FILE_NAME]
        self._read, self._written = _index(reader), _index(writer)
        self._waiting: list[tuple[str, str]] = []

    def problems(self) -> Iterator[str]:
        package = self._writer.package
        if self._reader.package != package:
            yield f"package '{package}' cannot be read as '{self._reader.package}'"
            return
        declared = dict(_walk(self._reader.message_type))
        for name, message in _walk(self._writer.message_type):
            full = f".{package}.{name}" if package else f".{name}"
            if message.options.map_entry:
                continue
            if name in declared:
                self._waiting.append((full, full))
            else:
                yield f"{name}: the message is missing"
        compared = set()
        while self._waiting:
            pair = self._waiting.pop()
            if pair not in compared:
                compared.add(pair)
                name, reader = self._read[pair[0]]
                yield from self._messages(reader, self._written[pair[1]][1], name)

    def _messages(self, reader: DescriptorProto, writer: DescriptorProto, name: str) -> Iterator[str]:
        read, written = ({field.number: field for field in one.field} for one in (reader, writer))
        names = {one.name for one in reader.oneof_decl}
        kept = {oneof_of(field) for number, field in written.items() if number in read and oneof_of(read[number]) is not None} - {None}
        kept |= {index for index, one in enumerate(writer.oneof_decl) if one.name in names}
        for number, field in (written | read).items():
            path = f"{name}.{field.name} (field {number})"
            if number in read and number in written:
                yield from self._fields(field, written[number], path)
            elif field.label == Field.LABEL_REQUIRED:
                yield f"{path}: a required field is added or removed"
            elif number in written and oneof_of(field) in kept:
                yield f"{path}: the field is missing in its oneof"
        origins: dict[int, dict[int, str]] = defaultdict(dict)
        for number, field in read.items():
            if oneof_of(field) is not None and number in written:
                origin = oneof_of(written[number])
                origins[field.oneof_index][-number if origin is None else origin] = field.name
        for index, fields in origins.items():
            if len(fields) > 1:
                yield f"{name}.{reader.oneof_decl[index].name}: the oneof contains {' and '.join(fields.values())}, which the data may have together"

    def _fields(self, reader: Field, writer: Field, path: str) -> Iterator[str]:
        mismatch = f"{path}: {type_of(writer).lstrip('.')} cannot be read as {type_of(reader).lstrip('.')}"
        if reader.label == Field.LABEL_REQUIRED and writer.label != Field.LABEL_REQUIRED:
            yield f"{path}: the field is required, but may be missing in the data"
        if {reader.type, writer.type} == {Field.TYPE_MESSAGE, Field.TYPE_GROUP}:
            yield f"{path}: the encoding changes between a delimited group and a message with a length"
        elif reader.type != writer.type and not any({reader.type, writer.type} <= types for types in _ALIKE):
            yield mismatch
        elif reader.type in (Field.TYPE_MESSAGE, Field.TYPE_GROUP):
            (read_name, read), (written_name, written) = self._read[reader.type_name], self._written[writer.type_name]
            if read.options.map_entry and written.options.map_entry:
                for pair in zip(read.field, written.field, strict=False):
                    yield from self._fields(*pair, path)
            elif read_name == written_name:
                self._waiting.append((reader.type_name, writer.type_name))
            else:
                yield mismatch
        elif reader.type not in (Field.TYPE_STRING, Field.TYPE_BYTES) and [reader.label, writer.label].count(Field.LABEL_REPEATED) == 1:
            yield f"{path}: a number changes between single and repeated"
