"""Runs the admin HTTP server in the node's event loop.

The port is bound at once. The slow imports run on a thread, so that they do not block the loop; early connections wait in the socket's backlog.
Installs neither signal handlers nor logging, which belong to the process.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from admin_api.gateway import Gateway
from admin_api.local_token import LocalToken
from admin_api.registry import serve_registry, serve_rest_proxy
from wal import system

if TYPE_CHECKING:
    from pathlib import Path

    import uvicorn
    from starlette.types import ASGIApp

    from admin_api.live import LiveFeed
    from admin_api.view import ClusterDiagnostics, ClusterOperations, ClusterTasks, ClusterView
    from broker.config import AdminConfig, TlsConfig

log = logging.getLogger("chronik_server")

HEAD_BYTES_MAX = 16 * 1024
STOP_SECONDS = 3.0
POSTPONE_SECONDS, POSTPONE_STEP_SECONDS = 10.0, 0.05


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


class OnDemand:
    """An admin server that is loaded when its first client connects. The web framework takes a quarter of the memory of an idle node."""

    def __init__(self, listeners: list[socket.socket], start: Callable[[], Awaitable[Handle]], gateway: Gateway) -> None:
        self._listeners = listeners
        self._gateway = gateway
        self._handle: Handle | None = None
        self._loading = asyncio.create_task(self._load(start), name="admin")

    async def _load(self, start: Callable[[], Awaitable[Handle]]) -> None:
        loop, connected = asyncio.get_running_loop(), asyncio.Event()
        for listener in self._listeners:
            loop.add_reader(listener.fileno(), connected.set)
        try:
            await connected.wait()
        finally:
            for listener in self._listeners:
                loop.remove_reader(listener.fileno())
        try:
            self._handle = await start()
        except Exception:
            log.exception("the admin interface cannot start, so its port is closed; restart the node")

    async def stop(self) -> None:
        self._loading.cancel()
        await asyncio.wait([self._loading])
        if self._handle is not None:
            await self._handle.stop()
            return
        for listener in self._listeners:
            listener.close()
        await self._gateway.stop()


def _listen(host: str, port: int, flag: str, service: str = "admin interface") -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=128, dualstack_ipv6=":" in host and socket.has_dualstack_ipv6())
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            text = f"Port {port} already in use, but needed for the {service}; stop the process that uses it or choose another with {flag}"
            raise OSError(errno.EADDRINUSE, text) from error
        raise


def _build(
    create: Callable[[], tuple[ASGIApp, LiveFeed | None]], started: asyncio.Event, stopping: asyncio.Event, tls: TlsConfig | None
) -> tuple[uvicorn.Server, LiveFeed | None]:
    """Import uvicorn and create the server. Runs on a thread; `started` is set later, on the loop."""
    import uvicorn

    from admin_api.connections import IDLE_SECONDS, Connection, Upgrade, application
    from admin_api.tls import TlsPort

    port = TlsPort(tls) if tls is not None else None

    class Server(uvicorn.Server):
        async def startup(self, sockets: list[socket.socket] | None = None) -> None:
            await super().startup(sockets)
            started.set()

        async def main_loop(self) -> None:
            await stopping.wait()  # uvicorn would wake an idle node ten times a second, to look at a flag and to update the Date header
            if port is not None:
                port.stop()

        @contextmanager
        def capture_signals(self) -> Iterator[None]:
            yield

    app, live = create()
    plain = uvicorn.Config(application, http="h11", ws="none", log_config=None)
    plain.load()
    options: dict[str, Any] = {
        "lifespan": "off",
        "access_log": False,
        "log_config": None,
        "server_header": False,
        "proxy_headers": False,  # `admin_api.access` looks at them
        "ws": "none" if live is None else partial(Upgrade, live.take),
        "http": partial(Connection, app, plain.http_protocol_class, set()),
        "h11_max_incomplete_event_size": HEAD_BYTES_MAX,
        "timeout_keep_alive": round(IDLE_SECONDS),
        "timeout_graceful_shutdown": 2,
    }
    if port is not None:
        options["http"] = partial(port.protocol, options["http"])
    server = uvicorn.Config(application, **options)
    server.load()
    return Server(server), live


async def serve(
    view: ClusterView,
    operations: ClusterOperations,
    tasks: ClusterTasks,
    diagnostics: ClusterDiagnostics,
    config: AdminConfig,
    directory: Path | None = None,
    on_demand: bool = False,
) -> Handle | OnDemand:
    """Start the admin interface of a node. `directory`: where its local token is kept. `on_demand`: see `OnDemand`. See `serve_app`."""
    token = LocalToken(directory) if directory is not None else None
    gateway = Gateway(lambda: diagnostics.gateway)
    diagnostics.gateway.schemas.ask = gateway.judge
    host = config.services_host or config.host
    if config.rest_proxy_port:
        serve_rest_proxy(gateway, _listen(host, config.rest_proxy_port, "rest_proxy_port", "REST proxy"), view, config)
    if config.registry_port:
        serve_registry(gateway, _listen(host, config.registry_port, "schema_registry_port", "schema registry"), view, config)

    def create() -> tuple[ASGIApp, LiveFeed]:
        from admin_api.app import create_app
        from admin_api.correlating import Correlating
        from admin_api.live import LiveFeed

        app = create_app(view, operations, tasks, diagnostics, config, token, gateway)
        return Correlating(app), LiveFeed(gateway, view, config, token)

    if on_demand:
        listeners = await _open(config.host, config.port, "--admin-port", config.socket, token)
        return OnDemand(listeners, partial(_start, create, listeners, bool, config.tls), gateway)
    return await serve_app(create, config.host, config.port, local=config.socket, busy=view.is_electing, token=token, tls=config.tls)


async def _save(token: LocalToken) -> None:
    """A node with a full disk must start all the same."""
    try:
        await asyncio.to_thread(token.save)
    except OSError as error:
        log.warning(
            "%s cannot be written: %s; until the next start, chronik commands may need --token on this machine, too", token.path, error.strerror
        )


async def _postpone(listeners: list[socket.socket], busy: Callable[[], bool]) -> None:
    """Wait while the process is busy and no client has connected, at most POSTPONE_SECONDS."""
    for _ in range(round(POSTPONE_SECONDS / POSTPONE_STEP_SECONDS)):
        if not busy() or any(map(system.is_readable, listeners)):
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
    tls: TlsConfig | None = None,
) -> Handle:
    """Start a server; returns when it accepts requests. Raises OSError, with a text for the user when the port is in use; `flag` sets the port.

    `create` makes the application, and what takes WebSocket connections, if anything does. It runs on a thread, because of its imports.
    `local`: a Unix socket on which the server listens, too. `busy`: whether the imports, a second of CPU time, should wait for a client.
    """
    return await _start(create, await _open(host, port, flag, local, token), busy, tls)


@contextmanager
def _closed_on_error(listeners: list[socket.socket]) -> Iterator[None]:
    try:
        yield
    except BaseException:
        for listener in listeners:
            listener.close()
        raise


async def _open(host: str, port: int, flag: str, local: Path | None, token: LocalToken | None) -> list[socket.socket]:
    listeners = [_listen(host, port, flag)]
    with _closed_on_error(listeners):
        if local is not None:
            from admin_api.local import listen

            listeners.append(listen(local))
        if token is not None:
            await _save(token)
    return listeners


async def _start(
    create: Callable[[], tuple[ASGIApp, LiveFeed | None]], listeners: list[socket.socket], busy: Callable[[], bool], tls: TlsConfig | None
) -> Handle:
    with _closed_on_error(listeners):
        await _postpone(listeners, busy)
        started, stopping = asyncio.Event(), asyncio.Event()
        server, live = await asyncio.to_thread(_build, create, started, stopping, tls)
        task = asyncio.create_task(server.serve(sockets=listeners), name="admin")
        waiting = asyncio.ensure_future(started.wait())
        await asyncio.wait([task, waiting], return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        if task.done():
            task.result()
            raise OSError(errno.ECANCELED, "the admin interface stopped while it was starting; see the log")
    return Handle(server, task, stopping, listeners, live)
