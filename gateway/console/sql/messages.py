"""The limits of a query, and the messages between the gateway and the query's process. The gateway trusts none that it receives."""

from __future__ import annotations

import socket
import threading
from typing import Any

import msgspec
from msgspec import Struct

from broker.io.helper import LENGTH_BYTES, frame
from chronik._sql.errors import Kind

STACKS_BYTES = 24 << 20
"""The kernel's limit counts the stacks of new threads in full, though they stay nearly empty."""


class Limits(Struct, frozen=True):
    """`memory_bytes`: of the whole process, without its code. DuckDB gets half of it."""

    seconds: float = 120
    memory_bytes: int = 1_000_000_000
    rows: int = 10_000
    result_bytes: int = 10_000_000

    def within(self, spare_bytes: int) -> Limits:
        """These limits, on a node that has only so much memory to spare."""
        return msgspec.structs.replace(self, memory_bytes=min(self.memory_bytes, max(spare_bytes, 0)))


class Order(Struct, frozen=True):
    """The first message to the process. `sandboxed`: it must not run the query unless it is confined. `sample_all`: see `Window`."""

    query: str
    time_zone: str
    limits: Limits
    sandboxed: bool
    sample_all: bool = False


class Call(Struct, tag="call"):
    """Of a method of `chronik._sql.source.Source`."""

    method: str
    arguments: msgspec.Raw


class Answer(Struct):
    value: msgspec.Raw
    error: tuple[Kind, str] | None = None


class Progress(Struct, tag="progress"):
    """In offsets. `waiting`: for other queries to end."""

    done: int = 0
    total: int = 0
    waiting: bool = False


class Column(Struct):
    name: str
    type: str


class Result(Struct, tag="result"):
    """`cut`: why there are not all rows, or ""."""

    columns: list[Column]
    rows: list[list[str | None]]
    cut: str
    warnings: list[str]
    elapsed_ms: int


class Failure(Struct, tag="failure"):
    message: str
    hint: str = ""


def out_of_memory(limits: Limits) -> Failure:
    message = f"the query needs more than its {limits.memory_bytes // 1_000_000:,} MB of memory"
    if limits.memory_bytes >= Limits().memory_bytes:
        return Failure(message, "select fewer columns or groups, or use chronik sql, which has no such limit")
    hint = "select fewer columns or groups, try when the node is less busy, use chronik sql on your own machine, or give the node more memory"
    return Failure(f"{message}, which is all that this node can spare now", hint)


class Link:
    """One end of the socket between the two. Any thread may send; one at a time may receive. The methods block, and raise OSError."""

    def __init__(self, end: socket.socket) -> None:
        self._end = end
        self._incoming = end.makefile("rb")
        self._sending = threading.Lock()

    def send(self, message: Struct) -> None:
        data = frame(msgspec.msgpack.encode(message))
        with self._sending:
            self._end.sendall(data)

    def receive(self, kind: Any, bytes_max: int = 1 << 32) -> Any:
        """Raises msgspec.DecodeError for a message of another `kind`."""
        size = int.from_bytes(self._read(LENGTH_BYTES))
        if size > bytes_max:
            raise msgspec.DecodeError(f"a message has {size} bytes")
        return msgspec.msgpack.decode(self._read(size), type=kind)

    def _read(self, size: int) -> bytes:
        data = self._incoming.read(size)
        if len(data) < size:
            raise ConnectionResetError("the link is closed")
        return data

    def close(self) -> None:
        self._incoming.close()
        self._end.close()
