"""Which partitions the search for expired producers visits."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.io.steps import advance
from broker.partition.expiry import NODE_PRODUCERS_MAX
from broker.replicas.expiry import SWEEP_MS, ProducerSweep


class Node:
    """`producers`: how many each partition knows. All partitions were active. `waiting`: those with a command to propose."""

    def __init__(self, *producers: int) -> None:
        self.ticks: list[tuple[int, int]] = []
        self.waiting: set[int] = set()
        self.partitions: Any = {number: self._partition(number, count) for number, count in enumerate(producers)}
        self.sweep = ProducerSweep(self.partitions)
        self.sweep.note_active(self.partitions.values())

    def _partition(self, number: int, count: int) -> Any:
        def tick(_now_ms: int, most: int) -> bool:
            self.ticks.append((number, most))
            return number in self.waiting

        return SimpleNamespace(group_id=number, producers=SimpleNamespace(applied=range(count)), tick=tick)

    def visited(self, now_ms: int) -> list[int]:
        self.ticks.clear()
        list(self.sweep.run(now_ms))
        return [number for number, _ in self.ticks]


def test_expired_producers_are_searched_in_several_turns_and_share_the_limit_of_the_node() -> None:
    node = Node(*[50_000] * 40)
    steps = node.sweep.run(0)
    advance(steps)
    assert len(node.ticks) == 1
    list(steps)
    assert node.ticks == [(number, NODE_PRODUCERS_MAX // 40) for number in range(40)]


def test_idle_partitions_are_visited_only_while_they_know_producers_or_have_a_command() -> None:
    node = Node(0, 1, 0)
    node.waiting = {2}
    assert node.visited(0) == [0, 1, 2]
    assert node.visited(SWEEP_MS - 1) == []
    node.waiting = set()
    assert node.visited(SWEEP_MS) == [1, 2]
    assert node.visited(2 * SWEEP_MS) == [1]
    node.sweep.note_active([node.partitions[0]])
    assert node.visited(3 * SWEEP_MS) == [1, 0]


def test_partitions_that_an_error_has_kept_from_their_visit_are_still_due() -> None:
    node = Node(0, 0, 0)
    tick, node.partitions[1].tick = node.partitions[1].tick, None
    with pytest.raises(TypeError):
        node.visited(0)
    node.partitions[1].tick = tick
    assert node.visited(SWEEP_MS) == [1, 2]


def test_a_small_memory_budget_lowers_the_limit_of_the_node() -> None:
    node = Node(50_000, 50_000)
    sweep = ProducerSweep(node.partitions, budget_bytes=12_000_000)
    sweep.note_active(node.partitions.values())
    list(sweep.run(0))
    assert node.ticks == [(0, 5_000), (1, 5_000)]


def test_a_short_check_interval_makes_sweeps_more_frequent() -> None:
    node = Node(1)
    node.sweep = ProducerSweep(node.partitions, interval_ms=500)
    node.sweep.note_active(node.partitions.values())
    assert [node.visited(now_ms) for now_ms in (0, 499, 500)] == [[0], [], [0]]
