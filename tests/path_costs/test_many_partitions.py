"""What idle partitions cost, counted on whole nodes in simulated time: nothing."""

from __future__ import annotations

import pytest

from tests.path_costs.many_partitions import Nodes

SECONDS = 10


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


def wake_ups(nodes: Nodes) -> int:
    before = nodes.scheduler.events
    nodes.run(SECONDS)
    return nodes.scheduler.events - before


@pytest.mark.slow
def test_idle_partitions_cause_no_messages_no_timers_and_no_periodic_work(nodes: Nodes) -> None:
    nodes.create(1)
    nodes.run(SECONDS)
    with_one = wake_ups(nodes)
    nodes.create(300)
    nodes.run(SECONDS)
    assert wake_ups(nodes) < 1.05 * with_one
    seen: list[object] = []
    for process in nodes.processes:
        list(process.member.attention.visit(seen.extend))
    assert seen == []
    nodes.stop()
