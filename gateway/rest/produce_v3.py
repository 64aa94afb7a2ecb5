"""POST /v3/clusters/C/topics/T/records: one record, or a stream of them. Each gets a report of its own, in order."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Literal, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from broker.settings.schemas import BY_RECORD, BY_TOPIC, BY_TOPIC_AND_RECORD
from chronik._formats import exact_json
from chronik._kafka.records.reader import Record
from gateway.registry.errors import DataError
from gateway.registry.naming import subject_name
from gateway.registry.schema import LATEST, Schema
from gateway.rest.bodies import PLAIN, Int32, Splitter, answer, format_of, parse, pieces, read
from gateway.rest.errors import EXPECTED, Code, RestError, translate
from gateway.rest.formats import FORMAT_OF_TYPE, SCHEMA_TYPES, Converter
from gateway.rest.threads import in_thread
from gateway.rest.v3.calls import check_cluster
from gateway.rest.writing import Outcome, Writers

_STRATEGIES = {"TOPIC_NAME": BY_TOPIC, "RECORD_NAME": BY_RECORD, "TOPIC_RECORD_NAME": BY_TOPIC_AND_RECORD}
_EPOCH, _MS = datetime.fromtimestamp(0, UTC), timedelta(milliseconds=1)

Report = dict[str, Any]


class _Part(Struct, frozen=True, forbid_unknown_fields=True):
    type: Literal["BINARY", "JSON", "STRING", "AVRO", "JSONSCHEMA", "PROTOBUF"] | None = None
    data: Any = None
    subject: str | None = None
    subject_name_strategy: Literal["TOPIC_NAME", "RECORD_NAME", "TOPIC_RECORD_NAME"] | None = None
    schema: str | None = None
    schema_id: Int32 | None = None
    schema_version: Int32 | None = None


class _Header(Struct, forbid_unknown_fields=True):
    name: str
    value: bytes | None = None


class _Body(Struct, forbid_unknown_fields=True):
    partition_id: Int32 | None = None
    headers: list[_Header] | None = None
    key: _Part | None = None
    value: _Part | None = None
    timestamp: Annotated[datetime, Meta(tz=True)] | None = None


class _Entry(NamedTuple):
    record: Record
    partition: int | None
    report: Report


class _Group:
    """Records that have arrived together. Methods block."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._topic = request.path_params["topic"]
        self._converter = Converter.of(request)
        self._schemas: dict[tuple[str, _Part], Schema] = {}

    def produce(self, bodies: list[bytes]) -> list[Report]:
        entries = [self._entry(body) for body in bodies]
        valid = [one for one in entries if isinstance(one, _Entry)]
        outcomes = iter(self._write(valid) if valid else ())
        return [_report(next(outcomes), one.report) if isinstance(one, _Entry) else _report(one, {}) for one in entries]

    def _write(self, entries: list[_Entry]) -> list[Outcome]:
        outcomes: list[Outcome]
        try:
            writers: Writers = self._request.app.state.writers
            outcomes = writers.write(self._request.user, self._topic, [one.record for one in entries], [one.partition for one in entries])
        except EXPECTED as error:
            outcomes = [translate(error)] * len(entries)
        if len(entries) > 1:  # one bad record gets its whole batch refused, but must not take the others with it
            for place, outcome in enumerate(outcomes):
                if isinstance(outcome, RestError) and outcome.code in (Code.KAFKA_REFUSED, Code.TOO_LARGE, Code.NO_PARTITION):
                    outcomes[place] = self._write([entries[place]])[0]
        return outcomes

    def _entry(self, data: bytes) -> _Entry | RestError:
        try:
            body = parse(data, _Body)
            time_ms = ((body.timestamp or datetime.now(UTC)) - _EPOCH) // _MS
            if time_ms < 0:
                raise DataError("the timestamp is before 1970")
            report = {"cluster_id": self._request.path_params["cluster"], "topic_name": self._topic, "timestamp": _EPOCH + time_ms * _MS}
            key, value = self._encode("key", body.key, report), self._encode("value", body.value, report)
        except EXPECTED as error:
            return translate(error)
        return _Entry(Record(0, time_ms, key, value, [(one.name, one.value) for one in body.headers or ()]), body.partition_id, report)

    def _encode(self, name: str, part: _Part | None, report: Report) -> bytes | None:
        if part is None or part.data is None:
            return None
        form, wanted = (part.type or "").lower(), replace(part, data=None)
        shown: Report = {}
        try:
            if not form or form in SCHEMA_TYPES:
                schema = self._schemas[name, wanted] = self._schemas.get((name, wanted)) or self._schema(name, form, wanted)
                form = FORMAT_OF_TYPE[schema.schema_type]
                shown = {"subject": schema.subject, "schema_id": schema.id, "schema_version": schema.version}
            elif wanted != _Part(part.type):
                raise DataError(f"the type {part.type} takes no schema or subject; leave out the type")
            data = self._converter.encode(part.data, form, shown.get("schema_id"))
        except DataError as error:
            raise DataError(f"{name}: {error}") from None
        report[name] = {"type": form.upper(), "size": len(data or b""), **shown}
        return data

    def _schema(self, name: str, form: str, part: _Part) -> Schema:
        converter = self._converter
        strategy = _STRATEGIES[part.subject_name_strategy] if part.subject_name_strategy else None
        if part.schema_id is not None:
            return converter.by_id(part.schema_id, self._topic, name, part.subject, strategy)
        if not part.schema:
            subject = part.subject or subject_name(strategy or BY_TOPIC, self._topic, name, "")
            return converter.registry.version(subject, part.schema_version or LATEST)
        if not form:
            raise DataError("a schema needs the type AVRO, JSONSCHEMA or PROTOBUF")
        schema = Schema(schema=part.schema, schema_type=SCHEMA_TYPES[form])
        return converter.register(part.subject or converter.subject(schema, strategy or BY_TOPIC, self._topic, name), form, part.schema)


