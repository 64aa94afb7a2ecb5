"""Rules that other systems have broken, and lost acknowledged data or hours of service."""

from __future__ import annotations

import pytest

from chronik._base.errors import ConflictError, InvariantError
from raft.core.core import RaftCore, Role
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.core.progress import ProgressState
from tests.support.memory_log import MemoryLog
from tests.unit.raft.core.cluster import LIMITS, Cluster, elected
from tests.unit.raft.core.messages import append, entries, follower, outgoing


def test_a_vote_is_sent_only_when_durable() -> None:
    core = follower([])
    core.step(Message(MessageType.VOTE, 2, 1, 1), False)
    assert not core.messages
    assert [message.type for message in core.messages_after_flush if message.receiver == 2] == [MessageType.VOTE_RESPONSE]
    assert core.log.hard_state == (1, 2)


def test_a_candidate_requests_votes_and_counts_itself_only_when_its_vote_is_durable() -> None:
    cluster = Cluster((1,))
    cluster.campaign(1)
    core = cluster.core(1)
    assert (core.role, core.messages) == (Role.CANDIDATE, [])
    cluster.do(1, lambda core: core.on_flushed())
    assert core.role == Role.CANDIDATE, "a flush that was taken before the vote was staged proves nothing"
    cluster.flush(1)
    assert core.role == Role.LEADER


def test_a_flush_that_started_before_the_vote_does_not_make_it_durable() -> None:
    """The running flush was started before the campaign."""
    cluster = Cluster((1,))
    cluster.log(1).save_hard_state(0, 0)
    cluster.begin_flush(1)
    cluster.campaign(1)
    cluster.end_flush(1)
    assert cluster.core(1).role == Role.CANDIDATE
    cluster.flush(1)
    assert cluster.core(1).role == Role.LEADER


def test_a_new_term_is_durable_before_any_response_in_it() -> None:
    core = follower([1], term=1)
    core.step(append(5, 9, 5, []), False)
    core.step(Message(MessageType.HEARTBEAT, 2, 1, 5), False)
    assert not core.messages
    assert {message.type for message in outgoing(core)} == {MessageType.APPEND_RESPONSE, MessageType.HEARTBEAT_RESPONSE}
    core.step(Message(MessageType.HEARTBEAT, 2, 1, 5), False)
    assert len(core.messages) == 1, "durable now: no need to wait"


def test_terms_never_decrease() -> None:
    core = follower([3], term=3)
    with pytest.raises(InvariantError, match="cannot follow"):
        core.save_hard_state(2, 0)
    core.save_hard_state(4, 2)
    with pytest.raises(InvariantError, match="cannot follow"):
        core.save_hard_state(4, 3)


def test_a_log_newer_than_its_hard_state_is_not_opened() -> None:
    log = MemoryLog(encode(simple((1, 2, 3))))
    log.append(entries(5))
    with pytest.raises(InvariantError, match="vote is lost"):
        RaftCore(1, log, LIMITS)


def test_a_voter_is_counted_once() -> None:
    core = follower([], voters=(1, 2, 3, 4, 5))
    core.campaign(transfer=True)
    outgoing(core)
    for _ in range(3):
        core.step(Message(MessageType.VOTE_RESPONSE, 2, 1, 1), False)
    assert core.role == Role.CANDIDATE


def test_a_vote_of_an_older_round_does_not_count() -> None:
    core = follower([])
    core.campaign(transfer=True)
    outgoing(core)
    core.campaign(transfer=True)
    outgoing(core)
    core.step(Message(MessageType.VOTE_RESPONSE, 2, 1, 1), False)
    assert (core.role, core.term) == (Role.CANDIDATE, 2)


def test_the_leader_counts_only_what_it_has_flushed() -> None:
    cluster = elected((1,))
    cluster.propose(1, b"a")
    cluster.do(1, lambda core: core.on_flushed())
    assert cluster.core(1).commit_index == 1
    cluster.begin_flush(1)
    cluster.propose(1, b"b")
    cluster.end_flush(1)
    assert cluster.core(1).commit_index == 2
    cluster.flush(1)
    assert cluster.core(1).commit_index == 3


