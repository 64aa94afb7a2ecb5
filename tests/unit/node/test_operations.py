"""Changes by operators: what is refused, and which replica takes over a leadership."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.metadata.image import BrokerImage, MetadataImage, PartitionImage, TopicImage
from broker.metadata.leaders import LeaderTable
from broker.node.administration.operations import ELECTIONS_TIMEOUT_MS, Operations
from broker.refused import Refused
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import META_GROUP, GroupId, group_id

ORDERS = b"o" * 16
PARTITIONS = tuple(PartitionImage(number, group_id(ORDERS, number), (1, 2, 3), (1, 2, 3)) for number in range(4))


class Leadership:
    """Transfers succeed at once."""

    def __init__(self, leaders: LeaderTable) -> None:
        self.leaders = leaders
        self.held: list[GroupId] = []

    async def hold(self, groups: list[GroupId], meta_leader: int) -> None:
        self.held += groups

    def carry_out(self, step: Any) -> None:
        self.leaders.set(step.group, self.leaders.leader_of(step.group)[1] + 1, step.target)


@pytest.fixture
def world() -> Any:
    topic = TopicImage("orders", ORDERS, PARTITIONS)
    brokers = {number: BrokerImage(number, "", 9092, f"node{number}:9093") for number in (1, 2, 3)}
    image = MetadataImage(1, "c", brokers, {"orders": topic}, {ORDERS: topic})
    leaders = LeaderTable(9)
    for number, one in enumerate(PARTITIONS):
        leaders.set(one.group_id, 1, 1 if number < 3 else 2, (1, 2, 3))
    leaders.set(META_GROUP, 1, 2, (1, 2, 3))
    world = SimpleNamespace(alive={1, 2, 3}, leaders=leaders, leadership=Leadership(leaders), removed=[], now_ms=0, events={})

    async def unregister(node: int, timeout_ms: int) -> None:
        if node == 3:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "no answer")
        world.removed.append(node)

    def call_later(delay_ms, callback):
        world.now_ms += delay_ms
        for due_ms in [ms for ms in world.events if ms <= world.now_ms]:
            world.events.pop(due_ms)()
        callback()

    clock = SimpleNamespace(now_ms=lambda: world.now_ms, call_later=call_later)
    base: Any = SimpleNamespace(image=lambda: image, leaders=leaders, clock=clock, controller=SimpleNamespace(unregister_broker=unregister))
    base.tasks = SimpleNamespace(spawn=None)
    health: Any = SimpleNamespace(alive=lambda: frozenset(world.alive), leader_id=lambda: 2)
    progress: Any = SimpleNamespace(member=SimpleNamespace(leadership=world.leadership))
    world.operations = Operations(base, progress, health, None)
    return world


async def test_everything_that_a_node_leads_is_spread_over_the_others(world: Any) -> None:
    outcome = await world.operations.transfer_leader(None, None, 0, 1)
    assert [one["leader"] for one in outcome["moved"]] == [3, 3, 2] and outcome["failed"] == []
    assert len(world.leadership.held) == 3


async def test_a_replica_that_is_not_in_sync_does_not_take_over(world: Any) -> None:
    world.alive.discard(3)
    with pytest.raises(Refused, match="node 3 has no replica that is in sync"):
        await world.operations.transfer_leader(3, "orders", 0, None)
    with pytest.raises(Refused, match="there is no partition orders-9"):
        await world.operations.transfer_leader(2, "orders", 9, None)
    with pytest.raises(Refused, match="node 7 is not a member"):
        await world.operations.transfer_leader(7, None, 0, None)


async def test_a_node_that_may_hold_the_only_records_is_removed_only_by_force(world: Any) -> None:
    with pytest.raises(Refused, match="node 1 is running"):
        await world.operations.remove(1, force=True)
    world.alive.discard(1)
    world.leaders.set(PARTITIONS[2].group_id, 9, -1)
    with pytest.raises(Refused, match="it may hold their only records: orders-2") as caught:
        await world.operations.remove(1, force=False)
    assert caught.value.code == "data_would_be_lost" and world.removed == []
    assert world.now_ms == ELECTIONS_TIMEOUT_MS
    assert await world.operations.remove(1, force=True) == {"node_id": 1, "state": "removed", "partitions_assigned": 4}
    assert world.now_ms == ELECTIONS_TIMEOUT_MS


async def test_a_removal_waits_for_partitions_that_are_electing_a_leader(world):
    world.alive.discard(1)
    world.leaders.set(PARTITIONS[2].group_id, 9, -1)
    world.events[3_000] = lambda: world.leaders.set(PARTITIONS[2].group_id, 10, 3)
    assert (await world.operations.remove(1, force=False))["state"] == "removed"
    assert (world.removed, world.now_ms) == ([1], 3_000)


async def test_a_removal_does_not_wait_for_a_partition_whose_majority_is_down(world):
    world.alive = {2}
    world.leaders.set(PARTITIONS[2].group_id, 9, -1)
    with pytest.raises(Refused, match="it may hold their only records: orders-2"):
        await world.operations.remove(1, force=False)
    assert (world.removed, world.now_ms) == ([], 0)


async def test_a_node_that_returns_while_its_removal_waits_is_not_removed(world):
    def come_back():
        world.alive.add(1)
        world.leaders.set(PARTITIONS[2].group_id, 10, 1)

    world.alive.discard(1)
    world.leaders.set(PARTITIONS[2].group_id, 9, -1)
    world.events[3_000] = come_back
    with pytest.raises(Refused, match="node 1 is running"):
        await world.operations.remove(1, force=False)
    assert world.removed == []


async def test_a_change_without_an_answer_is_a_timeout_and_no_refusal(world: Any) -> None:
    world.alive.discard(3)
    with pytest.raises(Refused) as caught:
        await world.operations.remove(3, force=False)
    assert caught.value.code == "timeout"
