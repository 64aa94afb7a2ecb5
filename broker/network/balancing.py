"""Decides which worker accepts the next connection to their shared port (docs/adr/0147). Linux and loop thread only.

All workers see a waiting connection, and each decides from the same table whether it is its turn. A worker that hangs accepts nothing, so it gets
nothing. The table is only advice: with a wrong one, a connection waits a little, or goes to another worker.
"""

from __future__ import annotations

import asyncio
import logging
import mmap
import os
import socket
import struct
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from broker.config import LEAST_CONNECTIONS, WORKERS_MAX, WorkersConfig
from broker.network.shared_socket import SharedSocket
from wal.system import is_readable

log = logging.getLogger("chronik_server")

REPORT_S = 0.25
SILENT_S = 2.0
"""A worker that has not reported for so long no longer has turns."""
RETRY_S = 0.001
PATIENCE_S = 0.25
"""If no worker has accepted a waiting connection for so long, any healthy one may."""
CROWD = 32
"""With more waiting connections, every healthy worker accepts them. Turns would be too slow."""
ERROR_PAUSE_S = 0.1

_ROW = struct.Struct("ddq?7x")
_QUEUE_LENGTH = struct.Struct("24xI")
"""tcpi_unacked of TCP_INFO, for a listening socket."""


class Standing(NamedTuple):
    """One worker's row of the table. Times are of the machine's monotonic clock."""

    reported_s: float
    accepted_s: float
    connections: int
    is_healthy: bool


def _machine_time_s() -> float:
    return time.monotonic()  # noqa: TID251 - other processes compare it, and the simulator has no workers


def _count_waiting(port: socket.socket) -> int:
    """Of a readable port. Some builds of Python and some sandboxes cannot tell, and then each connection waits for its turn."""
    try:
        info = port.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _QUEUE_LENGTH.size)
        return int(_QUEUE_LENGTH.unpack(info)[0])
    except AttributeError, OSError, struct.error:
        return 1


def may_accept(own: Standing, others: Sequence[Standing], config: WorkersConfig, is_urgent: bool) -> bool:
    """Whether it is the turn of `own`. `others`: the workers that report. If no worker is healthy, all take turns: clients may be the remedy."""
    if config.healthy_only and any(one.is_healthy for one in (own, *others)):
        if not own.is_healthy:
            return False
        others = [one for one in others if one.is_healthy]
    if is_urgent:
        return True
    if config.balancing == LEAST_CONNECTIONS:
        return all((own.connections, own.accepted_s) <= (one.connections, one.accepted_s) for one in others)
    return all(own.accepted_s <= one.accepted_s for one in others)


class Balancer:
    """Accepts this worker's part of the connections to a shared port, until `close`.

    `count()`: the connections that the worker has, on all its ports. Call `report` when that changes.
    """

    def __init__(
        self,
        shared: SharedSocket,
        worker: int,
        config: WorkersConfig,
        create: Callable[[], asyncio.BaseProtocol],
        count: Callable[[], int],
        is_healthy: Callable[[], bool],
    ) -> None:
        self._shared = shared
        self._worker = worker
        self._config = config
        self._create = create
        self._count = count
        self._is_healthy = is_healthy
        self._loop = asyncio.get_running_loop()
        os.ftruncate(shared.memory, WORKERS_MAX * _ROW.size)
        self._table = mmap.mmap(shared.memory, WORKERS_MAX * _ROW.size)
        self._accepted_s = 0.0
        self._waiting_since_s: float | None = None
        self._retry: asyncio.TimerHandle | None = None
        self._opening: set[asyncio.Task[None]] = set()
        self._offering = self._loop.create_task(shared.offer())
        self._offering.add_done_callback(lambda _: shared.close())
        self._report_regularly()
        self._watch()

    def close(self) -> None:
        """The connections that wait stay for the other workers."""
        self._unwatch()
        self._reporting.cancel()
        self._offering.cancel()
        _ROW.pack_into(self._table, self._worker * _ROW.size, 0.0, 0.0, 0, False)
        self._table.close()

    def report(self) -> None:
        if not self._table.closed:
            _ROW.pack_into(self._table, self._worker * _ROW.size, *self._standing())

    def _standing(self) -> Standing:
        return Standing(_machine_time_s(), self._accepted_s, self._count() + len(self._opening), self._is_healthy())

    def _report_regularly(self) -> None:
        self._reporting = self._loop.call_later(REPORT_S, self._report_regularly)
        self.report()

    def _watch(self) -> None:
        for one in self._shared.sockets:
            self._loop.add_reader(one.fileno(), self._look)

    def _unwatch(self) -> None:
        for one in self._shared.sockets:
            self._loop.remove_reader(one.fileno())
        if self._retry is not None:
            self._retry.cancel()

    def _look_again_after(self, seconds: float) -> None:
        """A socket stays readable until some worker accepts, so the loop must not watch it meanwhile."""

        def look() -> None:
            self._watch()
            self._look()

        self._unwatch()
        self._retry = self._loop.call_later(seconds, look)

    def _look(self) -> None:
        port = next(filter(is_readable, self._shared.sockets), None)
        if port is None:
            self._waiting_since_s = None
            return
        waiting = _count_waiting(port)
        if not self._has_turn(waiting):
            self._look_again_after(RETRY_S)
            return
        self._waiting_since_s = None
        try:
            for _ in range(max(waiting - CROWD, 1)):
                self._accept(port)
        except BlockingIOError, ConnectionAbortedError:
            return  # another worker was faster, or the client has left
        except OSError as error:
            log.debug("a connection to the shared port is left to the other workers: %s", error)
            self._look_again_after(ERROR_PAUSE_S)

    def _has_turn(self, waiting: int) -> bool:
        own = self._standing()
        now_s = own.reported_s
        if self._waiting_since_s is None:
            self._waiting_since_s = now_s
        rows = enumerate(_ROW.iter_unpack(self._table[:]))
        others = [Standing(*row) for number, row in rows if row[0] and now_s - row[0] < SILENT_S and number != self._worker]
        moved_s = max([self._waiting_since_s, *(one.accepted_s for one in others)])
        return may_accept(own, others, self._config, is_urgent=waiting > CROWD or now_s - moved_s > PATIENCE_S)

    def _accept(self, port: socket.socket) -> None:
        connection, _ = port.accept()
        self._accepted_s = _machine_time_s()
        task = self._loop.create_task(self._open(connection))
        self._opening.add(task)
        task.add_done_callback(self._opened)
        self.report()

    async def _open(self, connection: socket.socket) -> None:
        if self._table.closed:  # the port was closed meanwhile
            connection.close()
            return
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(self._create, connection)
        except OSError as error:
            log.debug("a connection to the shared port has ended at once: %s", error)
            connection.close()

    def _opened(self, task: asyncio.Task[None]) -> None:
        self._opening.discard(task)
        self.report()
