"""Membership changes: one at a time, joint consensus, and configurations that are replaced or rolled back."""

from __future__ import annotations

import pytest

from raft.core.core import Role
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from tests.unit.raft.core.cluster import Cluster, elected
from tests.unit.raft.core.messages import append, entries, follower


def test_no_change_before_an_entry_of_the_term_is_committed() -> None:
    cluster = Cluster((1, 2, 3))
    cluster.campaign(1, transfer=True)
    cluster.flush(1)
    cluster.deliver(Message(MessageType.VOTE_RESPONSE, 2, 1, 1))
    core = cluster.core(1)
    assert core.role == Role.LEADER
    assert "no entry of term 1" in core.propose_configuration([1, 2], [])


def test_only_one_change_at_a_time() -> None:
    cluster = elected()
    assert cluster.do(1, lambda core: core.propose_configuration([1, 2], [3])) == ""
    assert "only one change at a time" in cluster.core(1).propose_configuration([1, 2, 3], [])
    cluster.stabilize()
    assert cluster.do(1, lambda core: core.propose_configuration([1, 2], [])) == ""


def test_a_configuration_is_in_force_when_appended_and_rolled_back_when_truncated() -> None:
    cluster = elected()
    cluster.partition((1,), (2, 3))
    cluster.do(1, lambda core: core.propose_configuration([1, 2], []))
    assert cluster.core(1).membership == simple([1, 2])
    cluster.campaign(2)
    cluster.stabilize()
    cluster.heal()
    cluster.do(2, lambda core: core.peer_reset(1))
    cluster.stabilize()
    assert cluster.core(1).membership == simple([1, 2, 3])
    assert cluster.core(1).configuration_index == 0


def test_joint_consensus_needs_both_majorities() -> None:
    cluster = elected((1, 2, 3), learners=(4, 5))
    assert cluster.do(1, lambda core: core.propose_configuration([1, 4, 5], [])) == ""
    core = cluster.core(1)
    assert core.membership.voters_outgoing == {1, 2, 3}
    cluster.partition((1, 4, 5), (2,), (3,))
    cluster.stabilize()
    assert core.commit_index == 1, "a majority of the new voters is not enough"
    cluster.heal()
    cluster.do(1, lambda core: core.peer_reset(2))
    cluster.stabilize()
    assert core.membership == simple([1, 4, 5])
    assert core.commit_index == core.configuration_index == 3


def test_a_new_leader_leaves_joint_consensus() -> None:
    cluster = elected((1, 2, 3), learners=(4, 5))
    cluster.do(1, lambda core: core.propose_configuration([1, 4, 5], []))
    for _ in range(4):
        cluster.deliver_next()
    for replica in (1, 2, 3, 4, 5):
        cluster.flush(replica)
    cluster.network.clear()
    cluster.do(1, lambda core: core.quorum_lost())
    cluster.campaign(4)
    cluster.stabilize()
    assert cluster.core(4).role == Role.LEADER
    assert cluster.core(4).membership == simple([1, 4, 5])


@pytest.mark.parametrize(
    ("voters", "learners", "reason"),
    [
        ([], [1], "at least one voter"),
        ([1, 2, 3], [3], "both voters and learners"),
        ([1, 2, 3], [4], "already has these"),
        ([1, 2, 3, 5], [4], "learner first"),
        ([1, 2, 0], [4], "positive"),
    ],
)
def test_invalid_changes_are_refused(voters: list[int], learners: list[int], reason: str) -> None:
    assert reason in elected(learners=(4,)).core(1).propose_configuration(voters, learners)


def test_a_snapshot_replaces_a_newer_uncommitted_configuration() -> None:
    core = follower([1], term=1)
    configuration = entries(1, start=2)
    configuration[0].kind = 2
    configuration[0].record_count = 0
    configuration[0].chunks = (encode(simple([1])),)
    core.step(append(1, 1, 1, configuration), False)
    assert core.membership == simple([1])
    core.step(Message(MessageType.HEARTBEAT, 3, 1, 4), False)
    assert core.restore(2, 3, encode(simple([1, 2, 3, 4])), 7)
    assert (core.membership, core.configuration_index) == (simple([1, 2, 3, 4]), 2)
    assert (core.log.last_index, core.log.last_term, core.log.next_offset, core.commit_index) == (2, 3, 7, 2)


def test_a_learner_that_has_not_caught_up_is_not_promoted() -> None:
    cluster = elected()
    cluster.add(4, b"")
    cluster.partition((1, 2, 3), (4,))
    assert cluster.do(1, lambda core: core.propose_configuration([1, 2, 3], [4])) == ""
    cluster.stabilize()
    assert "has not caught up" in cluster.core(1).propose_configuration([1, 2, 3, 4], [])
    cluster.heal()
    cluster.do(1, lambda core: core.peer_reset(4))
    cluster.stabilize()
    assert cluster.do(1, lambda core: core.propose_configuration([1, 2, 3, 4], [])) == ""


def test_a_removed_leader_leads_until_the_commit_without_counting_itself() -> None:
    cluster = elected()
    assert cluster.do(1, lambda core: core.propose_configuration([2, 3], [])) == ""
    core = cluster.core(1)
    cluster.flush(1)
    cluster.deliver(Message(MessageType.APPEND, 1, 2, 1, 1, 1, 1, core.log.memory_slice(2, 99) or ()))
    cluster.flush(2)
    cluster.network = [message for message in cluster.network if message.sender == 2]
    while cluster.deliver_next():
        pass
    assert core.role == Role.LEADER
    assert core.commit_index == 1, "1 and 2 have the entry, but 1 is no voter"
    assert cluster.propose(1, b"a")
    cluster.do(1, lambda core: core.peer_reset(3))
    cluster.stabilize()
    assert core.role == Role.FOLLOWER
    assert core.commit_index >= 2
    assert cluster.leader() is not None, "a voter got TIMEOUT_NOW"


def test_a_configuration_replaced_at_its_own_index_is_in_force() -> None:
    core = follower([1], term=1)
    for term, voters in ((2, [1, 2]), (3, [1, 2, 3, 4])):
        (change,) = entries(term, start=2)
        change.kind, change.record_count, change.chunks = 2, 0, (encode(simple(voters)),)
        core.step(append(term, 1, 1, [change], sender=term), False)
        assert core.membership == simple(voters)
