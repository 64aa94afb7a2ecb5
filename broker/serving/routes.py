"""Makes a route of an API's declaration: decode the request, check the client's rights, call the handler, encode its response."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from broker.io.steps import Steps
from broker.network.request import REQUEST_BYTES_MAX, Handler, Request, Route
from broker.serving.api import ANY_SIZE, Api, Body
from broker.serving.auditing import audited
from broker.serving.confirming import handle_when_confirmed
from broker.serving.large_requests import SPLIT_BYTES_MAX, LargeRequests
from broker.serving.long_responses import Build
from broker.serving.permissions import Access, Finish, Limited
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.api_keys import APIS, ApiKey
from chronik._kafka.protocol.message import Message, Structure

LIST_MAX = 5_000
"""A response with more list elements is encoded on a thread. It would take more than 10 ms on the event loop."""

Reply = Callable[[Message | Build], None]
Waiting = Coroutine[Any, Any, None] | None
Response = Message | Build | Coroutine[Any, Any, Message]


def route_of(api: Api[Any], services: Services) -> Route:
    handle = api.handler(services, api)
    services.throttling.responses[api.key] = api.response
    if api.urgent_bytes != ANY_SIZE:
        handle = LargeRequests(services, api, handle).handle
    if api.reads_leaders:
        handle = partial(handle_when_confirmed, services, handle)
    has_steady_steps = api.steady and (bool(api.splits) or api.key == ApiKey.SASL_AUTHENTICATE)
    return Route(
        api.key,
        APIS[api.key].name,
        api.versions,
        api.request.first_flexible_version,
        handle,
        advertised=api.advertised or api.versions,
        pipelined=api.pipelined,
        administrative=not api.steady,
        administrative_steps=not has_steady_steps,  # a consumer of many partitions sends large commits all the time
        request_bytes_max=api.request_bytes_max or (SPLIT_BYTES_MAX if api.splits else REQUEST_BYTES_MAX),
        error_body=api.error_body,
    )


def returning(handle: Callable[[Services, Request, Body], Response]) -> Callable[[Services, Api[Body]], Handler]:
    """For a handler that returns its response, a coroutine of it, or a function that builds it in steps."""

    def run(handle: Callable[..., Any], services: Services, api: Api[Body], request: Request) -> Coroutine[Any, Any, None] | None:
        body, finish = _allowed(services, api, request)
        if body is not None:
            response = handle(services, request, body)
            if not (isinstance(response, Message) or callable(response)):
                return _finish(request, response, finish)
            _send(services, request, finish, response)
        return None

    return lambda services, api: partial(run, audited(api, handle), services, api)


def replying(handle: Callable[[Services, Request, Body, Reply], Waiting]) -> Callable[[Services, Api[Body]], Handler]:
    """For a handler that calls `reply(response)` once, now or later; no task is created unless it returns a coroutine.

    `reply` never raises, because coordinators call it."""

    def run(handle: Callable[..., Any], services: Services, api: Api[Body], request: Request) -> Waiting:
        body, finish = _allowed(services, api, request)
        waiting = handle(services, request, body, partial(_reply, services, request, finish)) if body is not None else None
        return None if waiting is None else _until_ended(request, waiting)

    return lambda services, api: partial(run, audited(api, handle), services, api)


async def _until_ended(request: Request, waiting: Coroutine[Any, Any, None]) -> None:
    """The task of a request must not end before its response."""
    await waiting
    if request.done:
        return
    ended, notify = asyncio.Event(), request.ended

    def on_ended(request: Request) -> None:
        ended.set()
        notify(request)

    request.ended = on_ended
    request.on_end = ended.set  # the client disconnects
    await ended.wait()


def _allowed(services: Services, api: Api[Body], request: Request) -> Limited:
    """Decode the request, and return what the client may do of it. If that is nothing, it responds or raises KafkaError."""
    decoded, request.decoded = request.decoded, None
    body = decoded if isinstance(decoded, api.request) else api.request.decode(request.buffer, request.position, request.api_version)[0]
    on_error, authorizer = api.on_error, services.authorizer
    if on_error is not None:
        request.error_response = lambda code, message: on_error(body, code, message).encode(request.api_version)
    rights = authorizer.rights(request.connection) if authorizer.active else None
    if rights is None:
        return body, None
    remaining, finish = api.rights.apply(Access(authorizer, services.broker.image, rights, request.api_version, on_error or _no_partial_errors), body)
    if remaining is None and finish is not None:
        request.respond(finish(None))
    return remaining, finish


def _no_partial_errors(body: Any, code: int, message: str) -> Message:
    raise KafkaError(ErrorCode(code), message)


def _reply(services: Services, request: Request, finish: Finish | None, response: Message | Build) -> None:
    try:
        _send(services, request, finish, response)
    except Exception as error:  # noqa: BLE001 - logged with its traceback by `fail`
        request.fail(error)


def _send(services: Services, request: Request, finish: Finish | None, response: Message | Build) -> None:
    if isinstance(response, Message):
        request.respond(response if finish is None else finish(response))
    else:
        services.long_responses.send(request, response if finish is None else partial(_finished, response, finish))


def _finished(build: Build, finish: Finish) -> Steps[Any]:
    return finish((yield from build()))


async def _finish(request: Request, pending: Coroutine[Any, Any, Message], finish: Finish | None) -> None:
    response = await pending
    if finish is not None:
        response = finish(response)
    if _elements(response) > LIST_MAX:
        request.reply(await asyncio.get_running_loop().run_in_executor(None, response.encode, request.api_version))
    else:
        request.respond(response)


def _elements(structure: Structure, depth: int = 2) -> int:
    """Elements in the lists of `structure`, and in their lists. Exact up to LIST_MAX."""
    lists = [field for name in type(structure).__slots__ if isinstance(field := getattr(structure, name), list)]
    count = sum(map(len, lists))
    if depth > 1 and count <= LIST_MAX:
        count += sum(_elements(item, depth - 1) for items in lists for item in items if isinstance(item, Structure))
    return count
