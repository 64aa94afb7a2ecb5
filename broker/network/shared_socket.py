"""One listening socket that all workers of a machine hold, with a page of memory that they share (docs/adr/0147). Linux only.

The first worker binds it, and the others get it from any worker that has it, over a Unix socket. So it needs no supervisor, and closes with the last
worker. It has SO_REUSEPORT: workers of earlier releases, and one that gets no answer, listen on sockets of their own beside it.
"""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import logging
import os
import selectors
import socket
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from wal.system import socket_address

log = logging.getLogger("chronik_server")

ANSWER_S = 10.0
LOCK_S, LOCK_POLL_S = 15.0, 0.02
DESCRIPTORS_MAX = 16
PAUSE_S = 0.1


class SharedSocket:
    """This worker's hold on a shared port. The constructor blocks, and raises OSError; all else runs on the loop.

    `sockets`: one for each address of the host. `memory`: the descriptor of the shared memory, which is empty at first.
    """

    def __init__(self, directory: Path, worker: int, address: str, bind: Callable[[], list[socket.socket]]) -> None:
        """`directory`: private to the workers. `address`: as configured. `bind` opens the port, if no other worker has."""
        stem = f"port-{zlib.crc32(address.encode()):08x}"
        self._path = directory / f"{stem}.{worker}"
        self._path.unlink(missing_ok=True)
        with _locked(directory / f"{stem}-lock"), ExitStack() as on_error:
            descriptors = _ask_others(list(directory.glob(f"{stem}.*")), address)
            self.sockets = [socket.socket(fileno=one) for one in descriptors[1:]] or bind()
            for one in self.sockets:
                on_error.enter_context(one)
                one.setblocking(False)
            self.memory = descriptors[0] if descriptors else _shared_memory(stem)
            on_error.callback(os.close, self.memory)
            with socket_address(self._path) as name:
                self._offer = socket.create_server(name, family=socket.AF_UNIX)
            on_error.pop_all()
        self._offer.setblocking(False)

    async def offer(self) -> None:
        """Give the descriptors to each worker that asks. Never returns."""
        while True:
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(self._offer)
                with connection:
                    socket.send_fds(connection, [b"port"], [self.memory, *(one.fileno() for one in self.sockets)])
            except OSError as error:  # usually another worker has answered first
                log.debug("the shared port was not passed on: %s", error)
                await asyncio.sleep(PAUSE_S)

    def close(self) -> None:
        """Call it when `offer` has ended."""
        for one in (self._offer, *self.sockets):
            one.close()
        os.close(self.memory)


def _shared_memory(name: str) -> int:
    """The descriptor of a new file that is on no disk. Some builds of Python, such as conda-forge's, lack the function of the C library."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    os.set_inheritable(descriptor, False)
    return descriptor


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Keeps workers that start together from each binding a socket. One that hangs with the lock is not waited for."""
    with path.open("ab") as file:
        for _ in range(round(LOCK_S / LOCK_POLL_S)):
            with suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            time.sleep(LOCK_POLL_S)
        yield


def _ask_others(paths: list[Path], address: str) -> list[int]:
    """The descriptors of the worker that answers first: the memory, then the sockets. Empty if no worker has them."""
    with ExitStack() as stack, selectors.PollSelector() as waiting:
        for path in paths:
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.setblocking(False)
            with suppress(OSError), socket_address(path) as name:  # that worker has ended
                connection.connect(name)
                waiting.register(connection, selectors.EVENT_READ, connection)
        while waiting.get_map():
            ready = waiting.select(ANSWER_S)
            if not ready:
                log.warning("no other worker answers, so the system spreads the connections to %s until this worker restarts", address)
                break
            connection = ready[0][0].data
            if descriptors := _receive(connection):
                return descriptors
            waiting.unregister(connection)
    return []


def _receive(connection: socket.socket) -> list[int]:
    try:
        descriptors = socket.recv_fds(connection, 16, DESCRIPTORS_MAX)[1]
    except ConnectionError:  # that worker is stopping
        return []
    for one in descriptors:
        os.set_inheritable(one, False)  # a restart replaces the process, which must then ask again
    return descriptors
