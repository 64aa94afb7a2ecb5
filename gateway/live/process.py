"""`chronik-server live`: serves the WebSocket clients of a node, in a process of its own.

The node accepts the connections, checks their access and passes them on (`admin_api.live`). This process is a Kafka client like any other. So neither
filters nor slow browsers can hold the node. It ends with the node.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from uvicorn.config import Config
from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol
from uvicorn.server import ServerState

from broker.io.helper import become_helper
from broker.io.interpreter import switch_threads_after
from gateway.live.brokers import Brokers
from gateway.live.session import Session
from wal import system

SWITCH_SECONDS = 0.05
"""Each thread that waits for Python's lock wakes up so often, and a new record makes hundreds wait."""
CONNECTIONS_MAX = 500
REQUEST_BYTES_MAX = 4 << 20
STUCK_MS = 60_000
"""A client that reads nothing for so long loses its connection."""
FRAMES_MAX = 4096
"""Fragments of a request, and pings whose answers are not read. uvicorn would keep any number in memory."""
HANDOVER_BYTES_MAX = 1 << 20
SUBPROTOCOL = "chronik.live"


class Connection(WebSocketsSansIOProtocol):
    """Lets `send` wait while the client reads slowly. Older versions of uvicorn do not."""

    _pings = _fragments = 0

    def handle_ping(self) -> None:
        self._pings = 0 if self.writable.is_set() else self._pings + 1
        if self._pings > FRAMES_MAX:
            self.transport.abort()
        else:
            super().handle_ping()

    def handle_cont(self, event: Any) -> None:
        super().handle_cont(event)
        self._fragments = 0 if event.fin else self._fragments + 1
        if self._fragments > FRAMES_MAX:
            self.transport.abort()

    def pause_writing(self) -> None:
        self.writable.clear()

    def resume_writing(self) -> None:
        self._pings = 0
        self.writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.writable.set()


class Server:
    """Takes connections from the node's socket."""

    def __init__(self, node: socket.socket) -> None:
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._state = ServerState()
        self._executor = ThreadPoolExecutor(2 * CONNECTIONS_MAX, "live")
        self._tasks: set[asyncio.Task[None]] = set()
        options: dict[str, Any] = {"lifespan": "off", "log_config": None, "ws_max_size": REQUEST_BYTES_MAX}
        # A ping would wait behind the records that a slow client has not read.
        self._config = Config(self._serve, interface="asgi3", ws_ping_interval=None, ws_per_message_deflate=False, **options)
        self._config.load()
        node.setblocking(False)
        self._loop.add_reader(node, self._take_all)

    def _take_all(self) -> None:
        """When another node fails, hundreds of its clients arrive at once. One per turn of a busy loop would take minutes."""
        with suppress(BlockingIOError):
            while True:
                self._take()

    def _take(self) -> None:
        """Receive one connection."""
        data, descriptors, _, _ = socket.recv_fds(self._node, HANDOVER_BYTES_MAX, 1)
        if not data:
            os._exit(0)  # the node has ended; its clients continue on another one
        if descriptors:
            task = self._loop.create_task(self._open(socket.socket(fileno=descriptors[0]), json.loads(data)))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _open(self, connection: socket.socket, handover: dict[str, Any]) -> None:
        """Continue where the node has stopped: behind the head of the request."""
        connection.setblocking(False)
        system.close_when_stuck(connection, STUCK_MS)
        _, protocol = await self._loop.connect_accepted_socket(
            lambda: Connection(config=self._config, server_state=self._state, app_state={"handover": handover}), connection
        )
        protocol.data_received(handover["head"].encode("latin-1"))

    async def _serve(self, scope: Any, receive: Any, send: Any) -> None:
        """One WebSocket connection, as an ASGI application."""
        await receive()
        await send({"type": "websocket.accept", "subprotocol": SUBPROTOCOL if SUBPROTOCOL in scope["subprotocols"] else None})
        session = Session(receive, send, Brokers(scope["state"]["handover"]), self._executor)
        if len(self._state.connections) > CONNECTIONS_MAX:
            await session.close(f"this node has {CONNECTIONS_MAX} clients of the live feed; use another node")
        else:
            await session.run()


def run() -> int:
    """Serve until the node ends. Its socket is the standard input."""
    become_helper()
    switch_threads_after(SWITCH_SECONDS)

    async def serve() -> None:
        server = Server(socket.socket(fileno=os.dup(0)))
        await asyncio.get_running_loop().create_future()
        del server

    asyncio.run(serve())
    return 0
