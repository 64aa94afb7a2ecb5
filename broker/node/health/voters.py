"""Checks that the metadata has the voters that it needs to survive the loss of a node. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from broker.config import WORKER_STRIDE, Seed
from broker.metadata.image import MetadataImage
from broker.metadata.planning.redundancy import SAFE_REPLICAS, survives_a_loss
from broker.metadata.tasks import drained_node
from broker.node.health.problems import DEGRADED, Problem
from chronik._values.count import named
from raft.core.core import RaftCore
from raft.core.membership import decode
from raft.core.replica_id import node_of


def committed_voters(core: RaftCore) -> set[int]:
    """The nodes that vote whatever becomes of a running change."""
    voters = {node_of(replica) for replica in core.membership.voters}
    if core.configuration_index > core.commit_index and len(core.log.configurations) > 1:
        before = {node_of(replica) for replica in decode(core.log.configurations[-2][1]).voters}
        return min(voters, before, key=len)
    return voters


def seeds_not_joined(image: MetadataImage, seeds: Sequence[Seed]) -> list[Seed]:
    """The seeds that have never been members. A node that was removed may stay in the list of seeds."""
    joined = {broker for broker in (*image.brokers, *image.generations) if broker < WORKER_STRIDE}
    addresses = {broker.raft_address for broker in image.brokers.values()}
    with_id = [seed for seed in seeds if seed.node_id >= 0 and seed.node_id not in joined]
    without_id = [seed for seed in seeds if seed.node_id < 0 and seed.address not in addresses]
    return with_id + (without_id if len(seeds) - len(with_id) > len(joined) else [])  # an address can be spelled in several ways


def why_forming(image: MetadataImage, seeds: Sequence[Seed], voters: Collection[int]) -> str:
    """Return what a new cluster still waits for, or "" if its metadata survives the loss of a node, or two seeds have all that they can."""
    absent = seeds_not_joined(replace(image, generations={}), seeds)  # a restore reserves generations for seeds that have not joined
    needs_three_nodes = count_seeds(seeds) >= SAFE_REPLICAS
    if needs_three_nodes and survives_a_loss(list(voters)):
        return ""
    if not needs_three_nodes and not absent and len(voters) >= count_seeds(seeds):
        return ""
    missing = [f"seed {seed.name} has not joined" for seed in absent]
    missing += [f"node {node} does not vote yet" for node in sorted(image.brokers.keys() - set(voters)) if node < WORKER_STRIDE]
    return (
        f"the new cluster serves no client until its metadata has its voters: {named(missing or ['they are being chosen'])}; "
        "start these nodes, or take a seed that will not come out of seed_nodes and restart the others"
    )


def count_seeds(seeds: Sequence[Seed]) -> int:
    """Return the number of different nodes among the seeds."""
    return len({seed.node_id % WORKER_STRIDE if seed.node_id >= 0 else seed.address for seed in seeds})


def voters_problem(image: MetadataImage, seeds: Sequence[Seed], voters: Collection[int]) -> Problem | None:
    """None if there are three voters, or if every broker and seed votes."""
    if len(voters) >= SAFE_REPLICAS or not image.brokers:
        return None
    learners = sorted(image.brokers.keys() - set(voters) - {drained_node(image)})
    missing = [f"node {node} does not vote yet" for node in learners] + [
        f"seed {seed.name} has not joined" for seed in seeds_not_joined(image, seeds)
    ]
    if not missing:
        return None
    reason = (
        f"the metadata has only {len(voters)} {'voter' if len(voters) == 1 else 'voters'}, so it does not survive the loss of one: {named(missing)}"
    )
    action = "start these nodes, and wait before you stop any other; take a seed that will not come out of seed_nodes"
    return Problem("voters_missing", DEGRADED, reason, action)
