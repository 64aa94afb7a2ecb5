"""The metadata of a cluster with a topic whose replicas move."""

from __future__ import annotations

from broker.metadata.levels import TASKS
from broker.metadata.operations.operations import (
    CreateTopics,
    NewTopic,
    RegisterBroker,
    SettleReassignment,
)
from broker.metadata.records import PartitionMove
from tests.unit.metadata.support import Replica, topic_id

TOPIC = topic_id(1)


def register(replica: Replica, node: int, incarnation: int = 1, level: int = TASKS) -> int:
    operation = RegisterBroker(node, "h", 9092, f"h{node}:9093", f"dir{node}", incarnation=incarnation, feature_level=level)
    return replica.run(operation).error


def cluster(nodes: int = 4, partitions: int = 3, level: int = TASKS) -> Replica:
    """Each partition has replicas on the nodes 1, 2 and 3."""
    replica = Replica()
    replica.lead()
    for node in range(1, nodes + 1):
        assert register(replica, node, level=level) == 0
    placed = dict.fromkeys(range(partitions), (1, 2, 3))
    assert replica.run(CreateTopics((NewTopic("orders", assignments=placed, topic_id=TOPIC),))).items[0].error == 0
    return replica


def moves(count: int = 3, current: tuple[int, ...] = (1, 2, 3), replicas: tuple[int, ...] = (1, 2, 4)) -> tuple[PartitionMove, ...]:
    return tuple(PartitionMove(TOPIC, number, current, replicas) for number in range(count))


def settle(replica: Replica, number: int) -> None:
    """The leader of the partition has changed its members, and the old replicas are deleted."""
    replicas = replica.machine.image.topics["orders"].partitions[number].replicas
    assert replica.run(SettleReassignment(TOPIC, number, replicas)).error == 0
