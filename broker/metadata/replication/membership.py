"""Members of the Raft group of `__meta`, and the initial configuration of a replica of any group."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from broker.metadata.joining.bootstrap import Member
from raft.core.core import Role
from raft.core.membership import Membership, decode
from raft.core.replica_id import node_of, replica_of
from raft.group import RaftGroup
from wal.api import GroupLog

CHANGE_TIMEOUT_S = 5.0


def own_replica(group_log: GroupLog, node: int) -> int:
    """Return the replica id of `node` in a group: the highest in the log's configurations, or the id of generation 0.

    The first configuration of a replacement replica contains its id, even if the entries that it receives still name its predecessors.
    """
    known = [replica for _, payload in group_log.configurations for replica in decode(payload).members if node_of(replica) == node]
    return max(known, default=replica_of(node))


def first_membership(first_voters: Sequence[int], replica: int) -> Membership:
    """Return the initial configuration of `replica`: a voter if it is in `first_voters`, otherwise a learner that the leader will add."""
    if replica in first_voters:
        return Membership(frozenset(first_voters))
    others = frozenset(voter for voter in first_voters if node_of(voter) != node_of(replica))
    return Membership(others, frozenset([replica]))


class MetaMembers:
    """Reads and extends the membership of `__meta`. `address_of(node_id)` returns the address of a node, "" if unknown."""

    __slots__ = ("_address_of", "_group")

    def __init__(self, group: RaftGroup, address_of: Callable[[int], str]) -> None:
        self._group = group
        self._address_of = address_of

    def known(self) -> tuple[list[Member], list[Member]]:
        """Return (voters, learners)."""

        def members(replicas: frozenset[int]) -> list[Member]:
            return [Member(replica, self._address_of(node_of(replica))) for replica in sorted(replicas)]

        membership = self._group.core.membership
        return members(membership.voters), members(membership.learners)

    async def add_learner(self, replica: int) -> bool:
        """Add `replica` as a learner if it is not a member. Returns whether the change is committed."""
        group = self._group
        membership = group.core.membership
        if replica in membership.members:
            return group.core.configuration_index <= group.commit_index
        if group.core.role != Role.LEADER or not group.serving:
            return False
        future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def done(ok: bool) -> None:
            if not future.done():
                future.set_result(ok)

        group.change_membership(sorted(membership.voters), sorted(membership.learners | {replica}), done)
        try:
            return await asyncio.wait_for(future, CHANGE_TIMEOUT_S)
        except TimeoutError:
            return False
