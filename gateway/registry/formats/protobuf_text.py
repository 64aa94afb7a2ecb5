"""Prints a descriptor as a .proto file. The order of messages is kept, because records name their message by its position."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf import text_encoding, text_format
from google.protobuf.descriptor_pb2 import DescriptorProto, Edition, EnumDescriptorProto, FileDescriptorProto, ServiceDescriptorProto
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.message_factory import GetMessageClass

Lines = Iterator[str]


def type_of(field: Field) -> str:
    return field.type_name or Field.Type.Name(field.type).removeprefix("TYPE_").lower()


def oneof_of(field: Field) -> int | None:
    """The index of a field's `oneof`, except the hidden one of `optional`."""
    return field.oneof_index if field.HasField("oneof_index") and not field.proto3_optional else None


def _quoted(text: Any) -> str:
    """A literal for a str or bytes."""
    return f'"{text_encoding.CEscape(text, as_utf8=isinstance(text, str))}"'


def _block(head: str, *parts: Iterable[str]) -> Lines:
    yield f"{head} {{"
    yield from (f"  {line}" for part in parts for line in part)
    yield "}"


def _range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first} to {last}"


class _Scope:
    """The messages of a file or message. A map or group declares its message where its field is, so earlier messages must be printed before."""

    def __init__(self, messages: Iterable[DescriptorProto], fields: Iterable[Field], name: str) -> None:
        self.name = name
        self._waiting = deque(messages)
        groups = {field.type_name for field in fields if field.type == Field.TYPE_GROUP}
        named = {f"{name}.{one.name}": one for one in self._waiting}
        self.inline = {full: one for full, one in named.items() if one.options.map_entry or full in groups}
        self._left = set(named)

    def take(self, until: str | None = None) -> Iterator[DescriptorProto]:
        """The ordinary messages before an inline one, or all that are left."""
        while self._waiting and (until is None or (until in self.inline and until in self._left)):
            message = self._waiting.popleft()
            self._left.discard(f"{self.name}.{message.name}")
            if f"{self.name}.{message.name}" not in self.inline:
                yield message


