"""Reads the clocks of other nodes for `ClusterTime`, unless their health reports have brought the time anyway. Loop thread only."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

from broker.io.cluster_time import ROUND_TRIP_MS_MAX, TOLERANCE_MS, VALID_MS, ClusterTime, machine_of
from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from raft.api import Clock

METHOD_CLOCK = "node.clock"
REFRESH_MS = VALID_MS // 3


class ClockReader:
    """`alive()`: the brokers that respond. `_jumped_ms`: monotonic time when this machine's clock was last seen to jump."""

    def __init__(self, time: ClusterTime, clock: Clock, links: Links, tasks: Tasks, alive: Callable[[], Collection[int]]) -> None:
        self._time = time
        self._clock = clock
        self._links = links
        self._alive = alive
        self._reading = OneAtATime(tasks.spawn)
        self._offset_ms = time.own_ms() - clock.now_ms()
        self._jumped_ms = 0
        links.serve(METHOD_CLOCK, self._serve)

    def run(self, now_ms: int) -> None:
        """Called about twice a second. After a jump, all clocks are read at once, because they may have jumped together."""
        offset_ms = self._time.own_ms() - now_ms
        if abs(offset_ms - self._offset_ms) > TOLERANCE_MS:
            self._jumped_ms = now_ms
        self._offset_ms = offset_ms
        if self._due():
            self._reading.maybe_start(self.read)

    async def read(self) -> None:
        """Read the clocks that are due."""
        await asyncio.gather(*map(self._read, self._due()))

    def _due(self) -> list[int]:
        """One broker that responds for each such machine."""
        machines = self._time.not_read_since(max(self._clock.now_ms() - REFRESH_MS, self._jumped_ms))
        if not machines:
            return []
        brokers = {machine_of(broker): broker for broker in sorted(self._alive())}
        return [broker for machine, broker in brokers.items() if machine in machines]

    async def _read(self, broker: int) -> None:
        sent_ms = self._clock.now_ms()
        with suppress(OSError):  # It is asked again. A node before 0.5.0 gives its time only in its health report.
            answer = await self._links.call(broker, METHOD_CLOCK, b"", ROUND_TRIP_MS_MAX)
            self._time.note(broker, int.from_bytes(answer[:8], "big"), sent_ms)

    async def _serve(self, _sender: int, _payload: bytes) -> bytes:
        return self._time.own_ms().to_bytes(8, "big")
