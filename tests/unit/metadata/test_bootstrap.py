"""Decisions of a starting node: join, create, wait or refuse."""

from __future__ import annotations

import pytest

from broker.config import Seed
from broker.metadata.joining.bootstrap import (
    Answer,
    BootstrapDecision,
    ClusterInfo,
    CreateCluster,
    JoinVia,
    Refuse,
    StartExisting,
    Unreachable,
    Wait,
)
from broker.metadata.joining.identity import Identity, as_retired, new_identity

SEEDS = tuple(Seed(n, f"node{n}:9093") for n in (1, 2, 3))
JOINING = new_identity(1, "dir")
MEMBER = Identity(1, "member", 1, "dir", "X", 0)
CREATING = Identity(1, "creating", 1, "dir", "X", 0)
JOINED = Identity(1, "joined", 1, "dir", "X", 0)
DOWN = Unreachable("port 9093 is closed")


def none(node: int, seeds: tuple[int, ...] = ()) -> ClusterInfo:
    return ClusterInfo("", node, seeds=seeds)


def in_cluster(node: int, cluster: str = "X", leader: int = 2) -> ClusterInfo:
    return ClusterInfo(cluster, node, leader, f"node{leader}:9093")


def decide(
    node: int = 1,
    seeds: tuple[Seed, ...] = SEEDS,
    identity: Identity | None = JOINING,
    data: bool = False,
    answers: dict[int, Answer] | None = None,
) -> object:
    if identity is not None and identity is JOINING:
        identity = new_identity(node, "dir")
    return BootstrapDecision(node, seeds, identity, data).decide(answers or {})


def test_member_starts_without_asking_the_seeds() -> None:
    assert decide(identity=MEMBER, data=True) == StartExisting(MEMBER)
    assert decide(identity=MEMBER, data=True, answers={2: DOWN, 3: none(3)}) == StartExisting(MEMBER)
    assert decide(identity=MEMBER, data=True, answers={2: in_cluster(2)}) == StartExisting(MEMBER)
    assert decide(identity=MEMBER, seeds=(), data=True) == StartExisting(MEMBER)


@pytest.mark.parametrize("seeds", [(), SEEDS[:1]])
def test_single_seed_creates_at_once(seeds: tuple[Seed, ...]) -> None:
    assert decide(seeds=seeds) == CreateCluster()
    assert decide(seeds=seeds, identity=None) == CreateCluster()


def test_lowest_seed_creates_when_no_seed_has_a_cluster() -> None:
    assert decide(answers={2: none(2), 3: none(3)}) == CreateCluster()
    assert decide(answers={2: none(2, (1, 2, 3)), 3: none(3, (3, 1))}) == CreateCluster()


def test_lowest_seed_waits_for_all_others() -> None:
    why = "node 1 creates the cluster when all seed nodes have answered that they have none"
    assert decide() == Wait(("Seed node 2@node2:9093 unreachable", "Seed node 3@node3:9093 unreachable", why))
    assert decide(answers={2: none(2), 3: DOWN}) == Wait(("Seed node 3@node3:9093 unreachable: port 9093 is closed", why))


def test_different_seed_lists_prevent_creation() -> None:
    decision = decide(answers={2: none(2, (2, 3)), 3: none(3)})
    assert isinstance(decision, Wait) and "nodes [2] have different seed_nodes" in decision.reasons[0]


def test_wiped_lowest_seed_joins_and_never_creates_a_second_cluster() -> None:
    assert decide(answers={2: in_cluster(2), 3: in_cluster(3)}) == JoinVia("X", ("node2:9093", "node3:9093"))
    assert decide(answers={2: DOWN, 3: in_cluster(3)}) == JoinVia("X", ("node2:9093", "node3:9093"))
    assert isinstance(decide(answers={2: none(2), 3: DOWN}), Wait)