class Printer:
    """`pool` contains the file, and defines its custom options. `normalize` sorts imports, fields and enums."""

    def __init__(self, file: FileDescriptorProto, pool: Any, normalize: bool) -> None:
        self._file = file
        self._pool = pool
        self._normalize = normalize
        self._syntax = file.syntax or "proto2"

    def text(self) -> str:
        file = self._file
        edition = Edition.Name(file.edition).removeprefix("EDITION_")
        head = [f'edition = "{edition}";' if self._syntax == "editions" else f'syntax = "{self._syntax}";']
        if file.package:
            head.append(f"package {file.package};")
        imports = [f"import {'public ' * (index in file.public_dependency)}{_quoted(name)};" for index, name in enumerate(file.dependency)]
        scope = _Scope(file.message_type, file.extension, f".{file.package}" if file.package else "")
        parts: list[Iterable[str]] = [head, sorted(imports) if self._normalize else imports, self._statements(file.options)]
        parts.append(list(self._extensions(file.extension, scope)))
        parts += [self._message(one, scope) for one in scope.take()]
        parts += map(self._enum, self._ordered(file.enum_type, "name"))
        parts += map(self._service, file.service)
        return "\n\n".join(filter(None, map("\n".join, parts))) + "\n"

    def _ordered(self, items: Iterable[Any], attribute: str) -> list[Any]:
        return sorted(items, key=lambda one: getattr(one, attribute)) if self._normalize else list(items)

    def _message(self, message: DescriptorProto, outer: _Scope) -> Lines:
        return _block(f"message {message.name}", self._body(message, outer))

    def _body(self, message: DescriptorProto, outer: _Scope) -> Lines:
        scope = _Scope(message.nested_type, [*message.field, *message.extension], f"{outer.name}.{message.name}")
        yield from self._statements(message.options)
        yield from self._reserved(message, 1)
        for one in message.extension_range:
            yield f"extensions {_range(one.start, one.end - 1)}{self._brackets(one.options)};"
        movable = not scope.inline or len(scope.inline) == len(message.nested_type)
        if self._normalize and not movable and all(one.options.map_entry for one in scope.inline.values()):
            # Java's normalizing serializer does not count the entries of maps in a position, so they come last.
            movable = True
            for nested in scope.take():
                yield from self._message(nested, scope)
        members: dict[int, list[Field]] = {}
        for field in self._ordered(message.field, "number") if movable else message.field:
            members.setdefault(-field.number if oneof_of(field) is None else field.oneof_index, []).append(field)
        for index, fields in members.items():
            yield from self._earlier(fields, scope)
            lines = [line for field in fields for line in self._field(field, scope)]
            if index < 0:
                yield from lines
            else:
                oneof = message.oneof_decl[index]
                yield from _block(f"oneof {oneof.name}", self._statements(oneof.options), lines)
        yield from self._extensions(message.extension, scope)
        for nested in scope.take():
            yield from self._message(nested, scope)
        for enum in self._ordered(message.enum_type, "name"):
            yield from self._enum(enum)

    def _earlier(self, fields: list[Field], scope: _Scope) -> Lines:
        for field in fields:
            for message in scope.take(field.type_name):
                yield from self._message(message, scope)

    def _extensions(self, fields: Iterable[Field], scope: _Scope) -> Lines:
        for field in fields:
            yield from self._earlier([field], scope)
            yield from _block(f"extend {field.extendee}", self._field(field, scope))

    def _field(self, field: Field, scope: _Scope) -> Lines:
        extras = []
        if field.HasField("default_value"):
            value = field.default_value  # bytes are escaped already
            value = {Field.TYPE_STRING: _quoted(value), Field.TYPE_BYTES: f'"{value}"'}.get(field.type, value)
            extras.append(f"default = {value}")
        if field.json_name and field.json_name != re.sub(r"_+(.?)", lambda match: match[1].upper(), field.name):
            extras.append(f"json_name = {_quoted(field.json_name)}")
        tail = f"= {field.number}{self._brackets(field.options, extras)}"
        labelled = field.label == Field.LABEL_REPEATED or field.proto3_optional or (self._syntax == "proto2" and oneof_of(field) is None)
        label = Field.Label.Name(field.label).removeprefix("LABEL_").lower() + " " if labelled else ""
        inline = scope.inline.get(field.type_name)
        if inline is not None and inline.options.map_entry:
            yield f"map<{', '.join(map(type_of, inline.field))}> {field.name} {tail};"
        elif inline is not None and field.type == Field.TYPE_GROUP:
            yield from _block(f"{label}group {inline.name} {tail}", self._body(inline, scope))
        else:
            yield f"{label}{type_of(field)} {field.name} {tail};"

    def _enum(self, enum: EnumDescriptorProto) -> Lines:
        values = [*enum.value[:1], *self._ordered(enum.value[1:], "number")]  # the first one is the default
        lines = [f"{value.name} = {value.number}{self._brackets(value.options)};" for value in values]
        return _block(f"enum {enum.name}", self._statements(enum.options), self._reserved(enum, 0), lines)

    def _reserved(self, parent: DescriptorProto | EnumDescriptorProto, beyond: int) -> Lines:
        for one in self._ordered(parent.reserved_range, "start"):
            yield f"reserved {_range(one.start, one.end - beyond)};"
        for name in sorted(parent.reserved_name) if self._normalize else parent.reserved_name:
            yield f"reserved {name if self._syntax == 'editions' else _quoted(name)};"

    def _service(self, service: ServiceDescriptorProto) -> Lines:
        lines = self._statements(service.options)
        for method in service.method:
            request, response = "stream " * method.client_streaming + method.input_type, "stream " * method.server_streaming + method.output_type
            head, options = f"rpc {method.name}({request}) returns ({response})", self._statements(method.options)
            lines += _block(head, options) if options else [f"{head};"]
        return _block(f"service {service.name}", lines)

    def _statements(self, options: Any) -> list[str]:
        return [f"option {one};" for one in self._options(options)]

    def _brackets(self, options: Any, extras: Iterable[str] = ()) -> str:
        inner = ", ".join([*extras, *self._options(options)])
        return f" [{inner}]" if inner else ""

    def _options(self, options: Any) -> Lines:
        data = options.SerializeToString()
        if not data:
            return
        try:
            options = GetMessageClass(self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)).FromString(data)
        except KeyError:
            pass  # nothing imports descriptor.proto, so there are no custom options
        for field, values in options.ListFields():
            name = f"({field.full_name})" if field.is_extension else field.name
            repeated = field.is_repeated if hasattr(field, "is_repeated") else field.label == Field.LABEL_REPEATED  # protobuf 5
            for value in values if repeated else [values]:
                yield f"{name} = {_option_value(field, value)}"


def _option_value(field: Any, value: Any) -> str:
    if field.message_type:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if field.enum_type:
        return str(field.enum_type.values_by_number[value].name)
    return _quoted(value) if isinstance(value, str | bytes) else str(value).lower()