def test_a_late_fsync_of_a_rewritten_index_does_not_count() -> None:
    """Entries 2 and 3 of term 1 are being flushed while term 2 replaces them: that fsync proves nothing about the new ones."""
    core = follower([1], term=1)
    log = core.log
    assert isinstance(log, MemoryLog)
    core.step(append(1, 1, 1, entries(1, 1, start=2)), False)
    promised = core.take_messages_after_flush()
    assert log.take_flush()
    core.step(append(2, 1, 1, entries(2, 2, start=2), sender=3), False)
    log.finish_flush()
    assert log.flushed_index == 1
    assert not [message for message in promised if core.still_true(message)], "acknowledgements of term 1 are not sent in term 2"
    core.on_flushed()
    (answer,) = outgoing(core)
    assert (answer.term, answer.index, log.flushed_index) == (2, 3, 3)


def test_a_waiting_acknowledgement_is_dropped_in_a_new_term() -> None:
    core = follower([1], term=1)
    core.step(append(1, 1, 1, entries(1, start=2)), False)
    (promised,) = core.take_messages_after_flush()
    assert core.still_true(promised)
    core.step(Message(MessageType.VOTE, 3, 1, 2, 9, 9), False)
    assert not core.still_true(promised)


def test_an_abandoned_campaign_sends_no_vote_requests() -> None:
    core = follower([1], term=1)
    core.campaign(transfer=True)
    promised = core.take_messages_after_flush()
    core.step(Message(MessageType.HEARTBEAT, 2, 1, 2), False)
    assert not [message for message in promised if message.receiver != 1 and core.still_true(message)]


def test_a_new_leader_marks_where_its_term_starts() -> None:
    cluster = elected()
    cluster.propose(1, b"a", b"b")
    cluster.stabilize()
    cluster.campaign(2)
    cluster.stabilize()
    core = cluster.core(2)
    assert (core.term_start_index, core.log.term(core.term_start_index)) == (4, 2)
    assert core.commit_index == 4


def test_committed_entries_are_never_truncated() -> None:
    core = follower([1, 1, 1], term=1)
    core.step(append(1, 3, 1, [], commit=2), False)
    outgoing(core)
    with pytest.raises(InvariantError, match="contradicts index 2"):
        core.step(append(2, 0, 0, entries(1, 2), sender=3), False)
    assert core.log.last_index == 3


def test_a_leader_that_lacks_committed_entries_is_led_back_to_the_first_one() -> None:
    core = follower([1, 1, 1, 1], term=1)
    core.step(append(1, 4, 1, [], commit=4), False)
    outgoing(core)
    core.step(append(3, 3, 2, [], sender=3), False)
    (refusal,) = [message for message in outgoing(core) if message.type == MessageType.APPEND_RESPONSE]
    assert (refusal.reject, refusal.hint_index, refusal.log_term) == (True, 3, 1)
    with pytest.raises(ConflictError) as raised:
        core.step(append(3, 1, 1, entries(2, 2, start=2), sender=3), False)
    assert (raised.value.index, core.log.last_index) == (2, 4)


@pytest.mark.parametrize("kind", [MessageType.APPEND, MessageType.INSTALL_SNAPSHOT])
@pytest.mark.parametrize("index", [3, 5])
def test_a_leader_that_lacks_trimmed_entries_is_noticed(kind: MessageType, index: int) -> None:
    core = follower([], term=2)
    core.restore(5, 2, encode(simple((1, 2, 3))), 0)
    core.step(Message(kind, 3, 1, 3, index, 2), False)
    with pytest.raises(ConflictError):
        core.step(Message(kind, 3, 1, 3, index, 3), False)


def test_late_duplicate_and_shorter_appends_truncate_nothing() -> None:
    core = follower([1, 1, 1, 1], term=1)
    for sent in ([], entries(1), entries(1, 1)):
        core.step(append(1, 0, 0, sent), False)
        assert core.log.last_index == 4
        assert [message.index for message in outgoing(core)] == [len(sent)]


def test_an_append_before_the_start_of_a_trimmed_log_is_harmless() -> None:
    core = follower([1, 1, 1, 1], term=1)
    core.step(append(1, 4, 1, [], commit=3), False)
    log = core.log
    assert isinstance(log, MemoryLog)
    log.advance_commit(3)
    log.truncate_prefix(4, 3)
    outgoing(core)
    core.step(append(1, 0, 0, entries(1, 1, 1, 1, 1)), False)
    assert (log.first_index, log.last_index) == (4, 5)
    assert [message.index for message in outgoing(core)] == [5]


def test_an_append_commits_only_entries_that_it_proved_to_match() -> None:
    """Entries 2 and 3 may be from another leader: the message proves only entry 1."""
    core = follower([1, 1, 1], term=1)
    core.step(append(2, 1, 1, [], commit=3), False)
    assert core.commit_index == 1


