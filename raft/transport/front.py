"""The front of the Raft port: accepts each connection, and decides by its first bytes who serves it (docs/adr/0130). Loop thread only.

A node that opens a session says so in its first bytes, and the event loop serves it. All others are relayed to grpcio, which cannot take over
a socket. Their bytes stay encrypted, so grpcio checks them as if they had come directly. grpcio needs one listener with TLS and one without;
the front also joins these while a cluster moves to TLS.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable
from functools import partial

import grpc

from chronik._base.address import is_wildcard, join_address, split_address
from raft.http2 import asks_for_one_stream
from raft.transport.options import HANDSHAKE_TIMEOUT_MS, NetworkConfig, set_socket_options
from raft.transport.relay import relay, wait_readable
from raft.transport.tls import HELLO_BYTES_MAX, hello_asks_for_one_stream, is_hello, why_caller_is_refused
from wal import system

logger = logging.getLogger("chronik_raft")

ServeStream = Callable[[socket.socket, bool, str], Awaitable[None]]
"""(connection, whether it uses TLS, address of the caller)"""

_LOOPBACK = "127.0.0.1"
_BACKLOG = 1024
_REST_S = 0.005  # wait for the rest of the first bytes
_NO_DESCRIPTOR_S = 0.1
_QUIET_S = 10.0  # after a warning; a refused node tries again and again


class Front:
    """The listener of the Raft port: serves a node's stream on the event loop, and relays other connections to grpcio.

    `callers`: the address of each relayed caller, by the name under which grpcio knows it.
    """

    def __init__(self, config: NetworkConfig) -> None:
        self.callers: dict[str, str] = {}
        self._config = config
        self._inner: dict[bool, str | tuple[str, int]] = {}  # grpcio's listeners, by whether they use TLS
        self._listeners: list[socket.socket] = []
        self._accepting: list[asyncio.Task[None]] = []
        self._connections: set[asyncio.Task[None]] = set()
        self._quiet_until_s = 0.0

    def add_listener(self, server: grpc.aio.Server, credentials: grpc.ServerCredentials | None) -> None:
        """Let grpcio listen where only this machine reaches it. On Linux that takes neither a port nor a file."""
        name = _new_name()
        address = f"unix-abstract:{name}" if system.LINUX else f"{_LOOPBACK}:0"
        port = server.add_insecure_port(address) if credentials is None else server.add_secure_port(address, credentials)
        self._inner[credentials is not None] = f"\0{name}" if system.LINUX else (_LOOPBACK, port)

    def bind(self) -> int:
        """Returns the port. Raises OSError if no address of the host can be bound. As for grpcio, a wildcard means both IPv4 and IPv6."""
        host, port = split_address(self._config.listen)
        failures: list[OSError] = []
        found = socket.getaddrinfo(None if is_wildcard(host) else host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, address in dict.fromkeys((one[0], one[4]) for one in found):
            try:
                self._listeners.append(_listen(family, (address[0], port, *address[2:])))
            except OSError as error:
                failures.append(error)
            else:
                port = self._listeners[0].getsockname()[1]
        taken = [error for error in failures if error.errno == errno.EADDRINUSE]
        if taken or not self._listeners:
            self._close_listeners()
            raise (taken or failures)[0]
        return port

    def start(self, serve_stream: ServeStream | None) -> None:
        """Without `serve_stream`, all connections are relayed."""
        self._accepting = [asyncio.create_task(self._accept(listener, serve_stream)) for listener in self._listeners]

    async def close(self) -> None:
        """Close the port. Open connections go on."""
        await _cancel(self._accepting)
        self._close_listeners()

    async def stop(self) -> None:
        await _cancel([*self._connections])

    def _close_listeners(self) -> None:
        while self._listeners:
            self._listeners.pop().close()

    async def _accept(self, listener: socket.socket, serve_stream: ServeStream | None) -> None:
        while True:
            await wait_readable(listener)
            try:
                for _ in range(self._config.connections_max):
                    self._admit(*listener.accept(), serve_stream)
            except BlockingIOError, ConnectionError:
                continue
            except OSError as error:
                logger.debug("the Raft port cannot accept a connection: %s", error)
                await asyncio.sleep(_NO_DESCRIPTOR_S)

    def _admit(self, connection: socket.socket, address: tuple[str, int], serve_stream: ServeStream | None) -> None:
        if len(self._connections) >= self._config.connections_max:
            connection.close()
            return
        caller = join_address(address[0], address[1])
        task = asyncio.create_task(self._serve(connection, caller, serve_stream), name=f"connection from {caller}")
        self._connections.add(task)
        task.add_done_callback(partial(self._ended, connection, caller))

    def _ended(self, connection: socket.socket, caller: str, task: asyncio.Task[None]) -> None:
        """Not part of `_serve`, because a task that is cancelled before its first step never runs."""
        self._connections.discard(task)
        connection.close()
        error = None if task.cancelled() else task.exception()
        if isinstance(error, ssl.SSLError) and (why := why_caller_is_refused(error)):
            self._maybe_warn(caller, why)
        elif isinstance(error, OSError):
            logger.debug("the %s has ended: %r", task.get_name(), error)
        elif error is not None:
            logger.error("the %s to the Raft port has failed", task.get_name(), exc_info=error)

    def _maybe_warn(self, caller: str, why: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._quiet_until_s:
            self._quiet_until_s = now_s + _QUIET_S
            logger.warning("the Raft port has refused %s: %s", caller, why)

    async def _serve(self, connection: socket.socket, caller: str, serve_stream: ServeStream | None) -> None:
        connection.setblocking(False)
        set_socket_options(connection, self._config)
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_MS / 1000):
            uses_tls, is_stream = await _look_at(connection)
        if uses_tls not in self._inner:  # grpcio refuses it, in a way that callers can explain
            await self._relay(connection, caller, self._inner[not uses_tls])
        elif is_stream and serve_stream is not None:
            await serve_stream(connection, uses_tls, caller)
        else:
            await self._relay(connection, caller, self._inner[uses_tls])

    async def _relay(self, connection: socket.socket, caller: str, address: str | tuple[str, int]) -> None:
        inner, name = _connect(address)
        self.callers[name] = caller
        try:
            await relay(connection, inner)
        finally:
            del self.callers[name]
            inner.close()


async def _look_at(connection: socket.socket) -> tuple[bool, bool]:
    """Whether the caller uses TLS, and whether it asks for one stream. Its bytes stay in the socket. Raises OSError."""
    while True:
        try:
            first = connection.recv(HELLO_BYTES_MAX, socket.MSG_PEEK)
        except BlockingIOError:
            await wait_readable(connection)
            continue
        if not first:
            raise ConnectionResetError("the caller has sent nothing")
        is_stream = hello_asks_for_one_stream(first) if is_hello(first) else asks_for_one_stream(first)
        if is_stream is not None:
            return is_hello(first), is_stream
        await asyncio.sleep(_REST_S)


def _listen(family: int, address: tuple[object, ...]) -> socket.socket:
    listener = socket.socket(family)
    try:
        system.allow_rebinding(listener)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind(address)
        listener.listen(_BACKLOG)
    except OSError:
        listener.close()
        raise
    listener.setblocking(False)
    return listener


def _connect(address: str | tuple[str, int]) -> tuple[socket.socket, str]:
    """A connection to grpcio, and the name under which grpcio knows it. The kernel completes it at once."""
    if sys.platform == "linux" and isinstance(address, str):
        inner, name = socket.socket(socket.AF_UNIX), _new_name()
        try:
            inner.setblocking(False)
            inner.bind(f"\0{name}")
            inner.connect(address)
        except OSError:
            inner.close()
            raise
        return inner, f"unix-abstract:{name}"
    assert isinstance(address, tuple)
    inner = socket.create_connection(address, timeout=1)
    inner.setblocking(False)
    inner.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return inner, f"ipv4:{_LOOPBACK}:{inner.getsockname()[1]}"


def _new_name() -> str:
    return f"chronik-{os.urandom(12).hex()}"


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
