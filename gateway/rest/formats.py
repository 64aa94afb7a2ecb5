"""Converts keys and values between the JSON of the proxy and records. Methods block."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from functools import cached_property
from typing import Any

import msgspec
from starlette.requests import Request

from broker.settings.schemas import BY_TOPIC, PARTS, schema_rules
from chronik._formats import exact_json
from chronik._kafka.client.administration import topics
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.security.acls import Operation
from gateway.node import ITSELF, Caller, Node
from gateway.registry.app import store_of
from gateway.registry.codec import Codec
from gateway.registry.errors import DataError, RegistryError
from gateway.registry.formats.json_form import JsonForm
from gateway.registry.naming import subject_name
from gateway.registry.routes.arguments import requested_schema
from gateway.registry.schema import AVRO, JSON, PROTOBUF, Schema
from gateway.registry.session import Session
from gateway.rest.errors import Code, RestError

SCHEMA_TYPES = {"avro": AVRO, "jsonschema": JSON, "protobuf": PROTOBUF}
FORMAT_OF_TYPE = {schema_type: name for name, schema_type in SCHEMA_TYPES.items()}


class Converter:
    """For one request, with the rights of its caller. Raises DataError and RegistryError."""

    def __init__(self, node: Node, caller: Caller, has_old_forms: bool) -> None:
        self._node = node
        self._caller = caller
        self.has_old_forms = has_old_forms

    @classmethod
    def of(cls, request: Request) -> Converter:
        state = request.app.state
        return cls(state.node, request.user, state.has_old_forms)

    @cached_property
    def registry(self) -> Session:
        return Session(store_of(self._node), self._node, self._caller, "RestProxySchema")

    @cached_property
    def _codec(self) -> Codec:
        return Codec(self.registry, JsonForm.NAMED_BRANCHES if self.has_old_forms else JsonForm.STANDARD)

    def register(self, subject: str, form: str, text: str) -> Schema:
        schema = requested_schema(self.registry, Operation.WRITE, subject, {"schema": text, "schemaType": SCHEMA_TYPES[form]})
        return self.registry.register(schema, False)

    def subject(self, schema: Schema, strategy: str, topic: str, part: str) -> str:
        record_name = "" if strategy == BY_TOPIC else self.registry.parser.parse(schema).record_name(b"\0")[0]
        return subject_name(strategy, topic, part, record_name)

    def by_id(self, schema_id: int, topic: str, part: str, subject: str | None = None, strategy: str | None = None) -> Schema:
        """The version of the subject that has this id. Any other schema would get past the subject's check of compatibility.

        Without `subject` and `strategy`, the subject is named after the topic, or by the strategy with which the topic validates its records.
        """
        if self.has_old_forms:
            return self.registry.by_id(schema_id, subject or f"{topic}-{part}")
        try:
            versions = self.registry.with_id(schema_id, subject or "")
        except RegistryError as error:
            if error.status != 404:
                raise
            raise RestError(Code.NO_SUCH_SCHEMA, str(error)) from None
        current = {one.subject: one for one in versions if not one.deleted}
        wanted = subject or self.subject(versions[0], strategy or BY_TOPIC, topic, part)
        if wanted not in current and not subject and not strategy:
            wanted = self.subject(versions[0], self._validated_strategy(topic, part), topic, part)
        if wanted not in current:
            raise RestError(Code.NO_SUCH_SCHEMA, f"Schema {schema_id} is not a version of the subject {wanted}; register it there")
        return current[wanted]

    def _validated_strategy(self, topic: str, part: str) -> str:
        """A producer needs no right to read the topic's settings."""
        try:
            with self._node.client(ITSELF) as client:
                rules = schema_rules({row["name"]: row["value"] for row in topics.settings(client, "topic", topic)})
        except RefusedError:
            return BY_TOPIC
        return (rules and rules.strategies[PARTS.index(part)]) or BY_TOPIC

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
            return _from_base64(value) if form == "binary" else str(value).encode()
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
                return self._plain_key(data, part, f"is not JSON: {error}")
        decoded = self._codec.decode(data, headers, part)
        if decoded is None:
            return self._plain_key(data, part, "has no schema id")
        return decoded.value

    def _plain_key(self, data: bytes, part: str, problem: str) -> str:
        """Many producers use JSON or a schema only for their values, and text for their keys. Raises DataError with `problem` for other data."""
        if part == "key" and not self.has_old_forms:
            text = data.decode(errors="surrogateescape")
            if text.isprintable():
                return text
        raise DataError(f"its {part} {problem}") from None


def _from_base64(text: str) -> bytes:
    """The padding is optional."""
    bare = text.rstrip("=")
    return b64decode(bare + "=" * (-len(bare) % 4), validate=True)
