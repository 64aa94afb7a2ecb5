"""Unary calls between simulated nodes, like those of `broker.io.links`. Each call is independent: it may be answered, lost, delayed or duplicated.

Network faults affect calls like sessions: a cut delays the request or its response, loss drops it (or delivers it much later), and a process
that dies breaks its open calls. The caller gets None if there is no response within the time limit.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from broker.coordinator.transactions.wire import Reply
from raft.calls import TIMEOUT_MS

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import SimNode

HELD_US = 200_000
HELD_US_MAX = 2_000_000
LATE_US = (50_000, 4_000_000)
AGAIN_US = ((1_000, 60_000), LATE_US)

Serve = Callable[["SimNode", bytes, Callable[[bytes], None]], None]
"""(called node, payload, response)."""


class Calls:
    """All calls of the cluster. The callers limit their number: each has only a few open calls."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._out: dict[int, dict[int, Callable[[bytes | None], None]]] = {node: {} for node in cluster.node_ids}  # by called node
        self._number = 0

    def call(self, sender: SimNode, to: int, payload: bytes, serve: Serve, reply: Reply) -> None:
        scheduler, near, target = self.cluster.scheduler, sender.clock, self.cluster.nodes[to]
        self._number += 1
        number, out = self._number, self._out[to]

        def settle(answer: bytes | None) -> None:
            if out.pop(number, None) is not None:
                near.run(lambda: reply(answer))

        out[number] = settle
        near.call_later(TIMEOUT_MS, lambda: settle(None))
        if not target.up:
            scheduler.at(1000, lambda: settle(None))
            return
        far = target.clock

        def deliver() -> None:
            far.run(lambda: serve(target, payload, answer))

        def answer(data: bytes) -> None:
            self._carry(to, sender.id, lambda: settle(data))

        self._carry(sender.id, to, deliver)

    def _carry(self, source: int, target: int, deliver: Callable[[], None], held_us: int = 0) -> None:
        """Send one message from node to node."""
        network, counts, random = self.cluster.network, self.cluster.counts, self.cluster.random
        scheduler = self.cluster.scheduler
        if network.cuts[source, target]:
            counts["call_held_back"] += not held_us
            if held_us < HELD_US_MAX:
                scheduler.at(HELD_US, lambda: self._carry(source, target, deliver, held_us + HELD_US))
            else:
                counts["call_lost"] += 1
            return
        delay_us = random.randrange(*network.delay_us)
        if network.answer_delay_us:
            delay_us += random.randrange(network.answer_delay_us)
        usual = self.cluster.workload.client_loss
        loss, duplication = max(network.loss, usual), max(network.duplication, 3 * usual)
        if loss and random.random() < loss:
            if random.random() < 0.5:
                counts["call_lost"] += 1
                return
            counts["call_late"] += 1
            delay_us += random.randrange(*LATE_US)
        scheduler.at(delay_us, deliver)
        if duplication and random.random() < duplication:
            counts["call_duplicated"] += 1
            scheduler.at(delay_us + random.randrange(*random.choice(AGAIN_US)), deliver)

    def node_died(self, node: int) -> None:
        """The node's connections break: its callers are notified."""
        for settle in list(self._out[node].values()):
            self.cluster.scheduler.at(self.cluster.random.randrange(100, 2000), lambda settle=settle: settle(None))  # type: ignore[misc]
