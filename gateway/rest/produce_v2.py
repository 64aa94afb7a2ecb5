"""POST /topics/T and /topics/T/partitions/P. All records are converted before the first is written."""

from __future__ import annotations

import time
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Raw, Struct
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from chronik._kafka.records.reader import Record
from gateway.registry.errors import DataError
from gateway.rest.bodies import Int32, answer, format_of, parse, read
from gateway.rest.errors import Code, RestError
from gateway.rest.formats import SCHEMA_TYPES, Converter
from gateway.rest.threads import in_thread
from gateway.rest.writing import Outcome

RECORDS_MAX = 100_000
_NULL = Raw(b"null")


class _Record(Struct, forbid_unknown_fields=True):
    key: Any = None
    value: Any = None
    partition: Int32 | None = None


class _Body(Struct):
    records: Annotated[list[_Record], Meta(min_length=1, max_length=RECORDS_MAX)]
    key_schema: str | None = None
    key_schema_id: Int32 | None = None
    value_schema: str | None = None
    value_schema_id: Int32 | None = None


class _RawRecord(_Record):
    key: Raw = _NULL
    value: Raw = _NULL


class _RawBody(_Body):
    records: Annotated[list[_RawRecord], Meta(min_length=1, max_length=RECORDS_MAX)]  # type: ignore[assignment]


async def produce(request: Request) -> Response:
    return await in_thread(request, _produce, request, format_of(request), await read(request))


def _produce(request: Request, form: str, data: bytes) -> Response:
    topic = request.path_params["topic"]
    body = (_copyable(data) if form == "json" else None) or parse(data, _Body)
    converter = Converter.of(request)
    key_id, keys = _encode(converter, body, topic, form, "key")
    value_id, values = _encode(converter, body, topic, form, "value")
    now_ms = round(1000 * time.time())
    records = [Record(0, now_ms, key, value) for key, value in zip(keys, values, strict=True)]
    outcomes = request.app.state.writers.write(request.user, topic, records, _partitions(request, body))
    denied = any(isinstance(one, RestError) and one.code == Code.DENIED for one in outcomes)
    return answer({"offsets": list(map(_shown, outcomes)), "key_schema_id": key_id, "value_schema_id": value_id}, status=403 if denied else 200)


def _partitions(request: Request, body: _Body) -> list[int | None]:
    in_path: int | None = request.path_params.get("partition")
    if in_path is not None and request.app.state.has_old_forms:
        return [in_path] * len(body.records)
    return [in_path if one.partition is None else one.partition for one in body.records]


def _copyable(data: bytes) -> _RawBody | None:
    """The request with its keys and values as compact JSON, unless it has a mistake, or escapes that would give a key a second spelling."""
    if b"\\u" in data or b"\\/" in data:
        return None
    try:
        return msgspec.json.decode(msgspec.json.format(data.decode(), indent=-1), type=_RawBody, strict=False)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None


def _encode(converter: Converter, body: _Body, topic: str, form: str, part: str) -> tuple[int | None, list[bytes | None]]:
    """The schema id and the bytes of all keys, or of all values."""
    values, schema_id = [getattr(one, part) for one in body.records], None
    if isinstance(body, _RawBody):
        return None, [None if one == _NULL else bytes(one) for one in values]
    if form in SCHEMA_TYPES:
        schema_id, text = getattr(body, f"{part}_schema_id"), getattr(body, f"{part}_schema")
        if schema_id is not None and not converter.has_old_forms:
            converter.by_id(schema_id, topic, part)
        if schema_id is None and text:
            schema_id = converter.register(f"{topic}-{part}", form, text).id
        if schema_id is None and any(one is not None for one in values):
            code = Code.NO_KEY_SCHEMA if part == "key" else Code.NO_VALUE_SCHEMA
            raise RestError(code, f"The request has {part}s, but no {part}_schema or {part}_schema_id")
    encoded = []
    for place, value in enumerate(values):
        try:
            encoded.append(converter.encode(value, form, schema_id))
        except DataError as error:
            raise DataError(f"records[{place}].{part}: {error}. Nothing was written.") from None
    return schema_id, encoded


def _shown(outcome: Outcome) -> dict[str, Any]:
    if isinstance(outcome, RestError):
        code = outcome.code if outcome.code in (Code.DENIED, Code.RETRIABLE) else Code.KAFKA
        return {"partition": None, "offset": None, "error_code": code, "error": str(outcome)}
    return {"partition": outcome[0], "offset": outcome[1], "error_code": None, "error": None}


routes = [Route(path, produce, methods=["POST"]) for path in ("/topics/{topic}", "/topics/{topic}/partitions/{partition:int}")]
