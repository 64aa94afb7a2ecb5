"""When a node that stays away is replaced, and what it waits for."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.operations import BeginMoves, CancelTask, EndTask, Operation, StartTask
from broker.metadata.tasks import DONE, FAILED, REBALANCE, REPLACE, running_task
from broker.node.health.problems import disk_problem
from broker.node.health.replacement import CHECK_EVERY_MS, STEADY_MS, Absences, Replacement, Survey
from broker.settings.broker import MOVE_RATE, REPLACE_AFTER
from tests.unit.metadata.clusters import cluster, moves
from tests.unit.metadata.support import Replica

AFTER_MS = 60_000
FREE = 1 << 40


class Node:
    """Node 1 leads `__meta`. `reaches`: the nodes that reach node 3."""

    def __init__(self, replica: Replica, nodes: int = 4) -> None:
        self.replica = replica
        self.now_ms = 0
        self.silent: set[int] = set()
        self.reaches: set[int] = set()
        self.settings: dict[str, Any] = {REPLACE_AFTER: AFTER_MS, MOVE_RATE: 1_000}
        leaders = LeaderTable(1)
        for partition in replica.machine.image.topics["orders"].partitions:
            leaders.set(partition.group_id, 1, 1, partition.replicas)
        base: Any = SimpleNamespace(
            node_id=1,
            image=lambda: replica.machine.image,
            machine=SimpleNamespace(serving=True, policy=SimpleNamespace(unfit=frozenset)),
            controller=SimpleNamespace(submit=self.submit),
            leaders=leaders,
            settings=self.settings,
            store=SimpleNamespace(groups={}, space_needed_bytes=0),
            links=SimpleNamespace(serve=lambda method, handler: None, call=self.call),
            tasks=SimpleNamespace(spawn=lambda work: asyncio.get_running_loop().create_task(work)),
            wall_time_ms=lambda: 1_000_000 + self.now_ms,
        )
        self.base = base
        self.peers = {number: SimpleNamespace(node=number, out=[True, True], silent=False) for number in range(2, nodes + 1)}
        driver: Any = SimpleNamespace(identity=SimpleNamespace(node=1), peers=self.peers)
        self.replacement = Replacement(base, driver, SimpleNamespace(free_bytes=FREE, total_bytes=FREE))  # type: ignore[arg-type]

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        if node in self.silent:
            raise TimeoutError
        return msgspec.msgpack.encode(Survey(node in self.reaches, FREE, {}))

    async def submit(self, operation: Operation, timeout_ms: int) -> Any:
        result = self.replica.run(operation)
        result.raise_error()
        return result

    async def after(self, ms: int) -> str:
        """Let time pass. Returns the first problem."""
        end_ms = self.now_ms + ms
        while self.now_ms < end_ms:
            self.now_ms = min(end_ms, self.now_ms + CHECK_EVERY_MS)
            self.replacement.run(self.now_ms)
            for _ in range(10):
                await asyncio.sleep(0)
        return self.replacement.problems[0].reason if self.replacement.problems else ""

    def task(self) -> Any:
        return running_task(self.replica.machine.image)


def test_a_node_that_crashes_again_and_again_stays_away() -> None:
    absences = Absences()
    for now_ms in range(0, 100_000, 1_000):
        absences.update(now_ms, (1, 2), (1,) if now_ms % 10_000 else (1, 2))
    assert absences.longer_than(90_000, 99_000) == [2] and absences.is_away(2)
    absences.update(100_000, (1, 2), (1, 2))
    assert absences.longer_than(0, 100_000) == []
    absences.update(100_000 + STEADY_MS, (1, 2), (1, 2))
    assert not absences.is_away(2)


async def test_nothing_is_rebuilt_on_a_node_that_cannot_serve_it():
    node = Node(cluster())
    node.peers[3].silent = True
    node.base.machine.policy.unfit = lambda: {4}
    assert "need another node" in await node.after(2 * AFTER_MS)
    assert node.task() is None


async def test_a_node_that_was_paused_itself_has_not_watched_the_others() -> None:
    """For example while all nodes are suspended, one after the other, and continue in the same way."""
    node = Node(cluster())
    node.peers[3].silent = True
    await node.after(CHECK_EVERY_MS)
    node.now_ms += 10 * AFTER_MS
    assert await node.after(AFTER_MS) == "" and node.task() is None
    await node.after(CHECK_EVERY_MS)
    assert node.task().node_id == 3


async def test_a_node_is_replaced_after_the_set_time_and_keeps_its_replicas_when_it_returns() -> None:
    node = Node(cluster())
    node.peers[3].silent = True
    assert await node.after(AFTER_MS) == "" and node.task() is None
    await node.after(CHECK_EVERY_MS)
    task = node.task()
    assert (task.kind, task.what, task.node_id, task.bytes_per_second) == (REPLACE, "replace node 3", 3, 1_000)
    assert [move.replicas for move in task.moves] == [(1, 2, 4)] * 3
    node.replica.run(BeginMoves(1, task.moves[:2]))
    node.peers[3].silent = False
    await node.after(STEADY_MS // 2)
    assert node.task() is not None
    await node.after(2 * STEADY_MS)
    ended = node.replica.machine.image.tasks[1]
    assert (ended.state, ended.message) == (DONE, "node 3 is back; 2 moves were taken back")
    assert await node.after(10 * AFTER_MS) == "" and node.task() is None


async def test_off_by_default() -> None:
    node = Node(cluster())
    del node.settings[REPLACE_AFTER]
    node.peers[3].silent = True
    assert await node.after(20 * AFTER_MS) == "" and node.replica.machine.image.tasks == {}


def _network_cut(node: Node) -> None:
    node.reaches.add(2)


def _other_node_hangs(node: Node) -> None:
    node.silent.add(4)


def _two_of_four(node: Node) -> None:
    node.peers[2].silent = True


def _other_task(node: Node) -> None:
    node.replica.run(StartTask(REBALANCE, "rebalance", 1, moves()))


@pytest.mark.parametrize(
    ("cause", "reason"),
    [
        (_network_cut, "node 2 can reach it"),
        (_other_node_hangs, "node 4 did not say whether it reaches it"),
        (_two_of_four, "only 2 of 4 nodes respond, which is no majority"),
        (_other_task, "task 1 (rebalance) is running"),
    ],
)
async def test_it_waits_while_it_is_uncertain(cause: Callable[[Node], None], reason: str) -> None:
    node = Node(cluster())
    node.peers[3].silent = True
    cause(node)
    found = await node.after(2 * AFTER_MS)
    assert found.endswith(f"its replicas are not rebuilt on others yet: {reason}")
    assert all(task.kind != REPLACE for task in node.replica.machine.image.tasks.values())


async def test_rebuilt_replicas_do_not_make_a_disk_nearly_full() -> None:
    """Records would be refused soon, and deleted topics would lose their data early."""
    node = Node(cluster())
    node.replacement._disk.free_bytes = 20 << 30
    survey = node.replacement._survey(3)
    assert disk_problem("/", (20 << 30) - survey.free_bytes, FREE, 0, False) is None


async def test_replicas_without_another_place_are_reported() -> None:
    node = Node(cluster(3), 3)
    node.peers[3].silent = True
    found = await node.after(2 * AFTER_MS)
    assert found.endswith("these replicas cannot be rebuilt on others: orders-0, orders-1, orders-2 need another node") and node.task() is None
    node.peers[3].silent = False
    assert await node.after(CHECK_EVERY_MS) == ""


async def test_after_a_cancelled_task_the_whole_time_passes_again() -> None:
    node = Node(cluster())
    node.peers[3].silent = True
    await node.after(AFTER_MS + CHECK_EVERY_MS)
    node.replica.run(CancelTask(1, node.base.wall_time_ms()))
    await node.after(AFTER_MS - 2 * CHECK_EVERY_MS)
    assert node.task() is None
    await node.after(3 * CHECK_EVERY_MS)
    assert node.task().task_id == 2
    node.replica.run(EndTask(2, DONE, node.base.wall_time_ms()))
    await node.after(CHECK_EVERY_MS)
    assert node.task().task_id == 3, "what is left follows at once"


async def test_another_plan_follows_if_the_new_node_goes_away_too() -> None:
    node = Node(cluster(6), 6)
    node.peers[3].silent = True
    await node.after(AFTER_MS + CHECK_EVERY_MS)
    lost = node.task().moves[0].replicas[2]
    node.peers[lost].silent = True
    await node.after(AFTER_MS - CHECK_EVERY_MS)
    assert node.task().task_id == 1
    await node.after(3 * CHECK_EVERY_MS)
    assert node.replica.machine.image.tasks[1].state == FAILED
    assert node.task().task_id == 2 and not any(lost in move.replicas for move in node.task().moves)
