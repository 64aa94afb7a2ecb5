"""Compares the CPU time that this node can get with what its peers can get: all ask for a whole core at the same moment.

What they use anyway would prove nothing: a node with little to do is punctual under any limit. Shares are in percent of a core.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping
from typing import NamedTuple

from broker.io.cpu import Cpu
from broker.io.links import Links
from broker.replicas.limping import FACTOR
from raft.api import Clock

log = logging.getLogger("chronik_cluster")

METHOD_CPU_RACE = "cpu.race"
LAP_MS, SECOND_LAP_AFTER_MS = 100, 700
"""This node measures twice, and the better lap counts. So a single pause or a short shortage loses no race."""
PEER_MS = 300
"""A peer measures for three periods of a container's limit. In a shorter time it could spend what it has saved up."""
WELL_PERCENT = 100 // FACTOR
"""Nobody can beat a node that gets more."""
PERCENT_MIN = 5
"""A smaller share counts as this one. So a node that gets less than FACTOR times as much wins no race: it is starved itself."""
CALL_TIMEOUT_MS = 10_000


class Result(NamedTuple):
    """`shares`: of the peers; 0 or missing without an answer. `winners`: those with a much larger one, if they are a majority of all nodes."""

    own: int
    shares: dict[int, int]
    winners: dict[int, int]


def _winners(own: int, shares: Mapping[int, int], peers: Collection[int]) -> dict[int, int]:
    winners = {node: percent for node, percent in shares.items() if percent >= FACTOR * max(own, PERCENT_MIN)}
    return winners if 2 * len(winners) > len(peers) + 1 else {}


class CpuRace:
    """Both sides of a race. Has no state."""

    def __init__(self, cpu: Cpu, clock: Clock, links: Links) -> None:
        self._cpu = cpu
        self._clock = clock
        self._links = links

    async def run(self, peers: Collection[int]) -> Result:
        """Ends as soon as the peers cannot win. Each `await` costs a starved node a turn of its loop, so everything runs side by side."""
        second_lap_ms = self._clock.now_ms() + SECOND_LAP_AFTER_MS
        shares: dict[int, int] = {}
        calls = [asyncio.ensure_future(self._ask(node, shares)) for node in sorted(peers)]

        def is_open() -> bool:
            return bool(_winners(own, dict.fromkeys(peers, 100) | shares, peers))

        try:
            own = await self._lap()
            while is_open() and self._clock.now_ms() < second_lap_ms:  # noqa: ASYNC110 - a few times per race
                await asyncio.sleep(min(second_lap_ms - self._clock.now_ms(), LAP_MS) / 1000)
            if is_open():
                own = max(own, await self._lap())
            for call in calls:
                if is_open():
                    await call
        finally:
            for call in calls:
                call.cancel()
        return Result(own, shares, _winners(own, shares, peers))

    async def _lap(self) -> int:
        return await self._cpu.measure_percent(self._clock, LAP_MS, LAP_MS / (FACTOR - 1))

    async def _ask(self, node: int, shares: dict[int, int]) -> None:
        """Add the node's share to `shares`. Releases up to 0.3.0 refuse the call, and so never win."""
        try:
            answer = await self._links.call(node, METHOD_CPU_RACE, b"", CALL_TIMEOUT_MS)
        except OSError as error:
            log.debug("node %d did not report its share of a core: %s", node, error)
            answer = b""
        shares[node] = int.from_bytes(answer[:1], "big")

    async def serve(self, _sender: int, _payload: bytes) -> bytes:
        """Serves METHOD_CPU_RACE. Returns the share that this node gets (1 byte)."""
        return bytes([await self._cpu.measure_percent(self._clock, PEER_MS)])
