"""The admin interface of a worker on a Unix socket: listener and client. The supervisor and the other workers of the machine use it.

One HTTP request per connection, limited in time and size. Only the owner of the sockets' directory can connect (docs/adr/0060-workers.md).
"""

from __future__ import annotations

import asyncio
import json
import socket
import zlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from wal.system import socket_address

TIMEOUT, CONNECTION, TOO_LARGE = "timeout", "connection", "too_large"
ERRORS = {TIMEOUT: "IPC message timeout", CONNECTION: "Worker connection failed", TOO_LARGE: "IPC message too large"}
_GZIP_WINDOW = 16 + zlib.MAX_WBITS
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class MessageLimits:
    """`size_bytes` limits a response, before and after decompression."""

    timeout_s: float = 30.0
    size_bytes: int = 32 << 20
    compression: bool = False


@dataclass(frozen=True, slots=True)
class Answer:
    """Status 0: there is no response. Then `error` is a key of ERRORS, and `body` has the details."""

    status: int
    body: str = ""
    error: str = ""
    received_bytes: int = 0

    def json(self) -> Any:
        """The body. Without a response: an error in the format of the admin interface."""
        if self.error:
            return {"error": self.error, "message": f"{ERRORS[self.error]}: {self.body}"}
        try:
            return json.loads(self.body)
        except ValueError:  # the server answers by itself when it stops during a request
            return {"error": CONNECTION, "message": f"the response with status {self.status} is not JSON"}


def socket_path(directory: Path, worker: int) -> Path:
    return directory / f"{worker}.sock"


def sockets_in(directory: Path) -> dict[int, Path]:
    """Sockets by number of the worker, also of workers that are down."""
    return dict(sorted((int(path.stem), path) for path in directory.glob("*.sock") if path.stem.isdecimal()))


def listen(path: Path) -> socket.socket:
    """Replace the socket of the previous process. Call it with the lock of the data directory."""
    path.unlink(missing_ok=True)
    with socket_address(path) as address:
        return socket.create_server(address, family=socket.AF_UNIX)


def shared(ask: Callable[[], Awaitable[_T]]) -> Callable[[], Awaitable[_T]]:
    """Concurrent callers share one call of `ask`. Otherwise readers without a token could fill the sockets, and health checks would fail."""
    running: asyncio.Future[_T] | None = None

    def join() -> Awaitable[_T]:
        nonlocal running
        if running is None or running.done():
            running = asyncio.ensure_future(ask())
        return asyncio.shield(running)

    return join


async def request(path: Path, target: str, limits: MessageLimits, content: object = None) -> Answer:
    """GET `target`, or POST `content`. Failures are returned, not raised."""
    body = "" if content is None else json.dumps(content)
    head = [f"{'POST' if body else 'GET'} {target} HTTP/1.0", "Host: localhost", "Content-Type: application/json", f"Content-Length: {len(body)}"]
    head += ["Accept-Encoding: gzip"] if limits.compression else []
    try:
        async with asyncio.timeout(limits.timeout_s):
            data = await _exchange(path, "\r\n".join([*head, "", body]).encode(), limits.size_bytes)
        return _parse(data, limits.size_bytes)
    except TimeoutError:
        return Answer(0, f"no response to {target} in {limits.timeout_s:g} s", TIMEOUT)
    except BlockingIOError:
        return Answer(0, "the worker has not accepted the earlier connections", TIMEOUT)
    except OverflowError:
        return Answer(0, f"the response to {target} exceeds {limits.size_bytes} bytes; raise workers.ipc_max_message_size", TOO_LARGE)
    except (OSError, ValueError, zlib.error) as error:
        return Answer(0, f"{path}: {error}", CONNECTION)


async def _exchange(path: Path, message: bytes, size_bytes: int) -> bytes:
    loop, data = asyncio.get_running_loop(), bytearray()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        with socket_address(path) as address:
            connection.connect(address)  # a Unix socket connects or fails at once
        await loop.sock_sendall(connection, message)
        while part := await loop.sock_recv(connection, 1 << 16):
            data += part
            if len(data) > size_bytes:
                raise OverflowError
    return bytes(data)


def _parse(data: bytes, size_bytes: int) -> Answer:
    head, complete, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").lower().split("\r\n")
    headers = dict(line.split(": ", 1) for line in lines)
    if not complete or int(headers.get("content-length", len(body))) != len(body):
        raise ValueError("the connection was closed before the end of the response")
    if headers.get("content-encoding") == "gzip":
        body = zlib.decompressobj(_GZIP_WINDOW).decompress(body, size_bytes + 1)
        if len(body) > size_bytes:
            raise OverflowError
    return Answer(int(first.partition(" ")[2][:3]), body.decode(), received_bytes=len(data))
