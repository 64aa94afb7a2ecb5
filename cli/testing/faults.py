"""Injects faults into the requests of one node: errors, delays and lost responses, by API.

Requests are intercepted only while there is a fault. Runs on the node's loop thread.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from functools import partial
from typing import Any, NamedTuple

from broker.network.connection import Connection
from broker.network.dispatcher import Dispatcher
from broker.network.listener import KafkaListener
from broker.network.request import Handler, Request
from broker.node.apis import SERVED_APIS
from broker.partition.api import Partitions
from chronik._kafka.protocol._generated.metadata import MetadataResponse
from chronik._kafka.protocol._generated.produce import ProduceRequest
from chronik._kafka.protocol.message import Message
from cli.testing.kafka_client import CLIENT_ID
from wal import system

POLL_S = 0.002
METADATA = MetadataResponse.api_key
OWN_CLIENT = CLIENT_ID.decode()
GATEWAY_CLIENT = "chronik-gateway"


class Fault(NamedTuple):
    """A fault of API `key`: requests are delayed by `delay_ms`, then fail with `error` (0: none), or lose their response.

    `times`: number of affected requests on all nodes together (None: unlimited). `hits`: a file that grows by one byte for each.
    """

    key: int
    hits: str
    error: int = 0
    delay_ms: int = 0
    lose_answer: bool = False
    times: int | None = None
    spares_gateway: bool = False

    def hit(self) -> bool:
        """Count a request; False when the fault has already affected `times` requests.

        The file's size is the count. The lock keeps it exact when several nodes count at the same time.
        """
        file = os.open(self.hits, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            system.lock(file, wait=True)
            if self.times is not None and os.fstat(file).st_size >= self.times:
                return False
            os.write(file, b"x")
            return True
        finally:
            os.close(file)


class RequestFaults:
    """Applies faults to the routes of one node."""

    def __init__(self, dispatcher: Dispatcher, listener: KafkaListener, partitions: Partitions) -> None:
        self._partitions = partitions
        self._listener = listener
        self._dispatcher = dispatcher

    def apply(self, faults: Iterable[Fault]) -> None:
        """Replace all faults by these."""
        by_key: dict[int, list[Fault]] = {}
        for fault in faults:
            by_key.setdefault(fault.key, []).append(fault)
        self._dispatcher.intercept = partial(self._handle, by_key) if by_key else None

    def drop_connections(self) -> int:
        """Close all client connections without responding to pending requests; returns their number."""
        connections = list(self._listener.connections)
        for connection in connections:
            connection.close()
        return len(connections)

    def _handle(self, by_key: dict[int, list[Fault]], request: Request) -> Any:
        ordinary, faults = request.route.handle, by_key.get(request.route.key)
        if not faults or request.client_id == OWN_CLIENT:
            return ordinary(request)
        if request.client_id == GATEWAY_CLIENT:
            faults = [fault for fault in faults if not fault.spares_gateway]
        hits = [fault for fault in faults if fault.hit()]
        if hits and request.route.key == ProduceRequest.api_key:
            self._keep_order(request)
        handle = ordinary
        if any(fault.lose_answer for fault in hits):
            handle = partial(self._lose_answer, ordinary)
        error = next((fault.error for fault in hits if fault.error), 0)
        if error:
            handle = partial(self._fail_topics, ordinary, error) if request.route.key == METADATA else partial(fail_request, error)
        delay_ms = sum(fault.delay_ms for fault in hits)
        return _later(delay_ms, handle, request) if delay_ms else handle(request)

    def _keep_order(self, request: Request) -> None:
        """Prevent later batches of an idempotent producer from overtaking those of `request`, as after a real refusal."""
        for topic in ProduceRequest.decode(request.buffer, request.position, request.api_version)[0].topic_data:
            for data in topic.partition_data:
                found = self._partitions.get(topic.name, data.index) or self._partitions.get_by_id(topic.topic_id, data.index)
                if found is not None and data.records is not None:
                    found.note_intercepted(data.records, request.connection.peer)

    async def _lose_answer(self, ordinary: Handler, request: Request) -> None:
        await self._handle_copy(ordinary, request)
        request.close()

    async def _fail_topics(self, ordinary: Handler, error: int, request: Request) -> None:
        answer = await self._handle_copy(ordinary, request)
        request.reply(failed_topics(answer, request.api_version, error))

    async def _handle_copy(self, ordinary: Handler, request: Request) -> bytes:
        """Handle a copy of `request` on a connection without a client; returns the body of the response."""
        real = request.connection
        detached = Connection(self._listener, real.via)
        detached.peer, detached.local_host, detached.local_port = real.peer, real.local_host, real.local_port
        copy = Request(detached, request.route, request.api_version, request.correlation_id, request.buffer)
        copy.position, copy.client_id, copy.started_ns = request.position, request.client_id, request.started_ns
        detached.admit(copy)
        try:
            await _finish(ordinary, copy)
        finally:
            detached.connection_lost(None)
        return b"".join(copy.parts)[copy.head_bytes :]


async def _later(delay_ms: int, handle: Handler, request: Request) -> None:
    await asyncio.sleep(delay_ms / 1000)
    if not request.done:  # the client may have disconnected
        await _finish(handle, request)


async def _finish(handle: Handler, request: Request) -> None:
    """Handle `request` and return when it has its response; some handlers return earlier."""
    coroutine = handle(request)
    if coroutine is not None:
        await coroutine
    while not request.done:
        await asyncio.sleep(POLL_S)


def fail_request(code: int, request: Request) -> None:
    """Respond to `request` with error `code`. For a Produce with acks=0 close the connection instead, as with any error."""
    body = SERVED_APIS[request.route.key].request.decode(request.buffer, request.position, request.api_version)[0]
    if isinstance(body, ProduceRequest) and body.acks == 0:
        request.close()
        return
    request.respond(error_response(request.route.key, body, code, request.api_version))


def error_response(key: int, body: Message, code: int, version: int) -> Message:
    """The response to `body` with `code` in all its error fields. Not for Metadata, whose response must contain the brokers."""
    api = SERVED_APIS[key]
    if api.injected is not None:
        return api.injected(body, code, version)
    if api.on_error is None:
        raise ValueError(f"API key {key} declares no error response")
    return api.on_error(body, code, "error injected by the test")


def failed_topics(answer: bytes, version: int, code: int) -> bytes:
    """The Metadata response `answer` with error `code` and no partitions for each topic."""
    found, _ = MetadataResponse.decode(answer, 0, version)
    for topic in found.topics:
        topic.error_code, topic.partitions = code, []
    return found.encode(version)
