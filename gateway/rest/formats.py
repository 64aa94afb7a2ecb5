"""Converts keys and values between the JSON of the proxy and records. Methods block."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from functools import cached_property
from typing import Any

import msgspec

from chronik._kafka.client import exact_json
from chronik._kafka.security.acls import Operation
from gateway.node import Caller, Node
from gateway.registry.app import store_of
from gateway.registry.codec import Codec
from gateway.registry.errors import DataError
from gateway.registry.routes.arguments import requested_schema
from gateway.registry.schema import AVRO, JSON, PROTOBUF, Schema
from gateway.registry.session import Session

SCHEMA_TYPES = {"avro": AVRO, "jsonschema": JSON, "protobuf": PROTOBUF}
FORMAT_OF_TYPE = {schema_type: name for name, schema_type in SCHEMA_TYPES.items()}


class Converter:
    """For one request, with the rights of its caller. Raises DataError and RegistryError."""

    def __init__(self, node: Node, caller: Caller) -> None:
        self._node = node
        self._caller = caller

    @cached_property
    def registry(self) -> Session:
        return Session(store_of(self._node), self._node, self._caller, "RestProxySchema")

    @cached_property
    def _codec(self) -> Codec:
        return Codec(self.registry, standard=True)

    def register(self, subject: str, form: str, text: str) -> Schema:
        schema = requested_schema(self.registry, Operation.WRITE, subject, {"schema": text, "schemaType": SCHEMA_TYPES[form]})
        return self.registry.register(schema, False)

    def encode(self, value: Any, form: str, schema_id: int | None = None) -> bytes | None:
        if value is None:
            return None
        if schema_id is not None:
            return self._codec.encode(value, schema_id)
        if form != "json" and not isinstance(value, str):
            raise DataError(f"{form} data must be a string; use the format json for other values")
        try:
            if form == "json":
                return exact_json.encode(value)
            return b64decode(value, validate=True) if form == "binary" else str(value).encode()
        except (ValueError, RecursionError) as error:
            raise DataError(f"it is not valid {'base64' if form == 'binary' else form}: {error}") from None

    def decode(self, data: bytes | None, form: str, headers: Iterable[tuple[str, bytes | None]] = (), part: str = "value") -> Any:
        if data is None:
            return None
        if form == "binary":
            return b64encode(data).decode()
        if form == "json":
            try:
                return msgspec.Raw(exact_json.encode(exact_json.loads(data.decode())))
            except (ValueError, RecursionError) as error:
                raise DataError(f"its {part} is not JSON: {error}") from None
        decoded = self._codec.decode(data, headers, part)
        if decoded is None:
            raise DataError(f"its {part} has no schema id")
        return decoded.value
