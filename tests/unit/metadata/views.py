"""What the leader of a partition knows about its replicas."""

from __future__ import annotations

from broker.metadata.planning.reconciler import (
    ChangeMembers,
    GroupView,
    Step,
)
from wal.entry import META_GROUP, GroupId

ALL = frozenset(range(1, 10))


def view(
    voters: set[int],
    learners: set[int] = frozenset(),
    behind: set[int] = frozenset(),
    leader: int = 1,
    group: GroupId = META_GROUP,  # type: ignore[assignment]
) -> GroupView:
    return GroupView(group, leader, frozenset(voters), frozenset(learners), (frozenset(voters) | frozenset(learners)) - frozenset(behind))


def members(step: Step | None) -> tuple[tuple[int, ...], tuple[int, ...]] | None:
    if step is None:
        return None
    assert isinstance(step, ChangeMembers), step
    return step.voters, step.learners
