"""Faults in the parts of a node above replication, for `tests.simulation.mutants`."""

from __future__ import annotations

from typing import Any

from broker.node import witness
from broker.node.testimony import Members
from broker.replicas import group_views
from broker.replicas.table import Replicas
from raft.group import RaftGroup
from tests.simulation.mutation import Mutant, Patch


def _replicas_from_old_metadata() -> list[Patch]:
    """Replicas in a checkpoint are recreated, although they were deleted or moved away since."""
    original = Replicas.__init__

    def init(replicas: Replicas, *args: Any, **kwargs: Any) -> None:
        original(replicas, *args, **kwargs)
        replicas._current = True

    return [(Replicas, "__init__", init)]


def _dead_replica_counts_as_caught_up() -> list[Patch]:
    return [(RaftGroup, "answers", lambda group, replica: True), (group_views, "alive_nodes", lambda driver: frozenset(range(1, 10)))]


def _absent_nodes_are_not_awaited() -> list[Patch]:
    return [(Members, "absent", lambda members, own, heard: set())]


def _sightings_are_not_stored() -> list[Patch]:
    return [(witness.PeersFile, "load", lambda file: witness.StoredPeers())]


def _closed_sessions_count_as_the_end() -> list[Patch]:
    return [(witness, "_saw_end", lambda context, peer, own: peer.has_ended())]


OLDER_DISK_MUTANTS = {
    "older copies: absent nodes are not awaited": Mutant(_absent_nodes_are_not_awaited, "LostWrite", seed=3, options={"nodes": 3}),
    "older copies: a restarted node forgets its peers": Mutant(_sightings_are_not_stored, "LostWrite", seed=5, options={"nodes": 3}),
    "older copies: a node behind a firewall claims to have seen the end": Mutant(_closed_sessions_count_as_the_end, options={"nodes": 3}),
}
NODE_MUTANTS = {
    "moves: replicas are made from metadata that may be old": Mutant(
        _replicas_from_old_metadata, "replicas too many|LostWrite|FlushedSurvives|Quorum", seed=3
    ),
    "moves: a dead replica counts as caught up": Mutant(_dead_replica_counts_as_caught_up),
}
