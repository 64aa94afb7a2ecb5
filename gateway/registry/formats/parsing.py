"""Parses a schema together with its references. They come from the registry only, never from a file or the network."""

from __future__ import annotations

import operator
import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from gateway.registry.errors import Code, RegistryError, invalid_schema
from gateway.registry.formats.api import SCHEMA_BYTES_MAX, Parsed, sorted_json
from gateway.registry.formats.avro_spelling import normalize, without_comments
from gateway.registry.formats.protobuf_spelling import terms
from gateway.registry.schema import AVRO, JSON, PROTOBUF, TYPES, Reference, Schema, context_of

REFERENCES_MAX = 200
CACHE_BYTES = 8 << 20
"""Of schema texts. Parsed schemas need about ten times as much."""
ENTRY_BYTES = 2000
HASHES_MAX = 100_000
BUILDS_MAX = 4
"""Schemas that are parsed at a time. Each may need a process."""

Find = Callable[[str, int], Schema]
Run = Callable[..., Any]
"""Calls a slow function with the arguments that follow it, as `Store.unlocked` does."""
_Key = tuple[str, str, tuple[tuple[str, Any], ...]]


def sketch(schema: Schema) -> int:
    """A hash that is equal for all spellings of a schema, so a search has to parse only a few stored schemas."""
    if schema.schema_type == PROTOBUF:
        return hash(terms(schema.schema))
    text = schema.schema.removeprefix("\ufeff")
    try:
        document = normalize(msgspec.json.decode(without_comments(text)), "") if schema.schema_type == AVRO else msgspec.json.decode(text)
        return hash((schema.schema_type, sorted_json(document)))
    except msgspec.DecodeError, RecursionError, ValueError, LookupError, TypeError:
        return hash(text)


def subject_of(reference: Reference, schema: Schema) -> str:
    """The subject that a reference of `schema` means."""
    if reference.subject.startswith(":."):
        return reference.subject.removeprefix(":.:")
    return context_of(schema.subject) + reference.subject


class Parser:
    """Caches by content, because a deleted version can return with another schema. `find` returns a version of a subject."""

    def __init__(self, find: Find, run: Run = operator.call) -> None:
        self._run = run
        self._building: WeakValueDictionary[_Key, threading.Lock] = WeakValueDictionary()
        self._builds = threading.Semaphore(BUILDS_MAX)
        self._find = find
        self._cache: OrderedDict[_Key, Parsed] = OrderedDict()
        self._cache_bytes = 0
        self._hashes: dict[int, tuple[int, int]] = {}
        """Of `identity` and `normalized`, by `_spelling`. They outlast the cache, which similar schemas can overflow."""
        self._lock = threading.Lock()

    def parse(self, schema: Schema) -> Parsed:
        """Raises RegistryError."""
        try:
            parsed = self._parse(schema, {})
        except RecursionError:
            raise invalid_schema("it is nested too deeply") from None
        if len(self._hashes) >= HASHES_MAX:
            self._hashes = {}
        self._hashes[_spelling(schema)] = hash(parsed.identity), hash(parsed.normalized)
        return parsed

    def may_equal(self, schema: Schema, other: Parsed) -> bool:
        """False if `schema` has been parsed before, and was not `other`."""
        hashes = self._hashes.get(_spelling(schema))
        return hashes is None or hashes[0] == hash(other.identity) or hashes[1] == hash(other.normalized)

    def _parse(self, schema: Schema, seen: dict[tuple[str, int], Parsed | None]) -> Parsed:
        imports = []
        for reference in schema.references:
            place = subject_of(reference, schema), reference.version
            if place not in seen:
                if len(seen) >= REFERENCES_MAX:
                    raise invalid_schema(f"it has more than {REFERENCES_MAX} references, including those of its references")
                seen[place] = None
                seen[place] = self._parse(self._referenced(*place, schema.schema_type), seen)
            if seen[place] is None:
                raise invalid_schema(f"the reference {reference.name} refers to itself")
            imports.append((reference.name, seen[place]))
        return self._cached((schema.schema_type, schema.schema, tuple(imports)))

    def _referenced(self, subject: str, version: int, schema_type: str) -> Schema:
        try:
            found = self._find(subject, version)
        except RegistryError as error:
            if error.status != 404:
                raise
            raise invalid_schema(f"it refers to version {version} of subject '{subject}', which does not exist; register that first") from None
        if found.schema_type != schema_type:
            raise invalid_schema(f"it is {schema_type}, but refers to subject '{subject}', which is {found.schema_type}")
        return found

    def _cached(self, key: _Key) -> Parsed:
        with self._lock:
            if key in self._cache:
                self._cache.move_to_end(key)
                return self._cache[key]
            building = self._building.setdefault(key, threading.Lock())
        parsed: Parsed = self._run(self._build_once, key, building)
        return parsed

    def _build_once(self, key: _Key, building: threading.Lock) -> Parsed:
        """Producers that start together send the same schema."""
        schema_type, text, imports = key
        with building, self._builds:
            return self._cache.get(key) or self._keep(key, _build(schema_type, text, dict(imports)))

    def _keep(self, key: _Key, parsed: Parsed) -> Parsed:
        with self._lock:
            self._cache[key] = parsed
            self._cache_bytes += len(key[1]) + ENTRY_BYTES
            while self._cache_bytes > CACHE_BYTES:
                (_, oldest, _), _ = self._cache.popitem(last=False)
                self._cache_bytes -= len(oldest) + ENTRY_BYTES
            return parsed


def _spelling(schema: Schema) -> int:
    return hash((schema.schema_type, schema.schema, schema.references, context_of(schema.subject)))


def _build(schema_type: str, text: str, imports: dict[str, Any]) -> Parsed:
    text = text.removeprefix("\ufeff")
    if not text.strip():
        raise invalid_schema("it is empty")
    if len(text.encode()) > SCHEMA_BYTES_MAX:
        raise RegistryError(Code.TOO_LARGE, f"The schema has more than {SCHEMA_BYTES_MAX:,} bytes; split it with references")
    if schema_type == AVRO:
        from gateway.registry.formats.avro import AvroSchema

        return AvroSchema(text, imports)
    if schema_type == JSON:
        from gateway.registry.formats.json_schema import JsonSchema

        return JsonSchema(text, imports)
    if schema_type == PROTOBUF:
        from gateway.registry.formats.protobuf import ProtobufSchema

        return ProtobufSchema(text, imports)
    raise invalid_schema(f"schemaType is '{schema_type}', but must be one of {', '.join(TYPES)}")
