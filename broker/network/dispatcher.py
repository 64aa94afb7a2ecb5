"""Registry of served APIs; decodes request headers, checks versions, calls handlers and handles their errors.

A handler is synchronous and ends the request itself, now or later, or it returns a coroutine, which runs as a task. Produce and Fetch never use
tasks. ApiVersions lists what is registered here.

Errors are translated to responses here and nowhere else. An invalid request gets an error response or a closed connection, and one log line. An
unexpected exception gets UNKNOWN_SERVER_ERROR, and a traceback in the log.
"""

from __future__ import annotations

import asyncio
import logging
import struct
import time
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, Final

from broker.memory import text_bytes, waiting_request_bytes
from broker.network import blocked_by
from broker.network.connection import Connection
from broker.network.request import API_VERSIONS_KEY, NEVER_FLEXIBLE, PRODUCE_KEY, Handler, Request, Route
from broker.network.stats import NetworkStats
from broker.network.steps import measured
from broker.network.turns import CpuMeter
from chronik._base.correlation import correlated
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.headers import decode_request_header
from wal.entry import Buffer

log = logging.getLogger("chronik_server")

PRODUCE_NS_FREE: Final = 500_000
"""Produce requests that take less end no turn of the event loop: what arrives together is replicated together."""
BUSY_NS: Final = 10_000_000
"""Requests that block the event loop for longer are recorded, so that the watchdog can name them."""
ABANDONED_BYTES_MAX: Final = 8 * 1024 * 1024
"""Memory of tasks whose clients have disconnected. No connection counts it, and they may wait for minutes."""
TASK_BYTES: Final = 8 * 1024


