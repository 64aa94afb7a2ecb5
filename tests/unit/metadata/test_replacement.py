"""Where the replicas of a node that stays away are rebuilt, and when they are not."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from broker.metadata.image import MetadataImage
from broker.metadata.planning.replacement import NO_LEADER, NO_NODE, NO_RACK, NO_ROOM, plan_replacement, replicas_on
from broker.metadata.records import PartitionSpec, ReplicaRemoval, ReplicasAssigned, TopicCreated
from tests.unit.metadata.support import brokers, image_of, topic_id
from wal.entry import group_id

TOPIC = topic_id(1)
FREE = 1_000


def image(*partitions: tuple[int, ...], nodes: int = 5, racks: Sequence[str | None] = ()) -> MetadataImage:
    return image_of(*brokers(nodes, racks), TopicCreated("orders", TOPIC, tuple(map(PartitionSpec, partitions))))


def plan(
    found: MetadataImage, node: int, alive: Sequence[int], sizes: Sequence[int] = (), leaderless: Sequence[int] = ()
) -> tuple[dict[int, tuple[int, ...]], Mapping[str, list[str]]]:
    """The new replicas by partition, and the partitions that stay."""
    without = {group_id(TOPIC, number) for number in leaderless}
    places = {(TOPIC, number): size for number, size in enumerate(sizes)}
    result = plan_replacement(found, node, lambda group: -1 if group in without else 1, dict.fromkeys(alive, FREE), places)
    return {move.partition: move.replicas for move in result.moves}, result.stay


def test_replicas_are_spread_over_the_nodes_that_respond() -> None:
    found = image((1, 2, 3), (2, 3, 1), (1, 2, 4), (2, 1, 3))
    moves, stay = plan(found, 3, (1, 2, 4, 5))
    assert sorted(moves) == [0, 1, 3] and not stay and replicas_on(found, 3) == 3
    assert all(len(set(replicas)) == 3 and 3 not in replicas for replicas in moves.values())
    taken = [node for replicas in moves.values() for node in replicas if node > 2]
    assert sorted(taken) == [4, 5, 5], "node 4 has a replica already"


def test_another_node_that_is_away_gets_nothing() -> None:
    moves, stay = plan(image((1, 2, 3), (1, 3, 4)), 3, (1, 2, 5))
    assert moves == {0: (1, 2, 5), 1: (1, 2, 4)} or moves == {0: (1, 2, 5), 1: (1, 5, 4)}
    assert not stay


def test_replicas_stay_if_there_is_no_place_for_them() -> None:
    assert plan(image((1, 2, 3), nodes=3), 3, (1, 2)) == ({}, {NO_NODE: ["orders-0"]})
    assert plan(image((1, 2, 3)), 3, (1, 2, 4), leaderless=[0]) == ({}, {NO_LEADER: ["orders-0"]})
    moves, stay = plan(image((1, 2, 3), (1, 2, 3), (1, 2, 3)), 3, (1, 2, 4), sizes=(600, 600, 300))
    assert sorted(moves) == [0, 2] and stay == {NO_ROOM: ["orders-1"]}, "the room is used up by the first one"


def test_the_loss_of_a_rack_moves_nothing() -> None:
    racks = ("a", "a", "b", "b", "c")
    assert plan(image((1, 3, 5), racks=racks), 5, (1, 2, 3, 4)) == ({}, {NO_RACK: ["orders-0"]})
    assert plan(image((1, 3, 5), racks=racks), 3, (1, 2, 4, 5))[0] == {0: (1, 4, 5)}
    assert plan(image((1, 2, 3), racks=racks), 2, (1, 3, 4, 5))[0] == {0: (1, 5, 3)}, "two replicas shared a rack before"
    assert plan(image((1, 2, 3), racks=("a", "a", "a", "a", "a")), 3, (1, 2, 4))[0] == {0: (1, 2, 4)}


def test_a_partition_that_moves_already_is_left_alone() -> None:
    found = image((1, 2, 3), (1, 2, 3))
    moving = image_of(
        *brokers(5),
        TopicCreated("orders", TOPIC, (PartitionSpec((1, 2, 3)), PartitionSpec((1, 2, 3)))),
        ReplicasAssigned(TOPIC, 0, (1, 3, 4), (1, 2, 3), (2,)),
        ReplicaRemoval(group_id(TOPIC, 1), 4, 4),  # its former replica there is not deleted yet
    )
    assert found.topics["orders"].partitions[0].original == ()
    assert plan(moving, 3, (1, 2, 4, 5)) == ({1: (1, 2, 5)}, {})
