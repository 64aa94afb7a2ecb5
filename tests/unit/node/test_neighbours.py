"""Which nodes count as absent, since when, and what the others report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from broker.io.cluster_time import ClusterTime
from broker.node.health.neighbours import Neighbours, NodeReport


class Links:
    def __init__(self) -> None:
        self.peers = {2: "node2:9093", 3: "node3:9093"}
        self.calls: Counter[int] = Counter()
        self.failing = 0

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        self.calls[node] += 1
        if node == self.failing:
            raise TimeoutError
        return msgspec.msgpack.encode(NodeReport("1.0", 7_000, 5))

    async def why_silent(self, address: str) -> str:
        return f"{address} is closed"


@pytest.fixture
def world() -> Any:
    world = SimpleNamespace(alive={1, 2, 3}, now=1_000, waiting=[])

    def spawn(work: Coroutine[Any, Any, None]) -> None:
        world.waiting.append(work)

    clock: Any = SimpleNamespace(now_ms=lambda: world.now)
    tasks: Any = SimpleNamespace(spawn=spawn)
    links: Any = Links()
    world.neighbours = Neighbours(
        links, tasks, clock, ClusterTime(1, lambda: world.now, clock.now_ms), lambda: frozenset(world.alive), lambda: NodeReport("", 0, 0), 2_000
    )
    world.links = links
    return world


async def step(world: Any, at_ms: int) -> None:
    world.now = at_ms
    world.neighbours.run(at_ms, leader=2)
    waiting, world.waiting = world.waiting, []
    for work in waiting:
        await work


async def test_a_node_is_absent_since_it_was_last_seen(world: Any) -> None:
    await step(world, 1_000)
    world.alive.discard(3)
    await step(world, 1_500)
    assert world.neighbours.absent == {}, "one missed look is not enough"
    await step(world, 3_000)
    absence = world.neighbours.absent[3]
    assert (absence.since_ms, absence.why) == (1_000, "node3:9093 is closed")
    assert list(world.neighbours.reports()) == [2]
    world.alive.add(3)
    await step(world, 3_500)
    assert world.neighbours.absent == {}


async def test_reports_tell_the_difference_of_the_clocks_and_expire(world: Any) -> None:
    await step(world, 1_000)
    assert world.neighbours.reports()[2].clock_ahead_ms == 6_000
    world.now = 12_000
    assert world.neighbours.reports() == {}


async def test_quiet_nodes_of_a_large_cluster_are_asked_less_often(world: Any) -> None:
    world.alive = set(range(1, 33))
    world.links.peers, world.links.failing = dict.fromkeys(range(2, 33), "node:9093"), 3
    for at_ms in range(1_000, 61_000, 500):
        await step(world, at_ms)
        assert len(world.neighbours.reports()) == 30
    assert [world.links.calls[node] for node in (2, 3, 4)] == [30, 30, 6]
