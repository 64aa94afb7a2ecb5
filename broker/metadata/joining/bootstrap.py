"""Decides whether a starting node joins a cluster, creates one or waits. A pure function of what the node knows; `joiner` carries out the decision.

Rules: a directory that belongs to a cluster starts with that cluster, unless a seed reports another cluster id. Only the seed with the lowest id
creates a cluster: with an empty directory, and after every other seed has answered that it has none. So all seeds must be listed, or a wiped seed
could create a second cluster. All other nodes ask to join. A seed has a negative id until its own is known, so nobody creates before that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from broker.config import WORKER_STRIDE, Seed
from broker.metadata.joining.identity import Identity
from broker.metadata.operations.operations import foreign_cluster_text
from raft.core.cluster_id import shown_id


class Member(msgspec.Struct, frozen=True):
    """A member of the Raft group of `__meta`."""

    replica_id: int
    address: str


class ClusterInfo(msgspec.Struct, frozen=True):
    """Response to "cluster.info". `cluster_id`: "" if the node belongs to no cluster. `seeds`: the node ids in its seed_nodes.

    `restoring`: it runs with --restore-from, and has not started yet.
    """

    cluster_id: str
    node_id: int
    leader_id: int = -1
    leader_address: str = ""
    voters: tuple[Member, ...] = ()
    seeds: tuple[int, ...] = ()
    restoring: bool = False


@dataclass(frozen=True, slots=True)
class Unreachable:
    """A seed that did not answer. `reason` is a text such as "no host of that name is known"."""

    reason: str


Answer = ClusterInfo | Unreachable


@dataclass(frozen=True, slots=True)
class StartExisting:
    identity: Identity


@dataclass(frozen=True, slots=True)
class CreateCluster:
    """Create a cluster, or finish creating the one in the identity."""


@dataclass(frozen=True, slots=True)
class JoinVia:
    """Ask to join at these addresses, the leader's first."""

    cluster_id: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Wait:
    """Ask the seeds again later. The reasons are logged and shown by /health."""

    reasons: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Refuse:
    """Do not start. `text` says why and what to do."""

    text: str


Decision = StartExisting | CreateCluster | JoinVia | Wait | Refuse


def with_distinct_ids(seeds: Sequence[Seed]) -> tuple[Seed, ...]:
    """Answers are kept by the id of their seed, so each unknown id gets its own negative number."""
    return tuple(seed if seed.node_id >= 0 else seed._replace(node_id=-1 - position) for position, seed in enumerate(seeds))


def with_answered_ids(node_id: int, seeds: Sequence[Seed], answers: Mapping[int, Answer]) -> tuple[tuple[Seed, ...], dict[int, Answer]]:
    """Seeds and answers, with the ids that the seeds have reported.

    A node that has found only itself learns nothing: if the name stands for several nodes, each would create a cluster.
    """
    ids = {asked: answer.node_id for asked, answer in answers.items() if asked < 0 and isinstance(answer, ClusterInfo)}
    learned = tuple(seed._replace(node_id=ids.get(seed.node_id, seed.node_id)) for seed in seeds)
    if all(seed.node_id == node_id or seed.node_id < 0 for seed in learned):
        return tuple(seeds), dict(answers)
    return learned, {ids.get(asked, asked): answer for asked, answer in answers.items()}


