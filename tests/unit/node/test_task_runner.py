"""Steps of long work: which node restarts next and what it waits for, how many partitions move at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from broker.metadata.builder import image_records
from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.operations import CancelTask, LimitTask, Operation, StartTask
from broker.metadata.planning.balance import plan_without
from broker.metadata.planning.reconciler import TransferLeader, plan_meta
from broker.metadata.tasks import DECOMMISSION, REASSIGN, RESTART
from broker.node.administration.task_runner import METHOD_RESTART, METHOD_UNSETTLED, TaskRunner
from tests.unit.metadata.clusters import cluster, moves, register, settle
from tests.unit.metadata.support import Replica, image_of
from tests.unit.metadata.views import ALL, members, view
from tests.unit.raft.stage import GROUP, Stage


class Node:
    """Node 1 leads `__meta`. The others say what `unsettled` has for them."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.called: list[tuple[int, str]] = []
        self.unsettled: dict[int, str] = {}
        self.transfers: list[TransferLeader] = []
        self.notes: dict[int, str] = {}
        self.asked: Callable[[], object] = lambda: None
        self.peers = {number: SimpleNamespace(node=number, out=[True, True], silent=False) for number in replica.machine.image.brokers if number != 1}
        leaders = LeaderTable(1)
        for topic in replica.machine.image.topics.values():
            for partition in topic.partitions:
                leaders.set(partition.group_id, 1, 1, partition.replicas)
        self.served: dict[str, Any] = {}
        self.restarts = 0
        links = SimpleNamespace(serve=self.served.__setitem__, call=self.call)
        tasks = SimpleNamespace(spawn=lambda work: asyncio.get_running_loop().create_task(work))
        base: Any = SimpleNamespace(
            node_id=1,
            incarnation=5,
            image=lambda: replica.machine.image,
            machine=SimpleNamespace(serving=True, policy=SimpleNamespace(unfit=frozenset)),
            controller=SimpleNamespace(submit=self.submit),
            leaders=leaders,
            links=links,
            tasks=tasks,
            wall_time_ms=lambda: 1_000,
        )
        membership = SimpleNamespace(voters=frozenset((1, 2, 3)))
        member: Any = SimpleNamespace(
            driver=SimpleNamespace(identity=SimpleNamespace(node=1), peers=self.peers, groups={}),
            meta_group=SimpleNamespace(core=SimpleNamespace(membership=membership), changing_membership=False),
            leadership=SimpleNamespace(carry_out=self.transfers.append),
            replicas=SimpleNamespace(hidden={}),
        )
        self.member = member
        self.runner = TaskRunner(base, SimpleNamespace(stage="ready"), member, self.notes, self.restart)  # type: ignore[arg-type]

    def restart(self) -> None:
        self.restarts += 1

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        if method != METHOD_UNSETTLED:
            self.called.append((node, method))
        else:
            self.asked()
        return self.unsettled.get(node, "").encode()

    async def submit(self, operation: Operation, timeout_ms: int) -> Any:
        result = self.replica.run(operation)
        result.raise_error()
        return result

    async def step(self) -> str:
        """One call of the runner, to its end. Returns what the task is doing."""
        self.runner.run(0)
        for _ in range(20):
            await asyncio.sleep(0)
        return next(iter(self.notes.values()), "")


async def test_nodes_restart_one_after_the_other_and_the_leader_last() -> None:
    replica = cluster(3)
    replica.run(StartTask(RESTART, "restart", 1, nodes=(1, 2, 3)))
    node = Node(replica)
    node.unsettled[3] = "node 3 is catching up"
    assert await node.step() == "waiting: node 3 is catching up" and node.called == []
    node.unsettled.clear()
    assert await node.step() == "restarting node 2" and node.called == [(2, METHOD_RESTART)]
    node.peers[2].silent = True
    assert await node.step() == "waiting: node 2 does not respond; see its log"
    node.peers[2].silent = False
    register(replica, 2, incarnation=2)
    assert await node.step() == "restarting node 3"
    register(replica, 3, incarnation=2)
    await node.step()
    assert [transfer.target for transfer in node.transfers] == [2] and (1, METHOD_RESTART) not in node.called


