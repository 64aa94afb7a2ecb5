"""Compiles the text of a Protobuf schema, and provides the files that every schema may import.

protoc runs in a process of its own, because it reports to the standard error and aborts on some input. It sees a directory that contains only the
schema. Imports are passed as descriptors, so no name from a request becomes a path.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterable
from functools import cache
from importlib import import_module, resources
from pathlib import Path
from tempfile import TemporaryDirectory

from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet

from gateway.registry.errors import Code, RegistryError, invalid_schema

FILE_NAME = "registered-schema.proto"
TIMEOUT_S = 20
Files = dict[str, FileDescriptorProto]
"""By name; a file follows those that it imports."""

_PROGRAM = "import os, sys; from grpc_tools._protoc_compiler import run_main; sys.exit(run_main(list(map(os.fsencode, sys.argv))))"
_GOOGLE = re.compile(r"google/(?:protobuf|type)/[a-z_]{1,40}\.proto")
FEATURES = {f"google/protobuf/{language}_features.proto" for language in ("cpp", "go", "java")}
"""These have no Python module; protoc comes with their sources."""
_MAP_ENTRY = re.compile(r"\boption\s+map_entry\s*=\s*true\s*;")
_MAP_MARK = 536_870_907
_DECIMAL = "package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"
_META_TARGETS = {"File": "file", "Message": "message", "Field": "field", "Enum": "enum", "EnumValue": "enum_value"}
_CONFLUENT = {
    "confluent/type/decimal.proto": _DECIMAL,
    "confluent/types/decimal.proto": _DECIMAL,
    "confluent/type/variant.proto": "package confluent.type; message Variant { bytes metadata = 1; bytes value = 2; }",
    "confluent/meta.proto": """package confluent; import "google/protobuf/descriptor.proto";
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4; }
        message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }"""
    + "".join(f"extend google.protobuf.{kind}Options {{ Meta {name}_meta = 1088; }}" for kind, name in _META_TARGETS.items()),
}


def built_in(name: str) -> Files:
    """A file that serializers do not register, with its imports. Empty for other names."""
    if name not in _CONFLUENT and not _GOOGLE.fullmatch(name):
        return {}
    try:
        return _load(name)
    except ModuleNotFoundError, FileNotFoundError:
        return {}


@cache
def _load(name: str) -> Files:
    if name in _CONFLUENT:
        file = compile_text(f'syntax = "proto3"; {_CONFLUENT[name]}', _load("google/protobuf/descriptor.proto"))
        file.name = name
    elif name in FEATURES:
        file = compile_text((resources.files("grpc_tools") / "_proto" / name).read_text("utf-8"), _load("google/protobuf/descriptor.proto"))
        file.name = name
    else:
        module = import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2")
        file = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
    files: Files = {}
    for imported in file.dependency:
        files |= _load(imported)
    return files | {name: file}


def compile_text(text: str, imports: Files) -> FileDescriptorProto:
    """Raises RegistryError with protoc's lines and columns."""
    # Java's serializer spells a map as a message with this option, which protoc refuses. A reserved number carries it through.
    text = _MAP_ENTRY.sub(f"reserved {_MAP_MARK};", text)
    flags = ["--proto_path=source", "--descriptor_set_in=imports", "--descriptor_set_out=result"]
    try:
        with TemporaryDirectory(prefix="chronik-protoc-") as directory:
            Path(directory, "source").mkdir()
            Path(directory, "source", FILE_NAME).write_bytes(text.encode())
            Path(directory, "imports").write_bytes(FileDescriptorSet(file=imports.values()).SerializeToString())
            command = [sys.executable, "-P", "-c", _PROGRAM, *flags, FILE_NAME]
            done = subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=False)
            if done.returncode:
                raise invalid_schema(_reasons(done.stderr.decode(errors="replace")) or "protoc cannot compile it")
            file = FileDescriptorSet.FromString(Path(directory, "result").read_bytes()).file[0]
    except subprocess.TimeoutExpired:
        raise RegistryError(Code.STORE, f"protoc did not finish within {TIMEOUT_S} s; try again, or split the schema") from None
    except OSError as error:
        raise RegistryError(Code.STORE, f"protoc cannot run: {error}; it needs a writable temporary directory (TMPDIR)") from None
    _restore_maps(file.message_type)
    return file


def _reasons(output: str) -> str:
    lines = [line.partition(f"{FILE_NAME}:")[2] for line in output.splitlines() if "warning:" not in line]
    return " ".join(filter(None, lines)).strip() or output


def _restore_maps(messages: Iterable[DescriptorProto]) -> None:
    for message in messages:
        _restore_maps(message.nested_type)
        if [one.start for one in message.reserved_range] == [_MAP_MARK]:
            message.options.map_entry = True
            del message.reserved_range[:], message.oneof_decl[:]
            for field in message.field:
                field.ClearField("proto3_optional")
                field.ClearField("oneof_index")