class Dispatcher:
    """One per node. Use: `register` all routes, then pass it to the listeners.

    `intercept`: if set, it gets every request in place of the route's handler. For injected faults.
    `meter`: if set, it sees every request before its handler. For quotas.
    """

    __slots__ = (
        "_now_ns",
        "_routes",
        "_started_bytes",
        "_stats",
        "_tasks",
        "_unknown",
        "cpu",
        "intercept",
        "meter",
        "pipelined_keys",
        "steady_keys",
        "warn",
    )

    def __init__(self, stats: NetworkStats, now_ns: Callable[[], int] = time.perf_counter_ns) -> None:
        self._stats = stats
        self._now_ns = now_ns
        self.cpu = CpuMeter(time.thread_time_ns if now_ns is time.perf_counter_ns else None)  # CPU time is comparable only with real time.
        self._routes: dict[int, Route] = {}
        self._tasks: dict[asyncio.Task[None], Request] = {}
        self._started_bytes = 0  # since abandoned tasks were last counted
        self._unknown = Route(-1, "unknown", (0, -1), NEVER_FLEXIBLE, lambda request: None, advertised=(0, -1), flexible_response_from=NEVER_FLEXIBLE)
        self.steady_keys: set[int] = set()
        self.pipelined_keys: set[int] = set()
        self.intercept: Handler | None = None
        self.meter: Callable[[Request], None] | None = None
        self.warn: Callable[[str], None] = log.warning

    def register(self, routes: Iterable[Route]) -> None:
        for route in routes:
            if route.key in self._routes:
                raise ValueError(f"API key {route.key} is registered twice")
            self._routes[route.key] = route
            route.stats = self._stats.api(route.key, route.name)
            route.now_ns = self._now_ns
            route.fail = self.fail
            if not route.administrative:
                self.steady_keys.add(route.key)
            if route.pipelined:
                self.pipelined_keys.add(route.key)

    @property
    def stats(self) -> NetworkStats:
        return self._stats

    @property
    def routes(self) -> dict[int, Route]:
        return self._routes

    def advertised(self) -> list[tuple[int, int, int]]:
        """(key, lowest version, highest version) of all served APIs, sorted by key: the content of ApiVersions."""
        return [(key, *self._routes[key].advertised) for key in sorted(self._routes)]

    def dispatch(self, connection: Connection, frame: Buffer) -> None:
        """Handle one frame (without its length prefix, at least 8 bytes). Never raises, whatever the client sent or the handler raised."""
        try:
            key, version, correlation_id, client_id, position = decode_request_header(frame)
        except ProtocolError as malformed:
            self._stats.errors += 1
            connection.refuse(f"malformed request header: {malformed}")
            return
        route = self._routes.get(key)
        if route is None or not route.versions[0] <= version <= route.versions[1]:
            self._refuse_version(connection, route, key, version, correlation_id, frame)
            return
        request = Request(connection, route, version, correlation_id, frame)
        connection.admit(request)
        request.client_id = client_id
        request.position = position
        route.stats.requests += 1
        request.started_ns = self._now_ns()
        try:
            if self.meter is not None:
                self.meter(request)
            if request.size > route.request_bytes_max:
                raise ProtocolError(f"the request has {request.size} bytes, at most {route.request_bytes_max} are allowed; send smaller requests")
            coroutine = route.handle(request) if self.intercept is None else self.intercept(request)
            if coroutine is not None:
                self.start(request, coroutine)
        except Exception as error:  # noqa: BLE001 - every error becomes a response
            self._respond_to_exception(request, error)
        now_ns = self._now_ns()
        elapsed_ns = now_ns - request.started_ns
        if request.exclusive and not request.done:
            connection.blocked |= blocked_by.EXCLUSIVE
        stats = route.stats
        stats.loop_ns += elapsed_ns
        if elapsed_ns > stats.loop_ns_max:
            stats.loop_ns_max = elapsed_ns
        if key != PRODUCE_KEY or elapsed_ns > PRODUCE_NS_FREE:
            connection.used(elapsed_ns, now_ns, route.administrative)
            if elapsed_ns > BUSY_NS:
                self._was_busy(request, elapsed_ns)
        elif self.meter is not None and connection.charge_time is not None:
            connection.charge_time(elapsed_ns - (self.cpu.paused_ns(elapsed_ns, now_ns) if now_ns > self.cpu.due_ns else 0))

    def handle_held(self, request: Request, handle: Handler) -> None:
        """Handle a request that was held back, unless its client has disconnected. Never raises."""
        if request.done:
            return
        start_ns = self._now_ns()
        try:
            coroutine = handle(request)
            if coroutine is not None:
                self.start(request, coroutine)
        except Exception as error:  # noqa: BLE001 - every error becomes a response
            self._respond_to_exception(request, error)
        self._count_loop_time(request, self._now_ns() - start_ns)

    def start(self, request: Request, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine that ends `request`."""
        task = asyncio.get_running_loop().create_task(self.supervise(request, coroutine))
        self._tasks[task] = request
        task.add_done_callback(self._tasks.pop)
        self._started_bytes += _task_bytes(request)
        if self._started_bytes > ABANDONED_BYTES_MAX // 2:
            self._started_bytes = 0
            task.get_loop().call_soon(self._cancel_abandoned)

    def _cancel_abandoned(self) -> None:
        """Cancel the oldest tasks whose clients have disconnected. The others complete their work."""
        kept_bytes = 0
        for task, request in reversed(self._tasks.items()):
            if request.connection.closed:
                kept_bytes += _task_bytes(request)
                if kept_bytes > ABANDONED_BYTES_MAX and not task.cancelling():
                    task.cancel()

    def _step_ended(self, request: Request, elapsed_ns: int) -> None:
        """A step of a handler's coroutine held the event loop for `elapsed_ns`."""
        request.connection.used(elapsed_ns, self._now_ns(), request.route.administrative_steps)
        self._count_loop_time(request, elapsed_ns)

    def _count_loop_time(self, request: Request, elapsed_ns: int) -> None:
        stats = request.route.stats
        stats.loop_ns += elapsed_ns
        stats.loop_ns_max = max(stats.loop_ns_max, elapsed_ns)
        if elapsed_ns > BUSY_NS:
            self._was_busy(request, elapsed_ns)

    def _was_busy(self, request: Request, elapsed_ns: int) -> None:
        """Remember the request that held the event loop longest, so that the watchdog can name it."""
        stats = self._stats
        if elapsed_ns > stats.busiest_ns:
            stats.busiest_ns = elapsed_ns
            name, peer = request.route.name, request.connection.peer
            stats.busiest = f"{name} v{request.api_version} of {request.size} bytes from {peer}, {elapsed_ns // 1_000_000} ms"

    async def stop(self) -> None:
        """Cancel the remaining tasks and wait for them."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def supervise(self, request: Request, coroutine: Coroutine[Any, Any, None]) -> None:
        """Await the handler's coroutine. An exception becomes the response."""
        try:
            with correlated(request.log_id()):
                await measured(coroutine, self._now_ns, partial(self._step_ended, request))
            if not request.done:
                self.fail(request, RuntimeError("the handler returned without a response"))
        except asyncio.CancelledError:
            request.close()
            raise
        except Exception as error:  # noqa: BLE001 - every error becomes a response
            self._respond_to_exception(request, error)

    def _respond_to_exception(self, request: Request, error: Exception) -> None:
        """Translate an exception of a handler. Only unexpected ones are logged with a traceback."""
        if isinstance(error, ProtocolError):
            self._malformed(request, error)
        elif isinstance(error, KafkaError):
            self._respond_with_error(request, error.code, error.message)
        else:
            self.fail(request, error)

    def _refuse_version(self, connection: Connection, route: Route | None, key: int, version: int, correlation_id: int, frame: Buffer) -> None:
        request = Request(connection, self._unknown, version, correlation_id, frame)
        request.started_ns = self._now_ns()
        connection.admit(request)
        if route is not None and key == API_VERSIONS_KEY:
            # KIP-511: respond in version 0, which every client can read, with the versions to choose from.
            listed = self.advertised()
            body = struct.pack(">hi", ErrorCode.UNSUPPORTED_VERSION, len(listed)) + b"".join(struct.pack(">hhh", *one) for one in listed)
            request.reply(body)
            return
        name = f"{route.name} version {version} (served: {route.versions[0]} to {route.versions[1]})" if route is not None else f"API key {key}"
        self.warn(f"connection from {connection.peer} closed: {name} is not supported; use a client that asks ApiVersions first")
        request.close()  # as Kafka does: the client could not decode a response in another version

    def _malformed(self, request: Request, error: Exception) -> None:
        self._stats.errors += 1
        request.route.stats.errors += 1
        with correlated(request.log_id()):
            self.warn(f"malformed {request.route.name} v{request.api_version} request from {request.connection.peer}: {error}")
        self._respond_with_error(request, ErrorCode.INVALID_REQUEST)

    def fail(self, request: Request, error: Exception) -> None:
        """Unexpected error: log the traceback, respond with UNKNOWN_SERVER_ERROR, release what the request holds."""
        self._stats.errors += 1
        request.route.stats.errors += 1
        with correlated(request.log_id()):
            log.error("unexpected error in %s v%d from %s", request.route.name, request.api_version, request.connection.peer, exc_info=error)
        self._respond_with_error(request, ErrorCode.UNKNOWN_SERVER_ERROR)

    def _respond_with_error(self, request: Request, code: ErrorCode, message: str = "") -> None:
        if request.done:
            return
        request.refused_bytes = request.size
        own = request.error_response
        try:
            body = own(code, message) if own is not None else request.route.error_body(request.api_version, code)
        except Exception:
            log.exception("%s v%d from %s: the error response could not be encoded", request.route.name, request.api_version, request.connection.peer)
            body = None
        request.release()
        if body is None:
            request.close()
        else:
            request.reply(body)


def _task_bytes(request: Request) -> int:
    return TASK_BYTES + waiting_request_bytes(request.size) + text_bytes(request.client_id)
