"""The routes below /consumers."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from secrets import token_hex
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
from aiokafka import ConsumerRecord, TopicPartition
from msgspec import Meta, Struct
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from gateway.loop import TunnelHost
from gateway.registry.errors import DataError
from gateway.rest.bodies import BODY_BYTES_MAX, MEDIA_TYPE, Int32, answer, parse, read
from gateway.rest.errors import Code, RestError
from gateway.rest.formats import Converter
from gateway.rest.instances import Instance, Name, Settings

POLL_MS_MAX = 60_000
_INSTANCE = "/consumers/{group}/instances/{instance}"

Topic = Annotated[str, Meta(pattern=r"^[a-zA-Z0-9._-]{1,249}\Z")]


class _Partition(Struct):
    topic: Topic
    partition: Int32

    @property
    def place(self) -> TopicPartition:
        return TopicPartition(self.topic, self.partition)


class _Offset(_Partition):
    offset: Annotated[int, Meta(ge=-1, le=1 << 62)]
    metadata: str | None = None


class _Partitions(Struct):
    partitions: list[_Partition]


class _Offsets(Struct, forbid_unknown_fields=True):
    offsets: list[_Offset] | None = None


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
    url = await run_in_threadpool(node.ask, "rest_proxy_url") or str(request.base_url)
    path = _INSTANCE.format(group=quote(name.group), instance=quote(name.instance))
    instance = await request.app.state.instances.create(name, TunnelHost(node, request.user), settings)
    instance.programs.note(request.headers)
    return answer({"instance_id": name.instance, "base_uri": url.rstrip("/") + path})


async def delete(request: Request) -> Response:
    await request.app.state.instances.delete(_name(request))
    return answer(None)


async def _subscribe(instance: Instance, body: bytes) -> None:
    wanted = parse(body, _Subscription)
    if bool(wanted.topics) == bool(wanted.topic_pattern):
        raise RestError(Code.ILLEGAL_STATE, "Send either topics or topic_pattern")
    try:
        instance.subscribe(wanted.topics or (), wanted.topic_pattern or None)
    except (ValueError, re.error) as error:
        raise RestError(Code.INVALID, str(error)) from None


async def _subscription(instance: Instance, body: bytes) -> Any:
    return {"topics": sorted(instance.consumer.subscription()) if instance.subscribed else []}


async def _unsubscribe(instance: Instance, body: bytes) -> None:
    instance.unsubscribe()


def _places(body: bytes) -> list[TopicPartition]:
    return [one.place for one in parse(body, _Partitions).partitions]


async def _assign(instance: Instance, body: bytes) -> None:
    if places := _places(body):
        instance.consumer.assign(places)
    else:
        instance.unsubscribe()


async def _assignment(instance: Instance, body: bytes) -> Any:
    return {"partitions": [one._asdict() for one in sorted(instance.consumer.assignment())]}


async def _commit(instance: Instance, body: bytes) -> Any:
    """A client names the last record that it has processed; the group stores the next offset."""
    given = parse(body, _Offsets).offsets
    await instance.consumer.commit(None if given is None else {one.place: (one.offset + 1, one.metadata or "") for one in given})
    return []


async def _committed(instance: Instance, body: bytes) -> Any:
    found = await instance.consumer.committed_with_metadata(_places(body))
    return {"offsets": [{**place._asdict(), "offset": one.offset, "metadata": one.metadata} for place, one in found.items() if one.offset >= 0]}


def _assigned(instance: Instance, places: list[TopicPartition]) -> list[TopicPartition]:
    assignment = instance.consumer.assignment()
    if not assignment or not assignment.issuperset(places):
        raise RestError(Code.ILLEGAL_STATE, "The partitions are not assigned to this consumer; after a subscription, ask for records first")
    return places


async def _seek(instance: Instance, body: bytes) -> None:
    given = parse(body, _Offsets).offsets or []
    if any(one.offset < 0 for one in given):
        raise RestError(Code.INVALID, "An offset must not be negative; use positions/beginning or positions/end")
    _assigned(instance, [one.place for one in given])
    for one in given:
        instance.consumer.seek(one.place, one.offset)


async def _seek_to_beginning(instance: Instance, body: bytes) -> None:
    await instance.consumer.seek_to_beginning(*_assigned(instance, _places(body)))


async def _seek_to_end(instance: Instance, body: bytes) -> None:
    await instance.consumer.seek_to_end(*_assigned(instance, _places(body)))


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
        found = await instance.poll(min(instance.timeout_ms if poll.timeout < 0 else poll.timeout, POLL_MS_MAX))
        count = _fitting(found, poll.max_bytes if 0 < poll.max_bytes < BODY_BYTES_MAX else BODY_BYTES_MAX)
        instance.put_back(found[count:])  # before the next await, during which the consumer may commit
        sent = 0
        try:
            with instance.consumer.uncommitted(found[:count]):
                rows = await run_in_threadpool(_rows, Converter(request.app.state.node, request.user), instance.format, found[:count])
                response = answer(rows, media_type)
                sent = 0 if await request.is_disconnected() else len(rows)
            return response
        finally:
            instance.put_back(found[sent:count])


def _fitting(found: Sequence[ConsumerRecord], left_bytes: int) -> int:
    """The number of records for one response. The first always fits."""
    for place, one in enumerate(found):
        left_bytes -= len(one.key or b"") + len(one.value or b"")
        if place and left_bytes < 0:
            return place
    return len(found)


def _rows(converter: Converter, form: str, found: Sequence[ConsumerRecord]) -> list[dict[str, Any]]:
    """Stops before a record that cannot be decoded. Raises DataError if that is the first."""
    rows: list[dict[str, Any]] = []
    for one in found:
        try:
            key, value = converter.decode(one.key, form, one.headers, "key"), converter.decode(one.value, form, one.headers)
        except DataError as error:
            if rows:
                break
            advice = f"Read it with the format binary, or skip it: post offset {one.offset + 1} to positions."
            raise DataError(f"Offset {one.offset} of {one.topic}-{one.partition}: {error}. {advice}") from None
        rows.append({"topic": one.topic, "key": key, "value": value, "partition": one.partition, "offset": one.offset})
    return rows


def _route(method: str, path: str, work: Callable[[Instance, bytes], Awaitable[Any]]) -> Route:
    async def respond(request: Request) -> Response:
        body = await read(request)
        async with request.app.state.instances.using(_name(request)) as instance:
            if method != "GET":
                instance.programs.note(request.headers)
            return answer(await work(instance, body))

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
    _route("GET", "offsets", _committed),
    _route("POST", "positions", _seek),
    _route("POST", "positions/beginning", _seek_to_beginning),
    _route("POST", "positions/end", _seek_to_end),
]
