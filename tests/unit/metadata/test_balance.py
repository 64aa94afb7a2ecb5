"""Plans that give every broker its share."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from broker.metadata.image import BrokerImage, MetadataImage, PartitionImage, TopicImage
from broker.metadata.planning.balance import Place, plan_balance
from tests.support.examples import examples
from wal.entry import group_id

ReplicasOf = dict[Place, tuple[int, ...]]


def cluster(assignments: dict[str, list[tuple[int, ...]]], racks: dict[int, str | None]) -> MetadataImage:
    topics = {}
    for number, (name, placed) in enumerate(assignments.items()):
        topic_id = number.to_bytes(16, "big")
        partitions = tuple(PartitionImage(i, group_id(topic_id, i), replicas, replicas) for i, replicas in enumerate(placed))
        topics[name] = TopicImage(name, topic_id, partitions)
    brokers = {node: BrokerImage(node, "", 9092, "", rack=rack) for node, rack in racks.items()}
    return MetadataImage(1, "c", brokers, topics, {topic.topic_id: topic for topic in topics.values()})


def after(image: MetadataImage, sizes: dict[Place, int] | None = None) -> ReplicasOf:
    """The replicas when the plan is carried out."""
    found = {(topic.topic_id, one.partition): one.replicas for topic in image.topics.values() for one in topic.partitions}
    for move in plan_balance(image, image.brokers.keys(), sizes or {}):
        assert found[move.topic_id, move.partition] == move.current != move.replicas
        found[move.topic_id, move.partition] = move.replicas
    return found


def spread(values: list[int]) -> int:
    return max(values) - min(values)


def test_a_new_node_gets_its_share_of_replicas_bytes_and_leaders() -> None:
    random = Random(1)
    placed = [tuple(random.sample(range(1, 5), 3)) for _ in range(100)]
    image = cluster({"a": placed[:60], "b": placed[60:]}, dict.fromkeys(range(1, 6)))
    sizes = {(topic.topic_id, one.partition): random.randrange(1 << 30) for topic in image.topics.values() for one in topic.partitions}
    found = after(image, sizes)
    assert spread([sum(node in replicas for replicas in found.values()) for node in image.brokers]) <= 1
    assert spread([sum(node == replicas[0] for replicas in found.values()) for node in image.brokers]) <= 1
    stored = [sum(sizes[place] for place, replicas in found.items() if node in replicas) for node in image.brokers]
    assert max(abs(one - sum(stored) / 5) for one in stored) <= 0.05 * sum(stored) / 5
    moved = sum(len(set(found[place]) - set(replicas)) for place, replicas in after(image).items())
    assert moved < 150, "hardly more moves than the new node needs"


def test_replicas_on_one_rack_are_spread_and_stay_so() -> None:
    image = cluster({"a": [(1, 2), (2, 1), (1, 2), (3, 4)]}, {1: "x", 2: "x", 3: "y", 4: "y"})
    for replicas in after(image).values():
        assert {1: "x", 2: "x", 3: "y", 4: "y"}[replicas[0]] != {1: "x", 2: "x", 3: "y", 4: "y"}[replicas[1]]


def test_a_balanced_cluster_gets_an_empty_plan() -> None:
    image = cluster({"a": [(1, 2, 3), (2, 3, 1), (3, 1, 2)]}, dict.fromkeys((1, 2, 3)))
    assert plan_balance(image, (1, 2, 3), {}) == []
    assert plan_balance(image, (1,), {}) == []


@settings(max_examples=examples(150), deadline=None)
@given(st.integers(2, 7), st.integers(1, 4), st.integers(1, 40), st.randoms(use_true_random=False))
def test_plans_never_harm(nodes: int, racks: int, partitions: int, random: Random) -> None:
    """Any cluster: as many replicas as before, on different nodes, never on fewer racks; and a second plan has nothing left to do."""
    of_rack: dict[int, str | None] = {node: random.choice([None, *map(str, range(racks))]) for node in range(nodes)}
    factor = random.randint(1, min(3, nodes))
    placed = [tuple(random.sample(range(nodes), factor)) for _ in range(partitions)]
    image = cluster({"a": placed}, of_rack)
    sizes = {(topic.topic_id, one.partition): random.randrange(1000) for topic in image.topics.values() for one in topic.partitions}
    found = after(image, sizes)
    for (_, number), replicas in found.items():
        assert len(set(replicas)) == factor
        assert len({of_rack[one] or one for one in replicas}) >= len({of_rack[one] or one for one in placed[number]})
    if len({of_rack[node] for node in of_rack}) == 1 and None in of_rack.values():
        assert spread([sum(node in replicas for replicas in found.values()) for node in of_rack]) <= 1
        assert spread([sum(node == replicas[0] for replicas in found.values()) for node in of_rack]) <= 1
    assert plan_balance(cluster({"a": [found[place] for place in sorted(found)]}, of_rack), image.brokers.keys(), sizes) == []


@pytest.mark.slow
def test_a_plan_for_thousands_of_partitions_is_bounded() -> None:
    random = Random(2)
    placed = [tuple(random.sample(range(9), 3)) for _ in range(3_000)]
    found = after(cluster({"a": placed}, dict.fromkeys(range(10))))
    assert spread([sum(node in replicas for replicas in found.values()) for node in range(10)]) <= 1


@pytest.mark.parametrize(("placed", "nodes"), [([(1,), (2,)], 2), ([(1, 2, 3), (2, 3, 1), (3, 1, 2)], 3), ([(1, 2), (2, 1), (3, 4), (4, 3)], 4)])
def test_busy_partitions_are_spread_although_numbers_and_sizes_are_even(placed: list[tuple[int, ...]], nodes: int) -> None:
    image = cluster({"a": placed * 12}, dict.fromkeys(range(1, nodes + 1)))
    found = after(image)
    sizes, busy = dict.fromkeys(found, 1_000), [place for place, replicas in found.items() if replicas[0] == 1]
    assert plan_balance(image, image.brokers, sizes, dict.fromkeys(busy, 1_000)) == [], "a small load moves nothing"
    found |= {(move.topic_id, move.partition): move.replicas for move in plan_balance(image, image.brokers, sizes, dict.fromkeys(busy, 1 << 20))}
    for places in (busy, list(found)):
        assert spread([sum(node in found[place] for place in places) for node in image.brokers]) == 0
        assert spread([sum(node == found[place][0] for place in places) for node in image.brokers]) == 0


def test_load_is_not_spread_at_the_cost_of_sizes() -> None:
    image = cluster({"a": [(1,), (1,), (2,), (2,)]}, {1: None, 2: None})
    places = list(after(image))
    assert plan_balance(image, (1, 2), dict(zip(places, (500, 500, 990, 10), strict=True)), dict.fromkeys(places[:2], 1 << 20)) == []


def test_replicas_of_removed_brokers_go_to_new_ones_if_the_partition_has_a_leader() -> None:
    image = cluster({"a": [(2, 3, 1), (1, 2, 3)]}, dict.fromkeys((1, 6, 7)))
    led = [(image.topics["a"].topic_id, 0)]
    (move,) = plan_balance(image, (1, 6, 7), {}, {}, led)
    assert (move.partition, move.current, sorted(move.replicas)) == (0, (2, 3, 1), [1, 6, 7])
    assert plan_balance(image, (1, 6), {}, {}, led) == [], "the number of replicas never falls"


def test_two_busy_partitions_are_found_among_many() -> None:
    image = cluster({"a": [(1,), (2,)] * 600}, {1: None, 2: None})
    loads = {(image.topics["a"].topic_id, number): 1 << 20 for number in (1_196, 1_198)}
    assert [move.replicas for move in plan_balance(image, (1, 2), {}, loads) if move.partition > 1_000] == [(2,)]
