"""Faults in the parts of a node above replication, for `tests.simulation.mutants`."""

from __future__ import annotations

from typing import Any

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


NODE_MUTANTS = {
    "moves: replicas are made from metadata that may be old": Mutant(
        _replicas_from_old_metadata, "replicas too many|LostWrite|FlushedSurvives|Quorum", seed=3
    ),
    "moves: a dead replica counts as caught up": Mutant(_dead_replica_counts_as_caught_up),
}
