"""`chronik-server gateway`: serves the live feed, console, schema registry, schema validation and REST proxy of a node.

The node accepts the connections and passes them on (`admin_api.gateway`). So neither this work nor a crash can hold the node. A service is imported
with its first connection. The process ends with the node.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import select
import socket
from functools import cached_property
from typing import TYPE_CHECKING, Any

from broker.io.helper import become_helper
from broker.io.interpreter import switch_threads_after
from broker.node.health.error_watch import ErrorWatch
from gateway.http import HttpServer
from gateway.node import Node

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from gateway.live.server import LiveServer
    from gateway.validation import Validator

log = logging.getLogger("chronik_server")

SWITCH_SECONDS = 0.05
"""For the live feed. Each thread that waits for Python's lock wakes up so often, and a new record makes hundreds wait."""
HANDOVER_BYTES_MAX = 1 << 20


class Services:
    """Gives each connection to the service that the node has named."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._registry = HttpServer(self._create_registry)
        self._console = HttpServer(self._create_console)
        self._rest = HttpServer(self._create_rest)
        self._validator: asyncio.Future[Validator] | None = None

    async def open(self, connection: socket.socket, handover: dict[str, Any]) -> None:
        match handover["service"]:
            case "live":
                await self._live.open(connection, handover)
            case "console":
                await self._console.open(connection, handover)
            case "registry":
                await self._registry.open(connection, handover)
            case "REST proxy":
                await self._rest.open(connection, handover)
            case "validation":
                self._validator = self._validator or asyncio.ensure_future(asyncio.to_thread(self._create_validator))
                await (await self._validator).open(connection)

    @cached_property
    def _live(self) -> LiveServer:
        from gateway.live.server import LiveServer

        switch_threads_after(SWITCH_SECONDS)
        return LiveServer()

    def _create_console(self) -> ASGIApp:
        from gateway.console.app import create_app

        return create_app(self._node, self._registry.application)

    def _create_rest(self) -> ASGIApp:
        from gateway.rest.app import create_app

        return create_app(self._node)

    def _create_validator(self) -> Validator:
        from gateway.registry.app import store_of
        from gateway.validation import Validator

        return Validator(store_of(self._node))

    def _create_registry(self) -> ASGIApp:
        from gateway.registry.app import create_app

        return create_app(self._node)


class Server:
    """Takes connections from the node's socket. The socket stays blocking, because threads send on it."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._services: Services | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._readable = select.poll()
        self._readable.register(channel, select.POLLIN)
        asyncio.get_running_loop().add_reader(channel, self._take_all)

    def _take_all(self) -> None:
        """When another node fails, hundreds of its clients arrive at once. One per turn of a busy loop would take minutes."""
        while self._readable.poll(0):
            try:
                data, descriptors, _, _ = socket.recv_fds(self._channel, HANDOVER_BYTES_MAX, 1)
            except ConnectionError:
                data = b""
            if not data:
                os._exit(0)  # the node has ended; its clients continue on another one
            if descriptors:
                task = asyncio.ensure_future(self._open(socket.socket(fileno=descriptors[0]), json.loads(data)))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    async def _open(self, connection: socket.socket, handover: dict[str, Any]) -> None:
        if self._services is None:
            node = Node(self._channel, handover["node_id"])
            logging.getLogger().addHandler(ErrorWatch(node))
            self._services = Services(node)
        connection.setblocking(False)
        try:
            await self._services.open(connection, handover)
        except OSError as error:  # for example a failed TLS handshake
            log.debug("connection to the %s closed: %r", handover["service"], error)
            connection.close()


def run() -> int:
    """Serve until the node ends. Its socket is the standard input."""
    become_helper()

    async def serve() -> None:
        server = Server(socket.socket(fileno=os.dup(0)))
        await asyncio.get_running_loop().create_future()
        del server

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(serve())
    return 0
