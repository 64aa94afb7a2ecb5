"""When the cluster rebalances by itself, and the load that its plans use."""

from __future__ import annotations

from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any

import pytest

from broker.metadata.operations.operations import CancelTask, StartTask
from broker.metadata.operations.reassignments import AlterReassignments, Reassignment
from broker.metadata.tasks import REASSIGN, REBALANCE, REPLACE
from broker.node.administration.spreading import FOLLOWERS_LATER_MS, Spreading
from broker.replicas.loads import Loads
from broker.settings.broker import REBALANCE_AFTER
from tests.unit.metadata.clusters import cluster, register, settle
from tests.unit.node.support import movement
from tests.unit.raft.stage import GROUP
from wal.troubles import Troubles

AFTER_MS = 10_000


class Node:
    """One of four nodes, whose replicas are uneven."""

    def __init__(self) -> None:
        self.replica, self.now_ms, self.alive = cluster(), 0, {1, 2, 3, 4, 5}
        self.problems: list[Any] = []
        self.spawned: list[Coroutine[Any, Any, None]] = []
        self.base: Any = SimpleNamespace(
            node_id=1,
            troubles=Troubles(),
            image=lambda: self.replica.machine.image,
            settings={REBALANCE_AFTER: AFTER_MS},
            machine=SimpleNamespace(serving=True),
            tasks=SimpleNamespace(spawn=self.spawned.append),
        )
        health: Any = SimpleNamespace(alive=lambda: self.alive, problems=lambda: self.problems)
        self.report = SimpleNamespace(disk_free_bytes=10_000)
        health.disk = SimpleNamespace(free_bytes=10_000)
        health.neighbours = SimpleNamespace(reports=lambda: dict.fromkeys(self.alive - {1}, SimpleNamespace(report=self.report)))
        moving: Any = movement(self.replica, self.alive)
        moving._base.store.groups = {one.group_id: SimpleNamespace(size_bytes=1_000) for one in self.base.image().topics["orders"].partitions}
        self.spreading = Spreading(self.base, health, moving)

    async def rebalances_after(self, ms: int) -> int:
        for _ in range(ms // 500):
            self.now_ms += 500
            self.spreading.run(self.now_ms)
            while self.spawned:
                await self.spawned.pop()
        return sum(task.kind == REBALANCE for task in self.base.image().tasks.values())

    def had_task(self, kind: str) -> None:
        self.replica.run(CancelTask(self.replica.run(StartTask(kind, kind, 1)).value, 2)).raise_error()


@pytest.mark.parametrize("leads", [True, False])
async def test_a_new_node_starts_one_rebalance_which_stays_cancelled(leads: bool) -> None:
    node = Node()
    node.base.machine.serving = leads
    assert await node.rebalances_after(100_000) == 0
    register(node.replica, 5)
    assert await node.rebalances_after(AFTER_MS + (0 if leads else FOLLOWERS_LATER_MS)) == 0
    assert await node.rebalances_after(500) == 1
    node.replica.run(CancelTask(1, 2)).raise_error()
    assert await node.rebalances_after(100_000) == 1


async def test_it_waits_for_a_replaced_node_and_for_room() -> None:
    node = Node()
    node.alive.remove(3)
    node.had_task(REPLACE)
    assert await node.rebalances_after(100_000) == 0
    node.alive.add(3)
    node.problems = [SimpleNamespace(code="disk_nearly_full")]
    assert await node.rebalances_after(100_000) == 0
    node.problems = []
    assert await node.rebalances_after(AFTER_MS) == 1


@pytest.mark.parametrize("turned_off", [True, False])
async def test_operators_can_place_replicas_themselves(turned_off: bool) -> None:
    node = Node()
    register(node.replica, 5)
    if turned_off:
        node.base.settings[REBALANCE_AFTER] = -1
    else:
        node.had_task(REASSIGN)
    assert await node.rebalances_after(100_000) == 0


def test_load_counts_recent_writes_also_while_retention_keeps_the_size() -> None:
    partition: Any = SimpleNamespace(local_start_offset=0, log_end_offset=1_000, group=SimpleNamespace(log=SimpleNamespace(size_bytes=100_000)))
    loads = Loads({GROUP: partition})
    loads.run(0)
    partition.local_start_offset, partition.log_end_offset = 600, 1_600
    loads.run(60_000)
    assert loads.rates(60_000) == {GROUP: 1_000}
    loads.run(120_000)
    assert loads.rates(120_000) == {GROUP: 0}


async def test_it_does_not_fill_the_disk_of_a_new_node(caplog: pytest.LogCaptureFixture) -> None:
    node = Node()
    register(node.replica, 5)
    node.report.disk_free_bytes = 900
    assert await node.rebalances_after(2 * AFTER_MS) == 0
    assert "too little free disk space on nodes 4, 5" in caplog.text and node.base.troubles.shown()
    node.report.disk_free_bytes = 10_000
    assert await node.rebalances_after(AFTER_MS) == 1
    await node.rebalances_after(500)
    assert not node.base.troubles.shown()


async def test_it_waits_for_moves_of_kafkas_tools() -> None:
    node = Node()
    register(node.replica, 5)
    node.replica.run(AlterReassignments((Reassignment("orders", 0, (1, 2, 5)),)))
    assert await node.rebalances_after(100_000) == 0
    settle(node.replica, 0)
    assert await node.rebalances_after(AFTER_MS) == 1
