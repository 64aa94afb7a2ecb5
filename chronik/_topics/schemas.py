"""A schema registry, as topics use it: it registers the schema of a type, and decodes Avro and Protobuf into plain values."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

from chronik import _extras
from chronik._formats.framing import prefix_of, schema_name
from chronik._formats.registry import RegistryClient, RegistryRefusedError
from chronik._formats.schemas import SCHEMAS_MAX, Lookup, Schema, SchemaCache, referenced_texts
from chronik._kafka.client.errors import Cause, ClientError
from chronik._topics.declared import Declared

Decode = Callable[[bytes], Any]
"""Takes the data after the id. Raises one of `codecs.VALUE_ERRORS`."""
Compile = Callable[[Declared], Decode | None]
_NOT_FOUND = 404
_INCOMPATIBLE = 409


class Schemas:
    """The schemas of one registry: registers those of topics, and caches a decoder for each that a record names.

    `client` is None if no registry is named. The methods block, and raise ClientError. Any thread may call them.
    """

    def __init__(self, client: RegistryClient | None) -> None:
        self._client = client
        self._cache = SchemaCache(self._load, remembers_failures=False)
        self._json_ids: set[bytes] = set()

    def register(self, topic: str, schema: dict[str, Any]) -> bytes:
        """Returns the bytes that begin each value."""
        if self._client is None:
            raise ClientError(f"topic {topic} has schema=True, but there is no schema registry", Cause.NO_REGISTRY)
        subject = f"{topic}-value"
        try:
            found = self._client.ask("POST", ("subjects", subject, "versions"), {}, {"schemaType": "JSON", "schema": json.dumps(closed(schema))})
        except RegistryRefusedError as error:
            advice = f"; only add fields with defaults, or see `chronik schema --help` for the rules of {subject}"
            text = f"the registry refuses the schema of topic {topic}: {error}{advice if error.status == _INCOMPATIBLE else ''}"
            raise RegistryRefusedError(error.status, text) from None
        return prefix_of(int(found["id"]))

    def needs_registry(self, schema_id: bytes, data: bytes) -> bool:
        """Whether `decoder` would block. This method does not."""
        return not self._is_json_object(schema_id, data) and schema_id not in self._cache

    def decoder(self, schema_id: bytes, data: bytes, declared: Declared) -> Decode | None:
        """None for JSON. Raises ValueError for a schema that is unknown or unusable."""
        return None if self._is_json_object(schema_id, data) else self._cache.get(schema_id)(declared)

    def _is_json_object(self, schema_id: bytes, data: bytes) -> bool:
        """JSON needs no registry to be read. Avro begins like it with the number -62, so the first value of each id is checked whole."""
        if not (data.startswith(b'{"') and data.endswith(b"}")):
            return False
        if schema_id in self._json_ids:
            return True
        if schema_id in self._cache:
            return False
        try:
            json.loads(data)
        except ValueError, RecursionError:
            return False
        if len(self._json_ids) < SCHEMAS_MAX:
            self._json_ids.add(schema_id)
        return True

    def _load(self, schema_id: bytes) -> Compile:
        name = schema_name(schema_id)
        if self._client is None:
            raise ValueError(f"it needs schema {name}, but there is no schema registry; name one in CHRONIK_REGISTRY_URL")
        lookup = Lookup(partial(_get, self._client), ClientError)
        schema = lookup.schema(name)
        if schema is None:
            raise ValueError(f"the registry has no schema {name}")
        try:
            return lru_cache(_compiler(schema, referenced_texts(schema, lookup.version)))
        except _extras.MissingExtraError as error:
            raise ClientError(str(error)) from None  # no fault of the record, so a handler waits


def _get(client: RegistryClient, *segments: object, **query: str) -> Any:
    try:
        return client.ask("GET", segments, query)
    except RegistryRefusedError as error:
        if error.status == _NOT_FOUND:
            return None
        raise RegistryRefusedError(error.status, f"the registry refuses {'/'.join(map(str, segments))}: {error}") from None


def closed(schema: dict[str, Any]) -> dict[str, Any]:
    """The schema without room for further fields. In an open one, a registry refuses even a new optional field."""
    for one in (schema, *schema.get("$defs", {}).values()):
        if "properties" in one:
            one.setdefault("additionalProperties", False)
    return schema


def _compiler(schema: Schema, references: dict[str, str]) -> Compile:
    """Imports a format at its first record. Raises ValueError or MissingExtraError."""
    if schema.kind == "AVRO":
        from chronik._formats.avro import parse_avro
        from chronik._topics.avro import avro_decoder

        return partial(avro_decoder, parse_avro(json.loads(schema.text), map(json.loads, references.values())))
    if schema.kind == "PROTOBUF":
        try:
            from chronik._formats.protobuf import parse_protobuf
            from chronik._topics.protobuf import protobuf_decoder
        except ImportError:
            raise _extras.MissingExtraError(_extras.advice("protobuf", "Reading Protobuf")) from None
        return partial(protobuf_decoder, parse_protobuf(schema.text, references))
    return lambda _: None
