"""Status of this node's groups and peers as plain values, input of the reconciler."""

from __future__ import annotations

from broker.metadata.planning.reconciler import GroupView
from raft.api import Lane
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup

CATCH_UP_ENTRIES = 100
"""A learner that lacks at most this many entries can become a voter."""


def alive_nodes(driver: Driver) -> frozenset[int]:
    """This node and the peers that respond to its heartbeats."""
    return frozenset([driver.identity.node, *(peer.node for peer in driver.peers.values() if peer.out[Lane.CONTROL] and not peer.silent)])


def view_of(group: RaftGroup) -> GroupView:
    """Status of a group that this node leads. A replica that has not responded within an election timeout does not count as caught up."""
    core, last = group.core, group.log.last_index

    def caught_up_with(replica: int, match_index: int) -> bool:
        return replica == core.replica or (last - match_index <= CATCH_UP_ENTRIES and group.answers(replica))

    caught_up = frozenset(replica for replica, progress in core.progress.items() if caught_up_with(replica, progress.match_index))
    membership = core.membership
    changing = bool(membership.voters_outgoing) or group.changing_membership
    return GroupView(group.group_id, node_of(core.replica), membership.voters, membership.learners, caught_up & membership.members, changing)
