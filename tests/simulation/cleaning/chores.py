"""The real retention, compaction and agreement between replicas in one simulated process, without asyncio."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Mapping
from functools import partial
from types import SimpleNamespace, coroutine
from typing import TYPE_CHECKING, Any

from broker.io.ages import Ages
from broker.partition.cleaning.cleaner import Step
from broker.partition.cleaning.table import KEY_BYTES
from broker.replicas.agreement import METHOD_MARKERS, Agreement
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
        self.settings = settings
        holders = node.cluster.holders.__getitem__
        self.retention = Retention(2 * TURN_MS, lambda: Ages(node.wall_time_ms()))
        self.agreement = Agreement(node.driver, self, self, holders)  # type: ignore[arg-type]
        self.cleaning = Cleaning(
            self._fast, lambda: Ages(node.wall_time_ms()), settings, self.agreement.removable, holders, last_markers=self.agreement.last_markers
        )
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
    def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> Generator[tuple[int, str, bytes], bytes | None, bytes]:
        answer = yield node, method, payload
        if answer is None:
            raise TimeoutError(f"node {node} did not answer")
        return answer

    def spawn(self, work: Coroutine[Any, Any, Any], answer: bytes | None = None, done: Callable[[Any], None] = lambda result: None) -> None:
        """Run `work` up to its next call, and go on with the answer."""
        try:
            node, method, payload = work.send(answer)
        except StopIteration as end:
            done(end.value)
        else:
            self._node.cluster.calls.call(self._node, node, payload, partial(self._serve, method), lambda answer: self.spawn(work, answer, done))

    def _serve(self, method: str, target: SimNode, payload: bytes, respond: Callable[[bytes], None]) -> None:
        other = self._others[target.id]
        serve = other.agreement.serve_markers if method == METHOD_MARKERS else other.agreement.serve
        other.spawn(serve(self._node.id, payload), None, respond)
