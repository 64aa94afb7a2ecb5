"""The routes below /consumers."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial
from secrets import token_hex
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
from msgspec import Meta, Struct
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from chronik._kafka.client.administration.groups import Committed
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST
from chronik._kafka.client.consuming.assignment import Polled
from chronik._kafka.client.partitions import TopicPartition
from gateway.registry.errors import DataError
from gateway.rest.bodies import BODY_BYTES_MAX, MEDIA_TYPE, Int32, Topic, answer, parse, read
from gateway.rest.errors import Code, RestError
from gateway.rest.formats import Converter
from gateway.rest.instances import Instance, Name, Settings

POLL_MS_MAX = 60_000
_INSTANCE = "/consumers/{group}/instances/{instance}"


class _Partition(Struct):
    topic: Topic
    partition: Int32

    @property
    def place(self) -> TopicPartition:
        return self.topic, self.partition


class _Offset(_Partition):
    offset: Annotated[int, Meta(ge=-1, le=1 << 62)]
    metadata: str | None = None


class _Partitions(Struct):
    partitions: list[_Partition]


class _Offsets(Struct, forbid_unknown_fields=True):
    offsets: list[_Offset] | None = None


class _Timestamp(_Partition):
    timestamp: Annotated[datetime, Meta(tz=True)]


class _Positions(_Offsets):
    timestamps: list[_Timestamp] | None = None


class _Subscription(Struct):
    topics: list[Topic] | None = None
    topic_pattern: str | None = None


class _Poll(Struct):
    timeout: int = -1
    max_bytes: int = -1


def _name(request: Request, instance: str = "") -> Name:
    return Name(request.user.user, request.user.unlimited, request.path_params["group"], instance or request.path_params["instance"])


async def create(request: Request) -> Response:
    settings, node = parse(await read(request), Settings, Code.CONSUMER_SETTINGS), request.app.state.node
    name = _name(request, settings.id or settings.name or f"rest-consumer-{token_hex(16)}")
    if "/" in name.instance:
        raise RestError(Code.CONSUMER_SETTINGS, "The name of a consumer instance must not contain a slash")
    url = await request.app.state.threads.run(node.ask, "rest_proxy_url") or str(request.base_url)
    path = _INSTANCE.format(group=quote(name.group), instance=quote(name.instance))
    instance = await request.app.state.instances.create(name, partial(node.client, request.user), settings)
    instance.programs.note(request.headers)
    return answer({"instance_id": name.instance, "base_uri": url.rstrip("/") + path})


async def delete(request: Request) -> Response:
    await request.app.state.instances.delete(_name(request))
    return answer(None)


def _subscribe(instance: Instance, body: bytes) -> None:
    wanted = parse(body, _Subscription)
    if wanted.topics == [] and not wanted.topic_pattern:
        instance.consumer.unsubscribe()
        return
    if bool(wanted.topics) == bool(wanted.topic_pattern):
        raise RestError(Code.ILLEGAL_STATE, "Send either topics or topic_pattern")
    try:
        pattern = re.compile(wanted.topic_pattern) if wanted.topic_pattern else None
    except (re.error, OverflowError, RecursionError) as error:
        raise RestError(Code.INVALID, f"topic_pattern is not a regular expression: {error}") from None
    instance.subscribe(wanted.topics or (), pattern)


def _subscription(instance: Instance, body: bytes) -> Any:
    return {"topics": instance.consumer.subscription()}


def _unsubscribe(instance: Instance, body: bytes) -> None:
    instance.consumer.unsubscribe()


def _places(body: bytes) -> list[TopicPartition]:
    return [one.place for one in parse(body, _Partitions).partitions]


def _shown(place: TopicPartition) -> dict[str, Any]:
    return {"topic": place[0], "partition": place[1]}


def _assign(instance: Instance, body: bytes) -> None:
    if places := _places(body):
        instance.assign(places)
    else:
        instance.consumer.unsubscribe()


def _assignment(instance: Instance, body: bytes) -> Any:
    return {"partitions": list(map(_shown, instance.consumer.assignment()))}


def _commit(instance: Instance, body: bytes) -> Any:
    """A client names the last record that it has processed; the group stores the next offset."""
    given = parse(body, _Offsets).offsets
    instance.consumer.commit(None if given is None else {one.place: Committed(one.offset + 1, one.metadata or "") for one in given})
    return []


async def committed(request: Request) -> Response:
    body = await read(request)
    async with request.app.state.instances.using(_name(request)) as instance:
        if not body and not request.app.state.has_old_forms:
            raise RestError(Code.NO_PARTITION, 'Name the partitions in the body of this GET: {"partitions": [{"topic": "orders", "partition": 0}]}')
        found = await instance.call(lambda: instance.consumer.committed(_places(body)))
    return answer({"offsets": [_shown(place) | one._asdict() for place, one in found.items()]})


def _seek(instance: Instance, body: bytes) -> None:
    given = parse(body, _Positions)
    offsets = {one.place: one.offset for one in given.offsets or ()}
    if any(offset < 0 for offset in offsets.values()):
        raise RestError(Code.INVALID, "An offset must not be negative; use positions/beginning or positions/end")
    instance.consumer.seek(offsets)
    if given.timestamps:
        instance.consumer.seek_to({one.place: max(0, round(1000 * one.timestamp.timestamp())) for one in given.timestamps})


def _seek_to(end: int, instance: Instance, body: bytes) -> None:
    """An empty list means all assigned partitions."""
    instance.consumer.seek_to(dict.fromkeys(_places(body) or instance.consumer.assignment(), end))


async def records(request: Request) -> Response:
    try:
        poll = msgspec.convert(dict(request.query_params), _Poll, strict=False)
    except msgspec.ValidationError as error:
        raise RestError(Code.BAD_REQUEST, str(error)) from None
    async with request.app.state.instances.using(_name(request)) as instance:
        instance.programs.check(request.headers)
        media_type, accepted = f"application/vnd.kafka.{instance.format}.v2+json", set(MEDIA_TYPE.findall(request.headers.get("accept", "")))
        if accepted and not accepted & {"", instance.format}:
            raise RestError(Code.OTHER_FORMAT, f"The consumer has the format {instance.format}; send Accept: {media_type}")
        is_default = poll.timeout < 0 or (poll.timeout == 0 and not request.app.state.has_old_forms)
        timeout_ms = min(instance.timeout_ms if is_default else poll.timeout, POLL_MS_MAX)
        bytes_max = poll.max_bytes if 0 < poll.max_bytes < BODY_BYTES_MAX else BODY_BYTES_MAX
        instance.awaits_first_poll = False
        found = await instance.call(instance.consumer.peek, timeout_ms / 1000, instance.records_max, bytes_max)
        rows = await instance.call(_rows, Converter.of(request), instance.format, found)
        response = answer(rows, media_type)
        if rows and not await request.is_disconnected():
            await instance.call(instance.consumer.advance, found[: len(rows)])
        return response


def _rows(converter: Converter, form: str, found: Sequence[Polled]) -> list[dict[str, Any]]:
    """Stops before a record that cannot be decoded. Raises DataError if that is the first."""
    rows: list[dict[str, Any]] = []
    for (topic, partition), one in found:
        try:
            key, value = converter.decode(one.key, form, one.headers, "key"), converter.decode(one.value, form, one.headers)
        except DataError as error:
            if rows:
                break
            advice = f"Read it with the format binary, or skip it: post offset {one.offset + 1} to positions."
            raise DataError(f"Offset {one.offset} of {topic}-{partition}: {error}. {advice}") from None
        rows.append({"topic": topic, "key": key, "value": value, "partition": partition, "offset": one.offset})
    return rows


def _route(method: str, path: str, work: Callable[[Instance, bytes], Any]) -> Route:
    async def respond(request: Request) -> Response:
        body = await read(request)
        async with request.app.state.instances.using(_name(request)) as instance:
            if method != "GET":
                instance.programs.note(request.headers)
            return answer(await instance.call(work, instance, body))

    return Route(f"{_INSTANCE}/{path}", respond, methods=[method])


_records = Route(f"{_INSTANCE}/records", records)
_records.methods = {"GET"}  # HEAD would consume records without returning them
routes = [
    _records,
    Route("/consumers/{group}", create, methods=["POST"]),
    Route(_INSTANCE, delete, methods=["DELETE"]),
    _route("POST", "subscription", _subscribe),
    _route("GET", "subscription", _subscription),
    _route("DELETE", "subscription", _unsubscribe),
    _route("POST", "assignments", _assign),
    _route("GET", "assignments", _assignment),
    _route("POST", "offsets", _commit),
    Route(f"{_INSTANCE}/offsets", committed),
    _route("POST", "positions", _seek),
    _route("POST", "positions/beginning", partial(_seek_to, EARLIEST)),
    _route("POST", "positions/end", partial(_seek_to, LATEST)),
]