async def test_replicas_of_deleted_topics_do_not_delay_a_restart() -> None:
    """One may be damaged, or on a node that was removed since: it is behind until the topic is restored."""
    stage = Stage()
    stage.lead()
    stage.propose(b"x")
    stage.settle()
    stage.acknowledge(2)
    node = Node(cluster(3))
    node.member.driver.groups[GROUP] = stage.group
    unsettled = node.served[METHOD_UNSETTLED]
    assert await unsettled(2, b"") == b"node 3 is catching up"
    node.member.replicas.hidden[GROUP] = None
    assert await unsettled(2, b"") == b""


async def test_a_new_leader_continues_the_moves_some_at_a_time() -> None:
    replica = cluster()
    replica.run(StartTask(REASSIGN, "reassign", 1, moves(), at_a_time=2))
    assert await Node(replica).step() == "moving orders-0, orders-1; at most 2 at a time"
    restored = Replica()
    restored.machine.image = image_of(*image_records(replica.machine.image))
    restored.lead()
    settle(restored, 1)
    node = Node(restored)
    assert await node.step() == "moving orders-0, orders-2; at most 2 at a time"
    restored.run(LimitTask(1, 10, 2_500_000))
    assert await node.step() == "moving orders-0, orders-2; at most 2.5 MB/s from and to each node"
    settle(restored, 0)
    settle(restored, 2)
    await node.step()
    assert restored.machine.image.tasks[1].state == "done"


async def test_a_node_that_has_restarted_while_others_were_asked_is_not_restarted_again() -> None:
    replica = cluster(3)
    replica.run(StartTask(RESTART, "restart", 1, nodes=(2,)))
    node = Node(replica)
    node.asked = lambda: register(replica, 2, incarnation=2)
    await node.step()
    assert node.called == [] and replica.machine.image.tasks[1].state == "done"

    replica.run(StartTask(RESTART, "restart", 1, nodes=(3,)))
    node.asked = lambda: replica.run(CancelTask(2, 1))
    await node.step()
    assert node.called == []


async def test_a_request_that_arrives_late_does_not_restart_the_next_process() -> None:
    node = Node(cluster(3))
    for incarnation, restarts in ((4, 0), (5, 1)):
        await node.served[METHOD_RESTART](2, incarnation.to_bytes(8, "big"))
        assert node.restarts == restarts


async def test_the_metadata_is_handed_over_only_to_a_node_that_responds() -> None:
    replica = cluster()
    replica.run(StartTask(DECOMMISSION, "decommission node 1", 1, tuple(plan_without(replica.machine.image, 1, frozenset((2, 3, 4)))), 1))
    node = Node(replica)
    await node.step()
    for number in range(3):
        settle(replica, number)
    for peer in node.peers.values():
        peer.silent = True
    assert await node.step() == "waiting for another node that can lead the metadata"
    node.peers[3].silent = False
    assert await node.step() == "handing over the metadata" and [transfer.target for transfer in node.transfers] == [3]


async def test_a_node_loses_its_vote_before_it_is_removed() -> None:
    """A removed node exits for good. If it is one of two voters, the other can never be elected again."""
    replica = cluster()
    replica.run(StartTask(DECOMMISSION, "decommission node 3", 1, moves(), 3))
    node = Node(replica)
    await node.step()
    assert plan_meta(replica.machine.image, view({1, 2, 3}, {4}), ALL) is None  # it still has replicas
    for number in range(3):
        settle(replica, number)
    assert "vote of node 3" in await node.step()
    image, group = replica.machine.image, node.member.meta_group
    assert members(plan_meta(image, view({1, 3}, {2, 4}), ALL)) == ((1,), (2, 3, 4))
    assert plan_meta(image, view({1, 2, 3}, {4}, behind={2}), ALL) is None
    assert members(plan_meta(image, view({1, 2}, {3, 4}), ALL)) == ((1, 2, 4), (3,))
    group.core.membership.voters, group.changing_membership = frozenset((1, 2)), True
    assert "vote of node 3" in await node.step()
    group.changing_membership = False
    await node.step()
    assert 3 not in replica.machine.image.brokers
