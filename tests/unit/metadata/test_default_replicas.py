"""The replicas of topics that name no replication factor, and the voters for which a new cluster waits."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from broker.config import WORKER_STRIDE, Seed
from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.levels import FEATURE_LEVEL, RELEASE_0_8
from broker.metadata.operations.draft import ControllerPolicy
from broker.metadata.operations.operations import BeginMoves, CreateCluster, CreatePartitions, CreateTopics, NewTopic, RegisterBroker, StartTask
from broker.metadata.operations.reassignments import AddReplicas, AlterReassignments, Reassignment
from broker.metadata.operations.topics import PartitionsSpec
from broker.metadata.planning.balance import plan_without
from broker.metadata.planning.default_replicas import factor_of_copy
from broker.metadata.planning.reconciler import GroupView, plan_meta
from broker.metadata.planning.redundancy import count_nodes, survives_a_loss
from broker.metadata.records import PartitionMove, decode_records, encode_records
from broker.metadata.tasks import DECOMMISSION, REASSIGN, REBALANCE
from broker.node.health.voters import why_forming
from broker.replicas.move_limits import MoveLimits
from broker.settings.broker import DEFAULT_FACTOR
from broker.settings.sameness import KEEPING
from chronik._kafka.errors import KafkaError
from tests.unit.metadata.support import Replica, topic_id
from wal.entry import META_GROUP

ORDERS = topic_id(1)


def brokers_of(nodes, workers=1):
    return [node + WORKER_STRIDE * worker for node in range(1, nodes + 1) for worker in range(workers)]


def image_with(brokers, rack=None):
    return MetadataImage(brokers={one: BrokerImage(one, "", 0, f"h{one}:9093", rack=rack) for one in brokers}, feature_level=FEATURE_LEVEL)


class Cluster:
    """A cluster with `orders`, of four partitions, created when only `brokers` were members. All are in one rack."""

    def __init__(self, brokers, factor=-1, level=FEATURE_LEVEL, **policy):
        self.replica = Replica()
        self.replica.lead()
        self.replica.machine.policy = ControllerPolicy(**policy)
        self.run(CreateCluster("00" * 16, level))
        self.join(*brokers)
        self.run(CreateTopics((NewTopic("orders", 4, factor, topic_id=ORDERS),)))

    def run(self, operation):
        result = self.replica.run(operation)
        assert not result.error and not any(item.error for item in result.items), result

    def join(self, *brokers):
        for one in brokers:
            self.run(RegisterBroker(one, "h", 9092, f"h{one}:9093", f"dir{one}", rack="a", incarnation=1, feature_level=FEATURE_LEVEL))

    @property
    def image(self):
        return self.replica.machine.image

    @property
    def partitions(self):
        return self.image.topics["orders"].partitions

    def shapes(self):
        return {(len(one.replicas), count_nodes(one.replicas), one.follows_default) for one in self.partitions}


@pytest.mark.parametrize(("nodes", "workers", "expected"), [(1, 1, 1), (1, 4, 1), (2, 1, 2), (2, 3, 2), (3, 1, 3), (3, 4, 3), (5, 2, 3)])
def test_the_default_is_three_replicas_or_one_on_each_node(nodes, workers, expected):
    assert Cluster(brokers_of(nodes, workers)).shapes() == {(expected, expected, True)}


def test_a_node_that_is_down_counts():
    assert Cluster([1, 2, 3], available=lambda: frozenset({1, 2})).shapes() == {(3, 3, True)}


def test_a_number_or_a_setting_stays():
    assert Cluster([1, 2, 3], factor=1).shapes() == {(1, 1, False)}
    assert Cluster([1, 2, 3], default_replication_factor=1).shapes() == {(1, 1, False)}


def test_before_the_upgrade_is_finalized_nothing_new_is_stored():
    assert Cluster([1, 2, 3], level=RELEASE_0_8).shapes() == {(3, 3, False)}


@pytest.mark.parametrize(("factor", "added"), [(-1, (3, 3, True)), (1, (1, 1, False))])
def test_added_partitions_follow_the_default_if_the_topic_does(factor, added):
    cluster = Cluster([1], factor)
    cluster.join(2, 3)
    cluster.run(CreatePartitions((PartitionsSpec("orders", 5),)))
    assert cluster.shapes() == {(1, 1, factor == -1), added}


@pytest.mark.parametrize(
    ("kind", "replicas", "still_follows"),
    [(None, (2,), False), (None, (1,), False), (REASSIGN, (2,), False), (REASSIGN, (1,), False), (REBALANCE, (2,), True), (REBALANCE, (1, 2), False)],
)
def test_only_replicas_that_an_operator_names_end_the_default(kind, replicas, still_follows):
    cluster = Cluster([1])
    cluster.join(2, 3)
    move = PartitionMove(ORDERS, 0, (1,), replicas)
    if kind is None:
        cluster.run(AlterReassignments((Reassignment("orders", 0, replicas),)))
    else:
        cluster.run(StartTask(kind, kind, 1, (move,)))
    if kind is not None and replicas != (1,):
        cluster.run(BeginMoves(1, (move,)))
    assert [one.follows_default for one in cluster.partitions] == [still_follows, True, True, True]


def test_growth_that_was_planned_before_the_operators_choice_is_dropped():
    cluster = Cluster([1])
    cluster.join(2, 3)
    cluster.run(AlterReassignments((Reassignment("orders", 0, (1,)), Reassignment("orders", 1, (2,)))))
    cluster.run(AddReplicas(tuple(PartitionMove(ORDERS, number, (1,), (1, 2, 3)) for number in range(3))))
    assert [one.replicas for one in cluster.partitions] == [(1,), (2,), (1, 2, 3), (1,)]


def test_snapshots_and_backups_say_which_partitions_follow():
    cluster = Cluster([1])
    cluster.run(AlterReassignments((Reassignment("orders", 2, (1,)),)))
    saved = replace(cluster.image, is_forming=True)
    builder = ImageBuilder(MetadataImage())
    for record in decode_records(encode_records(image_records(saved))):
        builder.apply(record)
    assert builder.image(saved.version) == saved


@pytest.mark.parametrize("rate", [0, 1_000])
def test_growth_keeps_to_the_rate_that_the_operator_has_set(rate):
    cluster = Cluster([1])
    cluster.join(2, 3)
    cluster.run(AddReplicas((PartitionMove(ORDERS, 0, (1,), (1, 2, 3)),)))
    limits = MoveLimits(lambda: cluster.image, SimpleNamespace(leader_of=lambda group: (1, 1)), lambda: rate)
    limits.update(1, 0)
    assert bool(limits.of(1, cluster.partitions[0].group_id, 2)) == bool(rate)


def test_a_default_does_not_block_a_decommission():
    cluster = Cluster([1, 2, 3])
    moves = tuple(plan_without(cluster.image, 3, {1, 2, 3}))
    cluster.run(StartTask(DECOMMISSION, "", 1, moves, 3))
    cluster.run(BeginMoves(1, moves))
    assert cluster.shapes() == {(2, 2, True)}


@pytest.mark.parametrize(("brokers", "factor", "alive"), [([1, 2, 3], 3, {1, 2, 3}), ([1, 2, 3], -1, {1, 3}), ([1, 2, 3, 4], -1, {1, 2, 3})])
def test_a_decommission_drops_no_replica_that_was_named_or_because_a_node_is_down(brokers, factor, alive):
    cluster = Cluster(brokers[:3], factor)
    cluster.join(*brokers[3:])
    with pytest.raises(KafkaError, match="needs 3 nodes"):
        plan_without(cluster.image, 3, alive)


def test_the_last_worker_of_a_node_gives_its_replicas_to_no_other_node_twice():
    cluster = Cluster([*brokers_of(2, workers=2), 3])
    moves = plan_without(cluster.image, 3, cluster.image.brokers.keys())
    assert {(len(move.replicas), count_nodes(move.replicas)) for move in moves} == {(2, 2)}


@pytest.mark.parametrize(
    ("brokers", "configured", "original", "expected"),
    [
        (brokers_of(3), None, 1, (3, True)),
        (brokers_of(1), None, 3, (1, True)),
        (brokers_of(5), None, 5, (5, False)),
        (brokers_of(1, workers=3), None, 3, (3, False)),
        (brokers_of(3), 1, 3, (3, False)),
        (brokers_of(1), 3, 3, (1, False)),
    ],
)
def test_a_copy_gets_the_default_unless_its_original_has_more(brokers, configured, original, expected):
    assert factor_of_copy(image_with(brokers), configured, original) == expected


@pytest.mark.parametrize(
    ("values", "expected"), [([1, None, None], None), ([None, 1, 1], None), ([1, 1, None], 1), ([None, 3, 3], 3), ([None, None, 5], None)]
)
def test_nodes_that_differ_in_the_setting(values, expected):
    assert KEEPING[DEFAULT_FACTOR].choose(values) == expected


@pytest.mark.parametrize(
    ("seeds", "brokers", "voters", "waits_for"),
    [
        (3, [1, 2], {1, 2}, "seed 3"),
        (3, [1, 2, 3], {1, 2}, "node 3 does not vote"),
        (3, [1, 2, 3], {1, 2, 3}, ""),
        (3, brokers_of(3, workers=2), {1, 1 + WORKER_STRIDE, 2}, "node 3 does not vote"),
        (5, [1, 2, 3, 4], {1, 2, 3}, ""),
        (2, [1], {1}, "seed 2"),
        (2, [1, 2], {1}, "node 2 does not vote"),
        (2, [1, 2, 3], {1, 2}, ""),
        (1, [1], {1}, ""),
    ],
)
def test_a_new_cluster_waits_until_its_metadata_survives_a_loss(seeds, brokers, voters, waits_for):
    why = why_forming(image_with(brokers), [Seed(node, f"h{node}:9093") for node in range(1, seeds + 1)], voters)
    assert waits_for in why and bool(why) == bool(waits_for)


def test_the_workers_of_one_node_do_not_keep_the_votes_in_a_single_rack():
    brokers = frozenset(brokers_of(3, workers=5))
    image = image_with(brokers, rack="a")
    voters = frozenset(brokers_of(1, workers=5))
    for _ in range(20):
        if step := plan_meta(image, GroupView(META_GROUP, 1, voters, brokers - voters, brokers), brokers):
            voters = frozenset(step.voters)
    assert step is None and survives_a_loss(list(voters))
