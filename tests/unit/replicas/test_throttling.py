"""Which replicas are throttled, and how the brokers share the rate of a follower."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from broker.io.steps import LOOK
from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.records import PartitionMove, PartitionSpec, ReplicasAssigned, TaskEnded, TaskStarted, TopicCreated
from broker.metadata.tasks import REASSIGN
from broker.partition.config import TopicConfig
from broker.replicas.move_limits import MoveLimits
from broker.replicas.throttling import FOLLOWER_RATE, LEADER_RATE, SHARE_LASTS_MS, Throttling, is_listed
from broker.settings.definition import LONG_MAX
from raft.core.message import Message, MessageType
from tests.unit.metadata.support import image_of, topic_id
from tests.unit.raft.stage import GROUP, Stage
from wal.entry import group_id

RATE = 1_000_000


class Broker:
    """Node 1 leads partition 0 with the followers 2 and 3. 2 is in sync, 3 lacks records."""

    def __init__(self) -> None:
        self.stage = stage = Stage()
        stage.lead()
        stage.propose(b"x")
        stage.settle()
        stage.acknowledge(2)
        self.settings: dict[str, object] = {LEADER_RATE: RATE, FOLLOWER_RATE: RATE}
        self.partition = SimpleNamespace(index=0, config=TopicConfig())
        self.shares: dict[int, int] = {}
        self.running: list[Coroutine[Any, Any, None]] = []
        tasks: Any = SimpleNamespace(spawn=self.running.append)
        self.partitions: Any = {GROUP: self.partition}
        links: Any = self
        self.image = MetadataImage()
        self.leaders = LeaderTable(1)
        self.throttling = Throttling(stage.driver, self.partitions, self.settings, MoveLimits(lambda: self.image, self.leaders), links, tasks)

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        if node not in self.shares:
            raise ConnectionRefusedError
        return self.shares[node].to_bytes(8, "big")

    def configure(self, configs: Mapping[str, str]) -> None:
        self.partition.config = TopicConfig.parse(configs)

    def throttled(self) -> Mapping[int, Any]:
        self.throttling.check_all(self.stage.clock.now)
        for one in self.running:
            asyncio.run(one)
        self.running.clear()
        assert {p.replica for p in self.stage.core.peers if p.throttled} == self.stage.group.throttled.keys()
        return self.stage.group.throttled


@pytest.fixture
def broker() -> Broker:
    return Broker()


def test_lists() -> None:
    assert is_listed(frozenset({"*"}), 4, 2) and is_listed(frozenset({"4:2", "0:1"}), 4, 2)
    assert not is_listed(frozenset({"4:2"}), 2, 4) and not is_listed(frozenset(), 4, 2)


@pytest.mark.parametrize(
    ("configs", "limits"),
    [
        ({}, 0),
        ({"leader.replication.throttled.replicas": "0:1"}, 1),
        ({"leader.replication.throttled.replicas": "0:3,1:1"}, 0),
        ({"follower.replication.throttled.replicas": "0:3"}, 1),
        ({"follower.replication.throttled.replicas": "0:2"}, 0),
        ({"follower.replication.throttled.replicas": "*", "leader.replication.throttled.replicas": "*"}, 2),
    ],
)
def test_a_replica_that_lags_is_throttled_as_listed(broker: Broker, configs: dict[str, str], limits: int) -> None:
    broker.configure(configs)
    assert {replica: len(found) for replica, found in broker.throttled().items()} == ({3: limits} if limits else {})
    broker.configure({})
    assert not broker.throttled()


def test_it_is_not_throttled_once_it_has_caught_up(broker: Broker) -> None:
    broker.configure({"leader.replication.throttled.replicas": "*"})
    assert broker.throttled()
    broker.stage.acknowledge(3)
    assert not broker.throttled()


def test_no_limit_of_a_deleted_topic_remains_when_it_is_restored(broker: Broker) -> None:
    broker.configure({"leader.replication.throttled.replicas": "*"})
    assert broker.throttled()
    del broker.partitions[GROUP]
    assert not broker.throttled()


def test_a_replica_that_the_partition_needs_is_not_throttled(broker: Broker) -> None:
    """Without 2, nothing can be committed before 3 has caught up."""
    broker.configure({"leader.replication.throttled.replicas": "*"})
    assert broker.throttled()
    broker.stage.respond(3, Message(MessageType.HEARTBEAT_RESPONSE, 3, 1, broker.stage.core.term))
    broker.stage.answer_beats(900, 3)
    broker.stage.advance(200)
    assert not broker.throttled()


def test_many_partitions_are_updated_in_steps(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    """A second call during a round adds one step, and no second round."""
    monkeypatch.setattr("broker.io.steps.TURN", 2 * LOOK)
    stage = broker.stage
    for group in map(stage.open, range(10, 18)):
        stage.lead(group)
        broker.partitions[group.group_id] = broker.partition
    broker.configure({"follower.replication.throttled.replicas": "*"})
    counts = []
    for step in (broker.throttled, broker.throttled, stage.clock.one_turn, stage.turn):
        step()
        counts.append(sum(bool(group.throttled) for group in stage.driver.groups.values()))
    assert counts == [2, 4, 6, 9]
    assert len({id(group.throttled[3][0]) for group in stage.driver.groups.values()}) == 1, "all share the limit of the follower"
    (asking,) = broker.running
    asking.close()


def test_no_rate_means_no_limit(broker: Broker) -> None:
    broker.settings[LEADER_RATE] = LONG_MAX
    broker.configure({"leader.replication.throttled.replicas": "*"})
    assert not broker.throttled()


def test_the_follower_says_its_share(broker: Broker) -> None:
    broker.configure({"follower.replication.throttled.replicas": "*"})
    (limit,) = broker.throttled()[3]
    assert limit.rate == RATE, "without an answer: our own setting"
    broker.shares[3] = RATE // 4
    broker.throttled()
    assert limit.rate == RATE // 4


def test_a_changed_rate_acts_at_once(broker: Broker) -> None:
    broker.configure({"leader.replication.throttled.replicas": "*"})
    (limit,) = broker.throttled()[3]
    broker.settings[LEADER_RATE] = 7
    assert broker.throttled()[3] == [limit] and limit.rate == 7


def test_the_nodes_that_copy_share_the_rate(broker: Broker) -> None:
    def share_of(node: int) -> int:
        return int.from_bytes(asyncio.run(broker.throttling.serve_share(node, b"")), "big")

    assert [share_of(2), share_of(3), share_of(2)] == [RATE, RATE // 2, RATE // 2]
    broker.stage.clock.now += SHARE_LASTS_MS
    assert share_of(3) == RATE


def test_moves_of_a_task_obey_its_limit_and_nothing_remains_of_it(broker: Broker) -> None:
    """Two partitions move from 2 to 3. Another node leads the second one, so each leader has half of the rate for 3."""
    topic = GROUP[:16]
    moves = tuple(PartitionMove(topic, number, (1, 2), (1, 3)) for number in (0, 1))
    started = (
        TopicCreated("t", topic, (PartitionSpec((1, 2)), PartitionSpec((1, 2)))),
        *(ReplicasAssigned(topic, number, (1, 3), (1, 2), (2,)) for number in (0, 1)),
        TaskStarted(1, REASSIGN, "reassign", 1, 10, moves=moves, bytes_per_second=RATE),
    )
    broker.leaders.set(GROUP, 1, 1, (1, 2))
    broker.leaders.set(group_id(topic, 1), 1, 2)
    broker.image = image_of(*started)
    assert [limit.rate for limit in broker.throttled()[3]] == [RATE, RATE // 2]
    broker.image = image_of(*started, TaskStarted(1, REASSIGN, "reassign", 1, 10, moves=moves, bytes_per_second=2 * RATE))
    assert [limit.rate for limit in broker.throttled()[3]] == [2 * RATE, RATE]
    broker.configure({"leader.replication.throttled.replicas": "*"})
    assert [limit.rate for limit in broker.throttled()[3]] == [RATE, 2 * RATE, RATE], "limits of topics act, too"
    broker.configure({})
    broker.image = image_of(*started, TaskEnded(1, "done", 2, 2, 2))
    assert not broker.throttled()


def test_a_node_that_sends_and_receives_sends_at_the_whole_rate() -> None:
    """As in a rebalance that exchanges replicas."""
    topics = [TopicCreated(name, topic_id(number), (PartitionSpec((number,)),)) for number, name in ((1, "a"), (2, "b"))]
    moves = tuple(PartitionMove(topic_id(number), 0, (number,), (3 - number,)) for number in (1, 2))
    assigned = [ReplicasAssigned(topic_id(number), 0, (3 - number,), (number,), (number,)) for number in (1, 2)]
    image = image_of(*topics, *assigned, TaskStarted(1, REASSIGN, "x", 1, moves=moves, bytes_per_second=RATE))
    leaders = LeaderTable(1)
    for number in (1, 2):
        leaders.set(group_id(topic_id(number), 0), 1, number, (number,))
    limits = MoveLimits(lambda: image, leaders)
    limits.update(1, 0)
    assert [limit.rate for limit in limits.of(1, group_id(topic_id(1), 0), 2)] == [RATE, RATE]


def test_what_a_node_receives_does_not_count_for_what_it_sends(broker: Broker) -> None:
    """1 copies a partition to 3, and gets others from 2 and 4, as when partitions are balanced."""
    topic = GROUP[:16]
    moves = (PartitionMove(topic, 0, (1, 2), (1, 3)), PartitionMove(topic, 1, (2, 3), (2, 1)), PartitionMove(topic, 2, (4, 3), (4, 1)))
    for number, leader in enumerate((1, 2, 4)):
        broker.leaders.set(group_id(topic, number), 1, leader)
    broker.image = image_of(
        TopicCreated("t", topic, tuple(PartitionSpec(move.current) for move in moves)),
        *(ReplicasAssigned(topic, move.partition, move.replicas, move.current, move.current[1:]) for move in moves),
        TaskStarted(1, REASSIGN, "rebalance", 1, 10, moves=moves, bytes_per_second=RATE),
    )
    assert [limit.rate for limit in broker.throttled()[3]] == [RATE, RATE]
