"""Runs the admin HTTP server in the node's event loop.

The port is bound at once. The slow imports run on a thread, so that they do not block the loop; early connections wait in the socket's backlog.
Installs neither signal handlers nor logging, which belong to the process.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from admin_api.local_token import SOCKET_CLIENT, LocalToken

if TYPE_CHECKING:
    from pathlib import Path

    import uvicorn
    from starlette.types import ASGIApp

    from admin_api.live import LiveFeed
    from admin_api.view import ClusterDiagnostics, ClusterOperations, ClusterTasks, ClusterView
    from broker.config import AdminConfig

log = logging.getLogger("chronik_server")

CONNECTIONS_MAX = 64
"""Further connections are closed at once. Health probes, Prometheus and the command line need a few."""
HEAD_BYTES_MAX = 16 * 1024
REQUEST_BYTES_MAX = 1024 * 1024
"""The largest requests list thousands of partitions."""
IDLE_SECONDS = 30.0
STOP_SECONDS = 3.0
POSTPONE_SECONDS, POSTPONE_STEP_SECONDS = 10.0, 0.05
_TOO_LARGE = b'{"error":"invalid_request","message":"the request has more than 1 MiB","hint":"divide the plan"}'
TOO_LARGE = b"HTTP/1.1 413 Content Too Large\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n" + _TOO_LARGE


class Handle:
    """A running admin server. `stop` may be called more than once."""

    def __init__(
        self, server: uvicorn.Server, task: asyncio.Task[None], stopping: asyncio.Event, listeners: list[socket.socket], live: LiveFeed | None
    ) -> None:
        self.port: int = listeners[0].getsockname()[1]
        self._server = server
        self._task = task
        self._stopping = stopping
        self._listeners = listeners
        self._live = live

    async def stop(self) -> None:
        """Finish running requests for at most STOP_SECONDS, then close the port."""
        self._stopping.set()
        done, _ = await asyncio.wait([self._task], timeout=STOP_SECONDS)
        if not done:
            self._server.force_exit = True
            self._task.cancel()
            await asyncio.wait([self._task])
        for listener in self._listeners:
            listener.close()
        if self._live is not None:
            await self._live.stop()


def _listen(host: str, port: int, flag: str) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=128, dualstack_ipv6=":" in host and socket.has_dualstack_ipv6())
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            text = f"Port {port} already in use, but needed for the admin interface; stop the process that uses it or choose another with {flag}"
            raise OSError(errno.EADDRINUSE, text) from error
        raise


def _connection_type(live: LiveFeed | None) -> type[asyncio.Protocol]:
    from starlette.middleware.gzip import GZipMiddleware
    from uvicorn.protocols.http.h11_impl import H11Protocol

    class Connection(H11Protocol):
        """Closes connections beyond CONNECTIONS_MAX, those that finish no request or do not read a response within IDLE_SECONDS, and those that
        send more than REQUEST_BYTES_MAX before their response.
        """

        answered = 0
        received_bytes = 0

        def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
            super().connection_made(transport)
            if transport.get_extra_info("socket").family == socket.AF_UNIX:
                # Never refused: otherwise clients of the port could make the supervisor kill this worker.
                self.client, self.app = SOCKET_CLIENT, GZipMiddleware(self.config.loaded_app, compresslevel=1)
            elif len(self.connections) > CONNECTIONS_MAX:
                transport.abort()
                return
            self.loop.call_later(IDLE_SECONDS, self.check, 0)

        def data_received(self, data: bytes) -> None:
            self.received_bytes += len(data)
            if self.received_bytes <= REQUEST_BYTES_MAX:
                super().data_received(data)
            elif self.cycle is None or self.cycle.response_started:
                self.transport.abort()
            elif not self.cycle.disconnected:
                # The rest is discarded for a while: a client reads the response only when it has sent everything.
                self.cycle.disconnected = True
                self.transport.write(TOO_LARGE)
                self.transport.write_eof()
                self.loop.call_later(IDLE_SECONDS, self.transport.abort)

        def on_response_complete(self) -> None:
            self.answered += 1
            self.received_bytes = 0
            super().on_response_complete()

        def handle_websocket_upgrade(self, event: object) -> None:
            if live is not None:
                live.take(self.scope, self.transport)

        def check(self, answered_before: int) -> None:
            if self.transport.is_closing():
                return
            running = self.cycle is not None and not self.cycle.response_complete
            if self.answered == answered_before and (self.transport.get_write_buffer_size() or not running):
                self.transport.abort()
            else:
                self.loop.call_later(IDLE_SECONDS, self.check, self.answered)

    return Connection


def _build(
    create: Callable[[], tuple[ASGIApp, LiveFeed | None]], started: asyncio.Event, stopping: asyncio.Event
) -> tuple[uvicorn.Server, LiveFeed | None]:
    """Import uvicorn and create the server. Runs on a thread; `started` is set later, on the loop."""
    import uvicorn

    class Server(uvicorn.Server):
        async def startup(self, sockets: list[socket.socket] | None = None) -> None:
            await super().startup(sockets)
            started.set()

        async def main_loop(self) -> None:
            await stopping.wait()  # uvicorn would wake an idle node ten times a second, to look at a flag and to update the Date header

        @contextmanager
        def capture_signals(self) -> Iterator[None]:
            yield

    app, live = create()
    connection = _connection_type(live)
    options: dict[str, Any] = {
        "lifespan": "off",
        "access_log": False,
        "log_config": None,
        "server_header": False,
        "proxy_headers": False,  # `admin_api.access` looks at them
        "ws": "none" if live is None else connection,  # never created: the connection passes WebSockets on
        "http": connection,
        "h11_max_incomplete_event_size": HEAD_BYTES_MAX,
        "timeout_keep_alive": round(IDLE_SECONDS),
        "timeout_graceful_shutdown": 2,
    }
    server = uvicorn.Config(app, **options)
    server.load()
    return Server(server), live


async def serve(
    view: ClusterView,
    operations: ClusterOperations,
    tasks: ClusterTasks,
    diagnostics: ClusterDiagnostics,
    config: AdminConfig,
    directory: Path | None = None,
) -> Handle:
    """Start the admin interface of a node. `directory`: where its local token is kept. See `serve_app`."""
    token = LocalToken(directory) if directory is not None else None

    def create() -> tuple[ASGIApp, LiveFeed]:
        from admin_api.app import create_app
        from admin_api.live import LiveFeed

        return create_app(view, operations, tasks, diagnostics, config, token), LiveFeed(view, config, token)

    return await serve_app(create, config.host, config.port, local=config.socket, busy=view.is_electing, token=token)


async def _save(token: LocalToken) -> None:
    """A node with a full disk must start all the same."""
    try:
        await asyncio.to_thread(token.save)
    except OSError as error:
        log.warning("%s cannot be written: %s; until the next start, kraft-ctl may need --token on this machine, too", token.path, error.strerror)


async def _postpone(listeners: list[socket.socket], busy: Callable[[], bool]) -> None:
    """Wait while the process is busy and no client has connected, at most POSTPONE_SECONDS."""
    connections = select.poll()
    for listener in listeners:
        connections.register(listener, select.POLLIN)
    for _ in range(round(POSTPONE_SECONDS / POSTPONE_STEP_SECONDS)):
        if not busy() or connections.poll(0):
            return
        await asyncio.sleep(POSTPONE_STEP_SECONDS)


async def serve_app(
    create: Callable[[], tuple[ASGIApp, LiveFeed | None]],
    host: str,
    port: int,
    flag: str = "--admin-port",
    local: Path | None = None,
    busy: Callable[[], bool] = bool,
    token: LocalToken | None = None,
) -> Handle:
    """Start a server; returns when it accepts requests. Raises OSError, with a text for the user when the port is in use; `flag` sets the port.

    `create` makes the application, and what takes WebSocket connections, if anything does. It runs on a thread, because of its imports.
    `local`: a Unix socket on which the server listens, too. `busy`: whether the imports, a second of CPU time, should wait for a client.
    """
    listeners = [_listen(host, port, flag)]
    try:
        if local is not None:
            from admin_api.local import listen

            listeners.append(listen(local))
        if token is not None:
            await _save(token)
        await _postpone(listeners, busy)
        started, stopping = asyncio.Event(), asyncio.Event()
        server, live = await asyncio.to_thread(_build, create, started, stopping)
        task = asyncio.create_task(server.serve(sockets=listeners), name="admin")
        waiting = asyncio.ensure_future(started.wait())
        await asyncio.wait([task, waiting], return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        if task.done():
            task.result()
            raise OSError(errno.ECANCELED, "the admin interface stopped while it was starting; see the log")
    except BaseException:
        for listener in listeners:
            listener.close()
        raise
    return Handle(server, task, stopping, listeners, live)