@pytest.mark.parametrize("node", [2, 7])
def test_only_the_lowest_seed_creates(node: int) -> None:
    answers: dict[int, Answer] = {n: none(n) for n in (1, 2, 3)}
    decision = decide(node=node, answers=answers)
    assert decision == Wait(
        (f"node {node} waits, with its Kafka port closed, until node 1 has created the cluster, which needs all seed nodes to run",)
    )
    answers[1] = in_cluster(1, leader=1)
    assert decide(node=node, answers=answers) == JoinVia("X", ("node1:9093",))
    decision = decide(node=node, answers={1: DOWN, 2: none(2), 3: none(3)})
    assert isinstance(decision, Wait) and decision.reasons[0] == "Seed node 1@node1:9093 unreachable: port 9093 is closed"
    assert decision.reasons[1].endswith("until node 1 answers; start it, or correct its address: only the lowest id in seed_nodes creates a cluster")


def test_join_asks_the_seed_if_no_leader_is_known() -> None:
    assert decide(node=2, answers={1: ClusterInfo("X", 1)}) == JoinVia("X", ("node1:9093",))


def test_creation_resumes_after_a_crash() -> None:
    assert decide(identity=CREATING, data=True, answers={2: none(2), 3: none(3)}) == CreateCluster()
    assert isinstance(decide(identity=CREATING, data=True, answers={2: DOWN, 3: none(3)}), Wait)
    assert decide(identity=CREATING, data=True, seeds=()) == CreateCluster()
    assert isinstance(decide(identity=CREATING, answers={2: in_cluster(2, "Y")}), Refuse)


def test_join_resumes_after_a_crash() -> None:
    assert decide(identity=JOINED, data=True, answers={2: in_cluster(2)}) == JoinVia("X", ("node2:9093",))
    assert isinstance(decide(identity=JOINED, data=True, answers={2: none(2), 3: none(3)}), Wait)  # never creates
    assert isinstance(decide(identity=JOINED, seeds=(), data=True), Wait)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"node": 2, "identity": MEMBER}, "the data directory belongs to node 1, but this node's id is 2; set node_id = 1"),
        ({"identity": MEMBER, "answers": {2: in_cluster(2, "Y")}}, "node 1 belongs to cluster X, but the cluster that it reached is Y"),
        ({"identity": JOINED, "answers": {2: in_cluster(2, "Y")}}, "node 1 belongs to cluster X, but the cluster that it reached is Y"),
        ({"identity": as_retired(MEMBER), "data": True}, "this data directory is out of date: node 1 has since run with a copy of it"),
        ({"identity": None, "data": True}, "holds data, but no node.json"),
        ({"data": True, "answers": {2: none(2), 3: none(3)}}, "holds data, but a node.json from before this node joined its cluster"),
        ({"node": 4, "answers": {1: in_cluster(1), 2: in_cluster(2, "Y")}}, "belong to different clusters (1@node1:9093 to X, 2@node2:9093 to Y)"),
        ({"answers": {2: none(3)}}, "seed_nodes names 2@node2:9093, but the node at node2:9093 is node 3"),
    ],
)
def test_refusal_texts(arguments: dict[str, object], text: str) -> None:
    decision = decide(**arguments)  # type: ignore[arg-type]
    assert isinstance(decision, Refuse) and text in decision.text


def test_any_worker_of_a_seed_may_answer() -> None:
    assert decide(node=4, answers={1: in_cluster(1 + 65_536)}) == JoinVia("X", ("node2:9093", "node1:9093"))


def test_no_empty_cluster_is_created_while_a_seed_wants_to_restore() -> None:
    answers: dict[int, Answer] = {2: none(2), 3: ClusterInfo("", 3, restoring=True)}
    decision = decide(answers=answers)
    assert isinstance(decision, Wait) and "nodes [3] run with --restore-from" in decision.reasons[0]
    assert BootstrapDecision(1, SEEDS, None, False, restoring=True).decide(answers) == CreateCluster()
