"""`python -m chronik gateway`: serves the live feed, console, schema registry, schema validation and REST proxy of a node.

The node accepts the connections and passes them on (`admin_api.gateway`). So neither this work nor a crash can hold the node. A service is imported
with its first connection. The process ends with the node.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import socket
from functools import cached_property
from typing import TYPE_CHECKING, Any

from admin_api.handover import Handover
from broker.io.helper import become_helper
from broker.io.interpreter import switch_threads_after
from broker.node.health.error_watch import ErrorWatch
from chronik import _processes as processes
from gateway.http import HttpServer
from gateway.node import Node
from wal import system

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from gateway.live.server import LiveServer
    from gateway.validation import Validator

log = logging.getLogger("chronik_server")

SWITCH_SECONDS = 0.05
"""For the live feed. Each thread that waits for Python's lock wakes up so often, and a new record makes hundreds wait."""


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
    """Takes connections from the node's link."""

    def __init__(self, link: socket.socket) -> None:
        self._channel = Handover(link, os.getppid(), self._take, self._end)
        self._services: Services | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def _take(self, connection: socket.socket, description: bytes) -> None:
        task = asyncio.ensure_future(self._open(connection, json.loads(description)))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _end(self) -> None:
        os._exit(0)  # the node has ended; its clients continue on another one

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
    """Serve until the node ends."""
    become_helper()

    async def serve() -> None:
        server = Server(processes.inherited_link())
        await asyncio.get_running_loop().create_future()
        del server

    with asyncio.Runner(loop_factory=system.standard_loop) as runner:
        runner.run(serve())
    return 0
