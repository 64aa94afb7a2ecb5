"""Request parameters and schema responses shared by the routes."""

import re
from typing import Annotated, Any
from urllib.parse import unquote

import msgspec
from fastapi import Depends, Query, Request, Response

from chronik._kafka.security.acls import Operation
from gateway.registry.errors import Code, RegistryError, invalid_schema
from gateway.registry.formats.api import check_depth
from gateway.registry.formats.parsing import REFERENCES_MAX, subject_of
from gateway.registry.schema import AVRO, LATEST, NUMBER_MAX, PROTOBUF, Schema, without_nulls
from gateway.registry.session import Session

MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"
BODY_BYTES_MAX = 4 << 20
SUBJECT_LENGTH_MAX = 1000
_FORM_TYPES = ("", "text/plain", "application/x-www-form-urlencoded", "multipart/form-data")


def _session(request: Request) -> Session:
    node = request.app.state.node
    permanent = request.query_params.get("permanent")
    action = f"{request.method} {request.scope['path']}" + (f"?permanent={permanent}" if permanent else "")
    return Session(request.app.state.store, node, node.identify(request.scope), action)


User = Annotated[Session, Depends(_session)]


async def _body(request: Request, _: User) -> dict[str, Any]:
    """Read after the login. Any web page can send the types of a form; for others a browser asks first, and gets no permission."""
    if "origin" in request.headers and request.headers.get("content-type", "").partition(";")[0].strip().lower() in _FORM_TYPES:
        raise RegistryError(Code.MEDIA_TYPE, "Send Content-Type: application/json")
    data = bytearray()
    async for chunk in request.stream():
        data += chunk
        if len(data) > BODY_BYTES_MAX:
            raise RegistryError(Code.BODY_TOO_LARGE, f"The request has more than {BODY_BYTES_MAX:,} bytes; split the schema with references")
    try:
        return without_nulls(msgspec.json.decode(data.removeprefix(b"\xef\xbb\xbf"), type=dict[str, Any]))
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise RegistryError(Code.BAD_REQUEST, f"The body is not a JSON object: {error}") from None


async def _subject(request: Request) -> str | None:
    if "subject" not in request.path_params:
        return None
    name = unquote(request.path_params["subject"]).removeprefix(":.:")
    if not 0 < len(name) <= SUBJECT_LENGTH_MAX or re.search(r"[\x00-\x1f\x7f-\x9f\ufffd]", name):
        raise RegistryError(Code.INVALID_SUBJECT, f"A subject has 1 to {SUBJECT_LENGTH_MAX} characters of UTF-8, and no control characters")
    return name


async def _version(version: str) -> int:
    if version.lower() in ("latest", "-1"):
        return LATEST
    if not re.fullmatch(r"[0-9]{1,10}", version) or not 0 < int(version) <= NUMBER_MAX:
        raise RegistryError(Code.INVALID_VERSION, f"The specified version '{version}' is not a valid version id; use 1 to {NUMBER_MAX}, or latest")
    return int(version)


async def _page(offset: Annotated[int, Query(ge=0)] = 0, limit: int = -1) -> slice:
    return slice(offset, None if limit < 0 else offset + limit)


Body = Annotated[dict[str, Any], Depends(_body)]
Subject = Annotated[str, Depends(_subject)]
SubjectOrAll = Annotated[str | None, Depends(_subject)]
Version = Annotated[int, Depends(_version)]
Page = Annotated[slice, Depends(_page)]
Prefix = Annotated[str, Query(alias="subjectPrefix")]
DeletedOnly = Annotated[bool, Query(alias="deletedOnly")]


def requested_schema(user: Session, operation: Operation, subject: str, body: dict[str, Any]) -> Schema:
    """The schema in a body, if the user has the right to the subject and may see the references. Unknown fields are ignored."""
    user.check(operation, subject)
    check_depth(body)
    try:
        schema = msgspec.convert(body | {"subject": subject, "schemaType": body.get("schemaType") or "AVRO"}, Schema, strict=False)
    except msgspec.ValidationError as error:
        raise invalid_schema(f'{error}; send {{"schema": "the schema as a string"}}') from None
    if len(schema.references) > REFERENCES_MAX:
        raise invalid_schema(f"it has more than {REFERENCES_MAX} references")
    for name in {subject_of(one, schema) for one in schema.references}:
        user.check(Operation.DESCRIBE, name)
    return schema


def shown(user: Session, schema: Schema, form: str = "") -> dict[str, Any]:
    """With the form `serialized`, a Protobuf schema is a descriptor in base64. With `resolved`, an Avro schema contains its references."""
    fields: dict[str, Any] = msgspec.to_builtins(schema) | {"schemaType": schema.schema_type}
    if form == "serialized" and schema.schema_type == PROTOBUF:
        fields["schema"] = user.parser.parse(schema).serialized()
    elif form == "resolved" and schema.schema_type == AVRO:
        fields["schema"] = user.parser.parse(schema).resolved()
    return fields


def text_of(user: Session, schema: Schema, form: str) -> Response:
    return Response(shown(user, schema, form)["schema"], media_type=MEDIA_TYPE, headers={"X-Content-Type-Options": "nosniff"})
