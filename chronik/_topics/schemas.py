"""A schema registry, as topics use it: it registers the schema of a type, and decodes Avro and Protobuf into plain values."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import cache
from io import BytesIO
from typing import Any

from chronik._formats.framing import schema_name
from chronik._formats.registry import RegistryClient, RegistryRefusedError
from chronik._kafka.client.errors import Cause, ClientError

Decode = Callable[[bytes], Any]
"""Takes the data after the id. Raises ValueError."""
_NOT_FOUND = 404
_INCOMPATIBLE = 409


class Schemas:
    """`client` is None if no registry is named. The methods block, and raise ClientError. Any thread may call them."""

    def __init__(self, client: RegistryClient | None) -> None:
        self._client = client
        self.decoders: dict[bytes, Decode] = {}
        """By the id with its magic byte."""

    def register(self, topic: str, schema: dict[str, Any]) -> bytes:
        """Returns the bytes that begin each value."""
        if self._client is None:
            raise ClientError(f"topic {topic} has schema=True, but there is no schema registry", Cause.NO_REGISTRY)
        subject = f"{topic}-value"
        try:
            found = self._client.ask("POST", ("subjects", subject, "versions"), {}, {"schemaType": "JSON", "schema": json.dumps(closed(schema))})
        except RegistryRefusedError as error:
            advice = f"; only add fields with defaults, or see `kraft-ctl schema --help` for the rules of {subject}"
            text = f"the registry refuses the schema of topic {topic}: {error}{advice if error.status == _INCOMPATIBLE else ''}"
            raise RegistryRefusedError(error.status, text) from None
        return b"\0" + int(found["id"]).to_bytes(4)

    def load(self, schema_id: bytes) -> Decode:
        """Raises ValueError for a schema that is unknown or unusable."""
        if schema_id not in self.decoders:
            name = schema_name(schema_id)
            schema = self._get(f"schema {name}", "schemas", "ids" if isinstance(name, int) else "guids", name)
            references: dict[str, str] = {}
            self._add_references(schema, references)
            self.decoders[schema_id] = _decoder(schema.get("schemaType") or "AVRO", schema["schema"], references)
        return self.decoders[schema_id]

    def _add_references(self, schema: Any, texts: dict[str, str]) -> None:
        """Each text comes after those that it needs."""
        for reference in schema.get("references") or ():
            if reference["name"] not in texts:
                other = self._get(f"schema {reference['name']}", "subjects", reference["subject"], "versions", reference["version"])
                self._add_references(other, texts)
                texts[reference["name"]] = other["schema"]

    def _get(self, what: str, *segments: object) -> Any:
        if self._client is None:
            raise ValueError(f"it needs {what}, but there is no schema registry; name one in CHRONIK_REGISTRY_URL")
        try:
            return self._client.ask("GET", segments, {"format": "serialized", "deleted": "true"})
        except RegistryRefusedError as error:
            if error.status == _NOT_FOUND:
                raise ValueError(f"the registry has no {what}") from None
            raise RegistryRefusedError(error.status, f"the registry refuses {what}: {error}") from None


def closed(schema: dict[str, Any]) -> dict[str, Any]:
    """The schema without room for further fields. In an open one, a registry refuses even a new optional field."""
    for one in (schema, *schema.get("$defs", {}).values()):
        if "properties" in one:
            one.setdefault("additionalProperties", False)
    return schema


def _decoder(kind: str, text: str, references: dict[str, str]) -> Decode:
    if kind == "AVRO":
        return _avro_decoder(text, references)
    if kind == "PROTOBUF":
        return _protobuf_decoder(text, references)
    return json.loads


def _avro_decoder(text: str, references: dict[str, str]) -> Decode:
    from fastavro import parse_schema, schemaless_reader

    named: dict[str, Any] = {}
    for other in references.values():
        parse_schema(json.loads(other), named)
    schema = parse_schema(json.loads(text), named)

    def decode(data: bytes) -> Any:
        try:
            return schemaless_reader(BytesIO(data), schema)
        except (EOFError, LookupError):
            raise ValueError("it is not Avro of its schema") from None

    return decode


def _protobuf_decoder(text: str, references: dict[str, str]) -> Decode:
    from google.protobuf.json_format import MessageToDict
    from google.protobuf.message import DecodeError
    from google.protobuf.message_factory import GetMessageClass

    from chronik._formats.protobuf import Descriptors, position_of

    descriptor_at = cache(Descriptors(text, references).at)

    def decode(data: bytes) -> Any:
        position = position_of(data)
        try:
            message = GetMessageClass(descriptor_at(position)).FromString(data[len(position) :])
        except DecodeError:
            raise ValueError("it is not Protobuf of its schema") from None
        return MessageToDict(message, always_print_fields_with_no_presence=True, preserving_proto_field_name=True)

    return decode
