"""Reads the clocks of other nodes for `ClusterTime`, unless their health reports have brought the time anyway. Loop thread only.

After a step of its own clock, a node reads all others at once, because they may have stepped together. It also asks them to read its clock,
so that they know of its timestamps before they take over its partitions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

import msgspec

from broker.io.clock_history import ClockReport
from broker.io.cluster_time import ROUND_TRIP_MS_MAX, VALID_MS, ClusterTime, machine_of
from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from raft.api import Clock

METHOD_CLOCK = "node.clock"
REFRESH_MS = VALID_MS // 3
STEPPED = b"\x01"
"""The request of a node whose clock has stepped. Otherwise it is empty."""


class ClockReader:
    """Reads the clocks of the other nodes, and answers their questions. `alive()`: the brokers that respond."""

    def __init__(self, time: ClusterTime, clock: Clock, links: Links, tasks: Tasks, alive: Callable[[], Collection[int]]) -> None:
        self._time = time
        self._clock = clock
        self._links = links
        self._tasks = tasks
        self._alive = alive
        self._reading = OneAtATime(tasks.spawn)
        self._told_steps: dict[int, int] = {}  # by broker: how many steps of this machine's clock it has heard of
        links.serve(METHOD_CLOCK, self._serve)

    def run(self, _now_ms: int) -> None:
        """Called about twice a second."""
        self._time.observe()
        if self._due():
            self._reading.maybe_start(self.read)

    async def read(self) -> None:
        """Read the clocks that are due."""
        await asyncio.gather(*map(self._read, self._due()))

    def _due(self) -> list[int]:
        """One broker that responds for each machine without a recent reading, and all that have not heard of the last step."""
        machines = self._time.not_read_since(self._clock.now_ms() - REFRESH_MS)
        steps = self._time.history.steps
        if not machines and not steps:
            return []
        alive = sorted(self._alive())
        brokers = {machine_of(broker): broker for broker in alive}
        unread = {broker for machine, broker in brokers.items() if machine in machines}
        untold = {broker for broker in alive if self._time.is_other(broker) and self._told_steps.get(broker, 0) != steps}
        return sorted(unread | untold)

    async def _read(self, broker: int) -> None:
        steps = self._time.history.steps
        request = STEPPED if self._told_steps.get(broker, 0) != steps else b""
        if await self._ask(broker, request):
            self._told_steps[broker] = steps

    async def _ask(self, broker: int, request: bytes) -> bool:
        """Returns whether the broker has answered."""
        sent_ms = self._clock.now_ms()
        with suppress(OSError, msgspec.MsgspecError):  # it is asked again
            answer = await self._links.call(broker, METHOD_CLOCK, request, ROUND_TRIP_MS_MAX)
            report = msgspec.msgpack.decode(answer[8:], type=ClockReport) if answer[8:] else None
            self._time.note(broker, int.from_bytes(answer[:8], "big"), sent_ms, report)
            return True
        return False

    async def _read_back(self, broker: int) -> None:
        await self._ask(broker, b"")

    async def _serve(self, sender: int, payload: bytes) -> bytes:
        if payload == STEPPED:
            self._tasks.spawn(self._read_back(sender))
        return self._time.own_ms().to_bytes(8, "big") + msgspec.msgpack.encode(self._time.history.report())
