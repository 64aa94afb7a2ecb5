"""Routes of APIs that use the generated message classes: decode the request, check the client's rights, call the handler, encode its response.

Produce, Fetch and Metadata build their routes themselves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from broker.coordinator.runtime.backlog import CURRENT_REQUEST
from broker.errors import ErrorCode, KafkaError
from broker.handlers.long_responses import Build, Steps
from broker.handlers.permissions import RULES, Access, Finish, OnError
from broker.handlers.services import Services
from broker.network.request import ErrorBody, Handler, Request, Route
from broker.protocol.api_keys import APIS
from broker.protocol.message import Message, Structure
from wal.errors import check

LIST_MAX = 5_000
"""A response with more list elements is encoded on a thread. It would take more than 10 ms on the event loop."""

Body = TypeVar("Body", bound=Message)
Reply = Callable[[Message | Build], None]
Response = Message | Build | Coroutine[Any, Any, Message]
OnBodyError = Callable[[Body, int, str], Message]


def typed_route(
    services: Services,
    key: int,
    versions: tuple[int, int],
    request_type: type[Body],
    handle: Callable[[Services, Request, Body], Response],
    on_error: OnBodyError[Body] | None = None,
    error_body: ErrorBody | None = None,
) -> Route:
    """Route to a handler that returns its response, a coroutine of it, or a function that builds it in steps.

    `on_error(body, code, message)`: response when the handler raises. `error_body(version, code)`: response when the request cannot be decoded.
    Without them the connection is closed in these cases.
    """

    def run(request: Request) -> Coroutine[Any, Any, None] | None:
        body = _decode(request, request_type, on_error)
        finish: Finish | None = None
        if services.authorizer.active:
            body, finish = limited(services, request, body, on_error)
            if body is None and finish is not None:
                request.respond(finish(None))
                return None
        response = handle(services, request, body)
        if isinstance(response, Message):
            request.reply((response if finish is None else finish(response)).encode(request.api_version))
            return None
        if callable(response):
            _send_built(services, request, finish, response)
            return None
        return _finish(request, response, finish)

    route = _route(key, versions, request_type, run)
    if error_body is not None:
        route.error_body = error_body
    return route


def callback_route(
    services: Services,
    key: int,
    versions: tuple[int, int],
    request_type: type[Body],
    handle: Callable[[Services, Request, Body, Reply], None],
    on_error: OnBodyError[Body],
    pipelined: bool = False,
) -> Route:
    """Route to a handler that calls `reply(response)` once, now or later; no task is created.

    `on_error(body, code, message)`: response when the handler raises. `reply` never raises, because coordinators call it.
    """

    def run(request: Request) -> None:
        body = _decode(request, request_type, on_error)
        finish: Finish | None = None
        if services.authorizer.active:
            body, finish = limited(services, request, body, on_error)
            if body is None and finish is not None:
                request.respond(finish(None))
                return
        CURRENT_REQUEST.size_bytes = request.size + len(request.client_id or "")  # a part of a large request has no header
        try:
            handle(services, request, body, partial(_reply, services, request, finish))
        finally:
            CURRENT_REQUEST.size_bytes = 0

    return _route(key, versions, request_type, run, pipelined)


def limited(services: Services, request: Request, body: Any, on_error: OnError | None) -> tuple[Any, Finish | None]:
    """What the client may do of a request: see `permissions.Limited`. Raises KafkaError if it is nothing at all."""
    authorizer = services.authorizer
    rights = authorizer.rights(request.connection)
    if rights is None:
        return body, None
    access = Access(authorizer, services.broker.image, rights, request.api_version, on_error or _no_partial_errors)
    return RULES[request.route.key].apply(access, body)


def _no_partial_errors(body: Any, code: int, message: str) -> Message:
    raise KafkaError(ErrorCode(code), message)


def _reply(services: Services, request: Request, finish: Finish | None, response: Message | Build) -> None:
    """Never raises."""
    try:
        if isinstance(response, Message):
            request.reply((response if finish is None else finish(response)).encode(request.api_version))
        else:
            _send_built(services, request, finish, response)
    except Exception as error:  # noqa: BLE001 - logged with its traceback by `fail`
        request.fail(error)


def _send_built(services: Services, request: Request, finish: Finish | None, build: Build) -> None:
    def finished() -> Steps[Message]:
        response = yield from build()
        return response if finish is None else finish(response)

    services.long_responses.send(request, finished)


def _route(key: int, versions: tuple[int, int], request_type: type[Message], run: Handler, pipelined: bool = False) -> Route:
    api = APIS[key]
    check(key in RULES, f"broker/handlers/permissions.py does not say which rights {api.name} needs")
    return Route(key, api.name, versions, api.first_flexible_version, run, pipelined=pipelined, request_type=request_type)


def _decode(request: Request, request_type: type[Body], on_error: OnBodyError[Body] | None) -> Body:
    decoded, request.decoded = request.decoded, None
    body = decoded if isinstance(decoded, request_type) else request_type.decode(request.buffer, request.position, request.api_version)[0]
    if on_error is not None:
        request.error_response = lambda code, message: on_error(body, code, message).encode(request.api_version)
    return body


async def _finish(request: Request, pending: Coroutine[Any, Any, Message], finish: Finish | None) -> None:
    response = await pending
    if finish is not None:
        response = finish(response)
    if _elements(response) > LIST_MAX:
        request.reply(await asyncio.get_running_loop().run_in_executor(None, response.encode, request.api_version))
    else:
        request.reply(response.encode(request.api_version))


def _elements(structure: Structure, depth: int = 2) -> int:
    """Elements in the lists of `structure`, and in their lists. Exact up to LIST_MAX."""
    lists = [field for name in type(structure).__slots__ if isinstance(field := getattr(structure, name), list)]
    count = sum(map(len, lists))
    if depth > 1 and count <= LIST_MAX:
        count += sum(_elements(item, depth - 1) for items in lists for item in items if isinstance(item, Structure))
    return count