def _report(outcome: Outcome, fields: Report) -> Report:
    if isinstance(outcome, RestError):
        return {"error_code": 400 if outcome.status == 422 else outcome.status, "message": str(outcome)}
    return {"error_code": 200, "partition_id": outcome[0], "offset": outcome[1], **fields}


def _lines(reports: list[Report]) -> bytes:
    return b"".join(exact_json.encode(one) + b"\r\n" for one in reports)


class _Duplex(StreamingResponse):
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """The base class would discard the rest of the request while it waits for a disconnect."""
        await self.stream_response(send)


async def _stream(request: Request) -> AsyncIterator[bytes]:
    splitter = Splitter()
    try:
        async for piece in pieces(request):
            if bodies := list(splitter.feed(piece)):
                yield _lines(await in_thread(request, _Group(request).produce, bodies))
        if splitter.rest.strip():
            raise RestError(Code.BAD_REQUEST, "The request does not end with a whole JSON object")
    except EXPECTED as error:
        yield _lines([_report(translate(error), {})])


def _produce_all(request: Request, data: bytes) -> Response:
    splitter = Splitter()
    bodies = list(splitter.feed(data))
    if not bodies or splitter.rest.strip():
        raise RestError(Code.BAD_REQUEST, "The request must consist of whole JSON objects, one for each record. Nothing was written.")
    reports = _Group(request).produce(bodies)
    return answer(reports[0], PLAIN, reports[0]["error_code"]) if len(reports) == 1 else Response(_lines(reports), media_type=PLAIN)


async def produce(request: Request) -> Response:
    format_of(request)
    await in_thread(request, check_cluster, request)
    if "transfer-encoding" in request.headers:
        return _Duplex(_stream(request), media_type=PLAIN)
    return await in_thread(request, _produce_all, request, await read(request))


routes = [Route("/v3/clusters/{cluster}/topics/{topic}/records", produce, methods=["POST"])]