@dataclass(frozen=True, slots=True)
class BootstrapDecision:
    """What a node knows about itself. `data_exists`: the directory holds replicas. Files from a start before the node joined do not count.

    `restoring`: it would create the cluster from a backup.
    """

    node_id: int
    seeds: Sequence[Seed]
    identity: Identity | None
    data_exists: bool
    restoring: bool = False

    def decide(self, answers: Mapping[int, Answer]) -> Decision:
        """`answers` by seed id. A missing one means that the seed has not been asked yet."""
        return self._refusal(answers) or self._decide(answers)

    def _decide(self, answers: Mapping[int, Answer]) -> Decision:
        identity = self.identity
        if identity is not None and identity.state == "member":
            return StartExisting(identity)
        others = self.other_seeds()
        infos = [answer for seed in others if isinstance(answer := answers.get(seed.node_id), ClusterInfo)]
        found = [info for info in infos if info.cluster_id]
        if found and (identity is None or identity.state != "creating"):
            return JoinVia(found[0].cluster_id, self.addresses(answers))
        if not self._may_create() or (identity is not None and identity.state == "joined"):
            return Wait((*self._unreachable(answers), self._waiting_text(answers)))
        if undecided := [info.node_id for info in infos if min(info.seeds, default=0) < 0]:
            return Wait((f"nodes {undecided} have not reached all their seed nodes yet; their logs say why",))
        disagreeing = [info.node_id for info in infos if info.seeds and min(info.seeds) != self.node_id]
        if disagreeing:
            return Wait((f"nodes {disagreeing} have different seed_nodes than node {self.node_id}; all need the same list to create a cluster",))
        restoring = [info.node_id for info in infos if info.restoring]
        if restoring and not self.restoring:
            return Wait((f"nodes {restoring} run with --restore-from, so node {self.node_id} creates no empty cluster; give it that flag too",))
        missing = self._unreachable(answers)
        if not missing:
            return CreateCluster()
        return Wait((*missing, f"node {self.node_id} creates the cluster when all seed nodes have answered that they have none"))

    def other_seeds(self) -> list[Seed]:
        return [seed for seed in self.seeds if seed.node_id != self.node_id]

    def _may_create(self) -> bool:
        return not self.seeds or min(seed.node_id for seed in self.seeds) == self.node_id

    def _unreachable(self, answers: Mapping[int, Answer]) -> tuple[str, ...]:
        def text(seed: Seed) -> str:
            answer = answers.get(seed.node_id)
            return f"Seed node {seed} unreachable" + (f": {answer.reason}" if isinstance(answer, Unreachable) else "")

        return tuple(text(seed) for seed in self.other_seeds() if not isinstance(answers.get(seed.node_id), ClusterInfo))

    def _waiting_text(self, answers: Mapping[int, Answer]) -> str:
        """Say what a node that may not create a cluster is waiting for."""
        waits = f"node {self.node_id} waits, with its Kafka port closed, until"
        if self.identity is not None and self.identity.cluster_id:
            return f"{waits} a node of cluster {shown_id(self.identity.cluster_id)} answers; name one in seed_nodes"
        creator = min(self.seeds)
        if creator.node_id < 0:
            if all(isinstance(info := answers.get(seed.node_id), ClusterInfo) and info.node_id == self.node_id for seed in self.other_seeds()):
                advice = "name each node, or for a single node write this address for its controller listener in advertised.listeners"
                return f"{waits} another node answers at {creator.address}, a name that may stand for several nodes; {advice}"
            return f"{waits} all seed nodes have answered, or one of them has a cluster; the one with the lowest id creates it"
        answer = answers.get(creator.node_id)
        if isinstance(answer, ClusterInfo) and answer.restoring:
            return f"{waits} node {creator.node_id} has restored a backup"
        if creator.node_id == self.node_id or isinstance(answer, ClusterInfo):
            return f"{waits} node {creator.node_id} has created the cluster, which needs all seed nodes to run"
        return f"{waits} node {creator.node_id} answers; start it, or correct its address: only the lowest id in seed_nodes creates a cluster"

    def addresses(self, answers: Mapping[int, Answer]) -> tuple[str, ...]:
        """Addresses of the seeds that belong to a cluster, after that of its leader."""
        found = {seed: answer for seed in self.other_seeds() if isinstance(answer := answers.get(seed.node_id), ClusterInfo) and answer.cluster_id}
        leaders = [info.leader_address for info in found.values() if info.leader_address]
        return tuple(dict.fromkeys([*leaders, *(seed.address for seed in found)]))

    def _refusal(self, answers: Mapping[int, Answer]) -> Refuse | None:
        identity = self.identity
        if identity is not None and identity.node_id != self.node_id:
            return Refuse(
                f"the data directory belongs to node {identity.node_id}, but this node's id is {self.node_id}; "
                f"set node_id = {identity.node_id}, or give the node a data directory of its own"
            )
        if identity is not None and identity.state == "retired":
            return Refuse(
                f"this data directory is out of date: node {self.node_id} has since run with a copy of it. Start the node with the newer directory; "
                f"if that is lost, remove the broker from the cluster (chronik unregister {self.node_id}) and start with an empty directory"
            )
        if self.data_exists and (identity is None or identity.state == "joining"):
            found = "no node.json" if identity is None else "a node.json from before this node joined its cluster"
            return Refuse(
                f"the data directory holds data, but {found}; restore that file from a copy, or move the data away to start with an empty directory"
            )
        asked = [(seed, answer) for seed in self.other_seeds() if isinstance(answer := answers.get(seed.node_id), ClusterInfo)]
        for seed, info in asked:
            if seed.node_id >= 0 and info.node_id % WORKER_STRIDE != seed.node_id % WORKER_STRIDE:
                return Refuse(f"seed_nodes names {seed}, but the node at {seed.address} is node {info.node_id}; correct the entry")
        clusters = {info.cluster_id: seed for seed, info in asked if info.cluster_id}
        own = identity.cluster_id if identity is not None else ""
        if own:
            for cluster_id in clusters:
                if cluster_id != own:
                    return Refuse(foreign_cluster_text(self.node_id, own, cluster_id))
        elif len(clusters) > 1:
            named = ", ".join(f"{seed} to {shown_id(cluster_id)}" for cluster_id, seed in clusters.items())
            return Refuse(f"the seed nodes belong to different clusters ({named}); name only the nodes of one cluster in seed_nodes")
        return None