def test_a_heartbeat_commits_only_what_was_proven_in_this_term() -> None:
    core = follower([1, 1, 1], term=1)
    core.step(Message(MessageType.HEARTBEAT, 2, 1, 2, commit=3), False)
    assert core.commit_index == 0
    core.step(append(2, 2, 1, []), False)
    core.step(Message(MessageType.HEARTBEAT, 2, 1, 2, commit=3), False)
    assert core.commit_index == 2


def test_a_heartbeat_has_no_commit_index_above_the_match_index() -> None:
    cluster = elected()
    cluster.partition((1, 2), (3,))
    cluster.propose(1, b"a")
    cluster.stabilize()
    cluster.heal()
    cluster.do(1, lambda core: core.heartbeat(3))
    (heartbeat,) = cluster.network
    assert (cluster.core(1).commit_index, heartbeat.commit) == (2, 1)


@pytest.mark.parametrize(("asked", "granted"), [((6, 4), False), ((7, 3), False), ((7, 4), True), ((3, 5), True)])
def test_an_empty_log_compares_its_snapshot_with_the_candidate(asked: tuple[int, int], granted: bool) -> None:
    log = MemoryLog()
    log.save_hard_state(4, 0)
    log.install_snapshot(7, 4, 20, encode(simple((1, 2, 3))))
    core = RaftCore(1, log, LIMITS)
    core.step(Message(MessageType.VOTE, 2, 1, 6, *asked), False)
    assert outgoing(core)[-1].reject is not granted


def test_a_leader_without_quorum_steps_down_in_the_same_term() -> None:
    cluster = elected()
    cluster.do(1, lambda core: core.quorum_lost())
    core = cluster.core(1)
    assert (core.role, core.term, core.vote, core.leader, core.progress) == (Role.FOLLOWER, 1, 1, 0, {})


def test_transfer_passes_pre_vote_and_the_live_leader() -> None:
    cluster = elected()
    cluster.leader_alive = True
    cluster.campaign(2)
    cluster.stabilize()
    assert cluster.core(1).role == Role.LEADER, "an ordinary campaign does not"
    cluster.do(1, lambda core: core.transfer_leadership(2))
    cluster.stabilize()
    assert cluster.core(2).role == Role.LEADER


def test_a_follower_returns_to_its_leader_after_a_failed_pre_vote() -> None:
    cluster = elected()
    cluster.leader_alive = True
    cluster.campaign(3)
    cluster.stabilize()
    core = cluster.core(3)
    assert (core.role, core.leader, core.term) == (Role.FOLLOWER, 1, 1)


@pytest.mark.parametrize("kind", list(MessageType))
def test_a_message_for_another_replica_changes_nothing(kind: MessageType) -> None:
    """The node has a new replica id now. Messages to the old one are ignored."""
    core = follower([1], term=1)
    core.step(Message(kind, 2, 1 + (1 << 32), 9), False)
    assert (core.term, core.messages, core.messages_after_flush) == (1, [], [])


def test_the_match_index_of_a_restarted_replica_is_reset() -> None:
    cluster = elected()
    cluster.partition((1, 2), (3,))
    cluster.do(1, lambda core: core.peer_reset(2))
    assert cluster.core(1).progress[2].match_index == 0
    cluster.propose(1, b"a")
    cluster.flush(1)
    assert cluster.core(1).commit_index == 1
    cluster.stabilize()
    assert cluster.core(1).commit_index == 2


def test_an_installed_snapshot_is_confirmed_only_when_durable() -> None:
    core = follower([], term=1)
    core.step(Message(MessageType.HEARTBEAT, 2, 1, 1), False)
    outgoing(core)
    core.restore(9, 1, encode(simple([1, 2, 3])), 9)
    core.step(append(1, 9, 1, []), False)
    assert not core.messages
    assert [(message.type, message.index) for message in outgoing(core)] == [(MessageType.SNAPSHOT_STATUS, 9), (MessageType.APPEND_RESPONSE, 9)]


def test_an_old_snapshot_is_ignored() -> None:
    core = follower([1, 1, 1], term=1)
    core.step(append(1, 3, 1, [], commit=3), False)
    assert not core.restore(2, 1, encode(simple([1])), 2)
    assert (core.log.last_index, core.membership) == (3, simple([1, 2, 3]))


