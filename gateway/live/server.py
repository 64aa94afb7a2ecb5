"""Serves the WebSocket connections that the node has checked and passed on (`admin_api.live`)."""

from __future__ import annotations

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from uvicorn.config import Config
from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol
from uvicorn.server import ServerState

from broker.io.spare import this_memory
from gateway.live.brokers import Brokers
from gateway.live.session import Session

CONNECTIONS_MAX = 500
REQUEST_BYTES_MAX = 4 << 20
FRAMES_MAX = 4096
"""Fragments of a request, and pings whose answers are not read. uvicorn would keep any number in memory."""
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


class LiveServer:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._state = ServerState()
        self._executor = ThreadPoolExecutor(2 * CONNECTIONS_MAX, "live")
        options: dict[str, Any] = {"lifespan": "off", "log_config": None, "ws_max_size": REQUEST_BYTES_MAX}
        # A ping would wait behind the records that a slow client has not read.
        self._config = Config(self._serve, interface="asgi3", ws_ping_interval=None, ws_per_message_deflate=False, **options)
        self._config.load()

    async def open(self, connection: socket.socket, handover: dict[str, Any]) -> None:
        """Continue where the node has stopped: behind the head of the request."""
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
        elif this_memory().spare_bytes() < 0:
            await session.close("this node has no memory for another client of the live feed; use another node, or give this one more")
        else:
            await session.run()
