"""The real retention, compaction and agreement on tombstones in one simulated process, without asyncio."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Mapping
from contextlib import suppress
from types import SimpleNamespace, coroutine
from typing import TYPE_CHECKING, Any

from broker.partition.cleaning.cleaner import Step
from broker.partition.cleaning.table import KEY_BYTES
from broker.replicas.agreement import Agreement
from broker.replicas.cleaning import Cleaning
from broker.replicas.retention import Retention

if TYPE_CHECKING:
    from tests.simulation.node import SimNode

TURN_MS = 60
HASTE = 100
"""The intervals of compaction and agreement pass this much faster: a run is shorter than they are."""


class Chores:
    """Also stands in for the `Links` and `Tasks` of the agreement. `others`: the chores of each node's newest process."""

    def __init__(self, node: SimNode, others: Mapping[int, Chores]) -> None:
        self._node, self._others, self._clock = node, others, node.clock
        self._fast: Any = SimpleNamespace(now_ms=lambda: HASTE * self._clock.now_ms(), call_later=self._clock.call_later)
        settings = {"log.cleaner.backoff.ms": 1, "log.cleaner.dedupe.buffer.size": KEY_BYTES * node.random.choice((8, 1000, 1000))}
        holders = node.cluster.holders.__getitem__
        self.retention = Retention(2 * TURN_MS, node.wall_time_ms)
        self.agreement = Agreement(node.driver, self, self, holders)  # type: ignore[arg-type]
        self.cleaning = Cleaning(self._fast, node.wall_time_ms, settings, self.agreement.removable, holders)
        self._ranges_from_us = node.id * 1_000_000 * (node.cluster.seed % 3)  # as in an upgrade: gap frames first, and not all nodes at once
        node.disk.writing_reads = {Step: "compaction"}
        self._clock.call_later(TURN_MS, self._turn)

    def _turn(self) -> None:
        partitions = self._node.partitions
        self._node.store.access.ranges = self._node.cluster.scheduler.now_us >= self._ranges_from_us
        self.retention.run(self._clock.now_ms(), partitions)
        self.cleaning.run(self._fast.now_ms(), partitions)
        self.agreement.run(self._fast.now_ms(), partitions)
        self._clock.call_later(TURN_MS, self._turn)

    @coroutine
    def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> Generator[tuple[int, bytes], bytes | None, bytes]:
        answer = yield node, payload
        if answer is None:
            raise TimeoutError(f"node {node} did not answer")
        return answer

    def spawn(self, work: Coroutine[Any, Any, None], answer: bytes | None = None) -> None:
        """Run `work` up to its next call, and go on with the answer."""
        with suppress(StopIteration):
            node, payload = work.send(answer)
            self._node.cluster.calls.call(self._node, node, payload, self._serve, lambda answer: self.spawn(work, answer))

    def _serve(self, target: SimNode, payload: bytes, respond: Callable[[bytes], None]) -> None:
        try:
            self._others[target.id].agreement.serve(self._node.id, payload).send(None)
        except StopIteration as end:
            respond(end.value)