# Few messages for idle groups, and recovery from lost messages


def test_an_idle_group_sends_nothing() -> None:
    cluster = elected()
    for action in (lambda core: core.broadcast_commit(), lambda core: core.on_flushed(), lambda core: core.propose([]), lambda core: core.retry(2)):
        cluster.do(1, action)
    assert not cluster.network
    assert not cluster.core(1).retry_unsettled()


def test_a_commit_index_is_sent_once() -> None:
    cluster = elected()
    cluster.propose(1, b"a")
    cluster.stabilize()
    for _ in range(3):
        cluster.do(1, lambda core: core.broadcast_commit())
    assert [(message.type, message.receiver, message.commit) for message in cluster.network] == [
        (MessageType.HEARTBEAT, 2, 2),
        (MessageType.HEARTBEAT, 3, 2),
    ]
    cluster.network.clear()
    cluster.do(1, lambda core: core.peer_reset(2))
    cluster.stabilize()
    assert cluster.core(2).commit_index == 2, "lost with the session, sent again with the next append"


def test_acknowledgements_of_one_flush_are_merged() -> None:
    cluster = elected()
    for payload in (b"a", b"b", b"c"):
        cluster.propose(1, payload)
    while cluster.deliver_next():
        pass
    cluster.flush(2)
    assert [(message.type, message.index) for message in cluster.network] == [(MessageType.APPEND_RESPONSE, 4)]


def test_a_lost_append_is_detected_by_the_next_one() -> None:
    cluster = elected()
    cluster.propose(1, b"a")
    cluster.network.clear()
    cluster.propose(1, b"b")
    cluster.stabilize()
    assert cluster.core(1).commit_index == 3


def test_dropped_messages_are_sent_again_after_peer_unreachable() -> None:
    cluster = elected()
    cluster.propose(1, b"a")
    cluster.network.clear()
    for peer in (2, 3):
        cluster.do(1, lambda core, peer=peer: core.peer_unreachable(peer))
    assert not cluster.network
    assert cluster.do(1, lambda core: core.retry_unsettled()) is True
    cluster.stabilize()
    assert cluster.core(1).commit_index == 2


def test_entries_on_disk_are_read_and_a_failed_read_waits_for_retry() -> None:
    cluster = elected()
    cluster.partition((1, 2), (3,))
    cluster.propose(1, b"a", b"b")
    cluster.stabilize()
    cluster.log(1).memory_first = 4
    cluster.heal()
    cluster.do(1, lambda core: core.peer_reset(3))
    while not cluster.replicas[1].reads:
        cluster.deliver_next()
    progress = cluster.core(1).progress[3]
    assert progress.reading
    cluster.serve_read(1, ok=False)
    assert (progress.reading, progress.paused, cluster.replicas[1].reads) == (False, True, [])
    cluster.do(1, lambda core: core.retry(3))
    cluster.stabilize()
    assert (progress.state, progress.match_index) == (ProgressState.REPLICATE, 3)


def test_a_read_that_ends_after_leadership_is_lost_is_ignored() -> None:
    cluster = elected()
    read = cluster.log(1).read(1, 99)
    cluster.do(1, lambda core: core.quorum_lost())
    cluster.do(1, lambda core: core.entries_read(2, read))
    assert not cluster.network


def test_an_append_with_gaps_is_ignored() -> None:
    core = follower([1], term=1)
    core.step(append(1, 1, 1, entries(1, start=3)), False)
    assert core.log.last_index == 1
    assert not [message for message in outgoing(core) if message.type == MessageType.APPEND_RESPONSE]


def test_entries_that_do_not_continue_the_offsets_stop_the_node() -> None:
    core = follower([1], term=1)
    wrong = entries(1, start=2)
    wrong[0].base_offset = 7
    with pytest.raises(InvariantError, match="does not follow offset 1"):
        core.step(append(1, 1, 1, wrong), False)


def test_an_acknowledgement_beyond_the_log_is_not_counted() -> None:
    cluster = elected()
    cluster.deliver(Message(MessageType.APPEND_RESPONSE, 2, 1, 1, 99))
    assert cluster.core(1).progress[2].match_index == 1


def test_durable_entries_are_not_acknowledged_before_the_new_term_is_durable() -> None:
    core = follower([1], term=1)
    core.step(append(5, 1, 1, []), False)
    assert not core.messages
    assert [(message.type, message.term, message.index) for message in outgoing(core)] == [(MessageType.APPEND_RESPONSE, 5, 1)]


