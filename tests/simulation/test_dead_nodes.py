"""Whole nodes that die at the worst moment: when a new cluster calls itself healthy, and just before a topic is created."""

import pytest

from broker.config import Seed
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.operations.operations import NewTopic
from broker.node.health.voters import voters_problem
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import WholeCluster
from tests.support.examples import examples
from wal.entry import META_GROUP

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(request):
    cluster = WholeCluster(request.param, nodes=3)
    cluster.seeds = (1, 2, 3)
    cluster.scheduler.after_event = cluster.invariants.after_event
    for process in cluster.nodes.values():
        process.start()
    yield cluster
    for process in cluster.nodes.values():
        process.clock.alive = False


def wait(cluster, condition, step_us=10_000):
    deadline_us = cluster.scheduler.now_us + 30 * SECOND_US
    while not condition():
        assert cluster.scheduler.now_us < deadline_us
        cluster.scheduler.run_until(cluster.scheduler.now_us + step_us)


def reasons(process):
    """Apart from those of the real disk, which the simulator does not have."""
    return [problem.reason for problem in process.node.health.problems() if not problem.code.startswith("disk")]


@pytest.mark.parametrize("cluster", range(examples(6)), indirect=True)
def test_a_new_cluster_that_is_healthy_survives_the_loss_of_its_first_node(cluster):
    first, *others = cluster.nodes.values()
    wait(cluster, lambda: first.up, 100)
    slow = cluster.random.sample(others, cluster.random.choice((1, 2)))
    for process in slow:
        process.crash()
    wait(cluster, lambda: all(f"seed {process.id} has not joined" in " ".join(reasons(first)) for process in slow))
    assert not first.serving
    for process in slow:
        process.start()
    wait(cluster, lambda: not reasons(first), 200)
    first.crash()
    wait(cluster, lambda: any(process.up and process.groups[META_GROUP].serving for process in others))


@pytest.mark.parametrize("cluster", range(examples(6)), indirect=True)
def test_no_replica_of_two_is_placed_on_a_node_that_has_just_frozen(cluster):
    controller, *others = cluster.nodes.values()
    wait(cluster, lambda: all(process.serving for process in cluster.nodes.values()))
    cluster.scheduler.run_until(cluster.scheduler.now_us + SECOND_US)
    frozen, running = cluster.random.sample(others, 2)
    frozen.clock.stopped = True
    cluster.scheduler.run_until(cluster.scheduler.now_us + cluster.random.choice((0, 300_000, 900_000)))
    asked = cluster.random.choice((controller, running))
    asked.clock.run(lambda: asked.begin(asked.node.base.controller.create_topics([NewTopic("orders", 3, 2)], 5_000, False)))
    wait(cluster, lambda: "orders" in asked.image.topics)
    partitions = asked.image.topics["orders"].partitions
    assert all(frozen.id not in partition.replicas for partition in partitions)
    wait(cluster, lambda: all(asked.node.base.leaders.leader_of(partition.group_id)[0] >= 0 for partition in partitions))


@pytest.mark.parametrize(
    ("brokers", "removed", "seeds", "voters", "missing"),
    [
        ((1,), (), (), (1,), ""),
        ((1, 2), (3,), (1, 2, 3), (1, 2), ""),
        ((1, 2, 3), (), (1, 2, 3, 4), (1, 2, 3), ""),
        ((1, 2), (), (-1, -1), (1, 2), ""),
        ((1, 2), (), (1, 2, 3), (1, 2), "seed 3 has not joined"),
        ((1, 2), (), (1, 2, -1), (1, 2), "seed at host2:9093 has not joined"),
        ((1, 2, 3), (), (1,), (1, 2), "node 3 does not vote yet"),
    ],
)
def test_health_names_who_does_not_vote(brokers, removed, seeds, voters, missing):
    registered = {node: BrokerImage(node, "", 9092, f"node{node}:9093") for node in brokers}
    image = MetadataImage(brokers=registered, generations=dict.fromkeys((*brokers, *removed), 0))
    problem = voters_problem(image, [Seed(node, f"host{at}:9093") for at, node in enumerate(seeds)], voters)
    assert (problem.reason.rpartition("one: ")[2] if problem else "") == missing
