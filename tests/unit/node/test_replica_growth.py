"""The pace at which partitions get their replicas when the cluster grows."""

from collections import Counter
from types import SimpleNamespace

import pytest

from broker.metadata.operations.operations import CancelTask, CreateTopics, NewTopic, StartTask
from broker.metadata.operations.reassignments import AlterReassignments, ConfirmRemovals, Reassignment, SettleReassignment
from broker.metadata.planning.default_replicas import INTERNAL_FACTORS as FACTORS
from broker.metadata.tasks import AT_A_TIME, REBALANCE
from broker.node.administration.replica_growth import NO_ROOM_MS, POSTPONED, REDUCED_MS, STEADY_MS, ReplicaGrowth
from broker.node.administration.room import Space, Survey
from tests.unit.metadata.clusters import Replica, register
from tests.unit.node.support import movement


class Grown:
    """Its topics were created when node 1 was alone."""

    def __init__(self, *others, factor=3):
        self.replica, self.now_ms, self.alive, self.problems, self.spawned = Replica(), 0, {1, *others}, [], []
        self.replica.lead()
        register(self.replica, 1)
        names = (*FACTORS, "orders")
        self.replica.run(CreateTopics(tuple(NewTopic(name, 12, 1, topic_id=bytes([at + 1]) * 16) for at, name in enumerate(names))))
        for node in others:
            register(self.replica, node)
        moving = movement(self.replica, self.alive)
        self.base, self.room = moving._base, moving._room
        self.base.settings = dict.fromkeys(FACTORS.values(), factor)
        self.base.machine, self.base.tasks = SimpleNamespace(serving=True), SimpleNamespace(spawn=self.spawned.append)
        self.job = ReplicaGrowth(self.base, SimpleNamespace(alive=lambda: self.alive, problems=lambda: self.problems), self.room)

    def partitions(self):
        return [one for name in FACTORS for one in self.base.image().topics[name].partitions]

    async def sizes(self, settle=True):
        for _ in range(6):
            self.now_ms += STEADY_MS
            self.job.run(self.now_ms)
            while self.spawned:
                await self.spawned.pop()
            for one in self.partitions():
                if settle and one.original:
                    self.replica.run(SettleReassignment(one.group_id[:16], one.partition, one.replicas))
        return Counter(len(one.replicas) for one in self.partitions())


@pytest.mark.parametrize(
    ("others", "factor", "size"), [((2,), 3, 2), ((2,), 2, 2), ((2, 3), 3, 3), ((2, 3), 1, 1), ((2, 3), 5, 3), ((65_537, 131_073), 3, 1)]
)
async def test_the_factor_follows_the_nodes(others, factor, size):
    grown = Grown(*others, factor=factor)
    assert await grown.sizes() == {size: 24}
    assert {one.replicas for one in grown.base.image().topics["orders"].partitions} == {(1,)}


async def test_some_at_a_time_and_evenly():
    grown = Grown(2, 3, 4)
    assert (await grown.sizes(settle=False))[3] == AT_A_TIME
    await grown.sizes()
    assert Counter(node for one in grown.partitions() for node in one.replicas) == {1: 24, 2: 16, 3: 16, 4: 16}


async def test_it_waits_for_nodes_room_tasks_and_the_leadership():
    grown = Grown(2, 3)
    grown.alive.remove(3)
    assert await grown.sizes() == {1: 24}
    grown.alive.add(3)
    grown.problems = [SimpleNamespace(code="disk_nearly_full", node_id=3)]
    assert await grown.sizes() == {1: 24}
    grown.problems = []
    grown.replica.run(StartTask(REBALANCE, "rebalance", 1))
    assert await grown.sizes() == {1: 24}
    grown.replica.run(CancelTask(1, 2))
    grown.base.machine.serving = False
    assert await grown.sizes() == {1: 24}
    grown.base.machine.serving = True
    assert await grown.sizes() == {3: 24}


async def test_an_operator_has_time_to_remove_a_node():
    grown = Grown(2, 3)
    await grown.sizes()
    grown.replica.run(AlterReassignments((Reassignment("__consumer_offsets", 0, (1, 2)),)))
    await grown.sizes()
    grown.replica.run(ConfirmRemovals(3, (grown.partitions()[0].group_id,)))
    assert await grown.sizes() == {3: 23, 2: 1}
    grown.now_ms += REDUCED_MS
    assert await grown.sizes() == {3: 24}


async def test_a_partition_that_does_not_fit_waits_and_holds_up_no_other():
    grown, reported = Grown(2, 3), []
    grown.base.troubles = SimpleNamespace(report=lambda trouble, text: reported.append((trouble, text)))
    sizes = {one.group_id: 10 for one in grown.partitions()} | {grown.partitions()[0].group_id: 5_000}
    spaces = {1: Space(10_000, sizes=sizes), 2: Space(10_000), 3: Space(1_000)}

    async def survey(groups):
        return Survey(grown.base.image(), None, spaces)

    grown.room._survey = survey
    assert await grown.sizes() == {3: 23, 1: 1}
    assert reported == [(POSTPONED, "the missing replicas of __consumer_offsets-0 do not fit on the disks of the other nodes")]
    spaces[3] = Space(10_000)
    grown.now_ms += NO_ROOM_MS
    assert await grown.sizes() == {3: 24}