def test_a_flush_of_an_older_hard_state_does_not_cover_the_newer_one() -> None:
    core = follower([], voters=(1,))
    core.campaign()
    (older,) = core.take_messages_after_flush()
    core.step(Message(MessageType.HEARTBEAT_RESPONSE, 2, 1, 4), False)
    core.campaign()
    assert not core.still_true(older)
    core.step(older, False)
    assert (core.role, core.is_settled()) == (Role.CANDIDATE, False)


def test_entries_proven_in_an_older_term_are_not_proven_in_this_one() -> None:
    core = follower([1, 1, 1], term=1)
    core.step(append(2, 3, 1, []), False)
    assert core.proven_index == 3
    core.step(Message(MessageType.HEARTBEAT, 3, 1, 3, commit=3), False)
    assert core.commit_index == 0


def test_an_installed_snapshot_does_not_raise_the_match_index() -> None:
    cluster = elected()
    progress = cluster.core(1).progress[3]
    progress.reset(1)
    progress.become_snapshot(1)
    cluster.deliver(Message(MessageType.SNAPSHOT_STATUS, 3, 1, 1, 1))
    assert (progress.state, progress.match_index, progress.next_index) == (ProgressState.PROBE, 0, 2)


def test_a_snapshot_of_an_unknown_term_raises_the_term() -> None:
    """Found by a random schedule: the file arrives before any message of its term, and the replica restarts."""
    core = follower([1], term=1)
    assert core.restore(4, 5, encode(simple([1, 2, 3])), 9)
    outgoing(core)
    assert isinstance(core.log, MemoryLog)
    again = RaftCore(1, core.log.crash(), LIMITS)
    assert (again.term, again.log.last_term, again.commit_index) == (5, 5, 4)


def test_a_member_gets_another_snapshot_if_its_status_was_lost_and_the_log_trimmed() -> None:
    cluster = elected()
    leader = cluster.core(1)
    for number in range(6):
        cluster.propose(1, b"%d" % number)
    cluster.stabilize()
    cluster.trim(1, 4)
    progress = leader.progress[3]
    progress.reset(2)
    progress.become_snapshot(2)
    leader.report_snapshot(3, True)
    leader.messages.clear()
    leader.snapshots.clear()
    refused = leader.log.first_index - 1
    leader.step(Message(MessageType.APPEND_RESPONSE, 3, 1, leader.term, refused, 1, reject=True, hint_index=2), False)
    assert [(request.peer, request.index) for request in leader.snapshots] == [(3, refused)]


def test_a_refusal_while_the_snapshot_is_installed_changes_nothing() -> None:
    cluster = elected()
    leader = cluster.core(1)
    cluster.propose(1, b"a", b"b")
    cluster.stabilize()
    progress = leader.progress[3]
    progress.reset(2)
    progress.become_snapshot(2)
    leader.report_snapshot(3, True)
    leader.step(Message(MessageType.APPEND_RESPONSE, 3, 1, leader.term, 2, 1, reject=True, hint_index=1), False)
    assert progress.state == ProgressState.SNAPSHOT


def test_entries_that_were_trimmed_while_they_were_read_are_not_sent() -> None:
    """Found by the simulator: the entry before them is no longer known, so the member needs a snapshot."""
    cluster = elected()
    leader = cluster.core(1)
    for number in range(6):
        cluster.propose(1, b"%d" % number)
    cluster.stabilize()
    read = leader.log.memory_slice(2, 1 << 20)
    assert read is not None
    progress = leader.progress[3]
    progress.reset(2)
    progress.reading = True
    cluster.trim(1, 5)
    leader.snapshots.clear()
    leader.entries_read(3, read)
    assert [(request.peer, request.index) for request in leader.snapshots] == [(3, leader.log.first_index - 1)]


def test_a_former_leader_gets_votes_although_its_followers_consider_it_alive() -> None:
    """Found by the simulator: it still sends heartbeats for other groups, so its followers would refuse to vote forever."""
    core = follower([1], term=1)
    core.step(Message(MessageType.HEARTBEAT, 2, 1, 1), False)
    outgoing(core)
    core.step(Message(MessageType.PRE_VOTE, 2, 1, 2, 1, 1), True)
    core.step(Message(MessageType.PRE_VOTE, 3, 1, 2, 1, 1), True)
    assert [(message.receiver, message.reject) for message in outgoing(core)] == [(2, False), (3, True)]
