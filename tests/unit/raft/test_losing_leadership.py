"""A leader that is deposed, damaged or removed: when it stops serving, and how its followers learn of it."""

from __future__ import annotations

from broker.replicas.group_views import view_of
from chronik._base.errors import DamageError
from raft.api import Lane
from raft.core.core import Role
from raft.core.message import Message, MessageType
from raft.timers import TimerKind
from tests.unit.raft.stage import DEPOSED, GROUP, Stage


class TestLosingLeadership:
    def test_all_members_are_notified_that_our_heartbeats_no_longer_count(self, leader: Stage) -> None:
        """Also 3, which has not confirmed our term: it may follow us, and only its response was lost."""
        assert GROUP in leader.driver.peers[2].agreed and GROUP not in leader.driver.peers[3].agreed
        leader.receive(3, DEPOSED)
        leader.turn()
        for peer in (2, 3):
            assert f"1->{peer} HEARTBEAT_RESPONSE term=9 reject" in leader.sent_to(peer)
            assert leader.driver.peers[peer].agreed == {}

    def test_the_notice_is_sent_before_the_next_heartbeat(self, leader: Stage) -> None:
        leader.receive(3, DEPOSED)
        leader.advance(500)
        batches = leader.batches(2)
        notice = next(n for n, batch in enumerate(batches) if any(message.type == MessageType.HEARTBEAT_RESPONSE for _, message in batch.messages))
        beat = next(n for n, batch in enumerate(batches) if batch.beat)
        assert notice <= beat

    def test_no_lease_during_a_leadership_transfer(self, leader: Stage) -> None:
        """The target may be elected at once, although our lease still runs (Raft thesis 6.4.1), and without our knowledge."""
        leader.answer_beats(200, 2)
        assert leader.group.lease_valid()
        assert leader.group.transfer(2) == ""
        leader.turn()
        assert any("TIMEOUT_NOW" in line for line in leader.sent_to(2))
        assert not leader.group.lease_valid()

    def test_it_campaigns_again_if_the_target_was_told_to_take_over_and_did_not(self, leader: Stage) -> None:
        """The vote request of the target may still be on its way, and 3 would grant it."""
        assert leader.group.transfer(2) == ""
        for _ in range(55):
            leader.answer_beats(20, 2, 3)
            assert not leader.group.lease_valid()
        assert not leader.group.serving and any("PRE_VOTE term=2" in line for line in leader.sent_to(3))

    def test_proposals_wait_during_a_transfer_and_continue_if_it_fails(self, leader: Stage) -> None:
        assert leader.group.transfer(3) == ""  # it lacks an entry
        leader.propose(b"x")
        assert leader.machine.waiting == [b"x"]
        leader.answer_beats(1100, 2)
        leader.settle()
        leader.acknowledge(2)
        assert leader.machine.applied == [b"x"]

    def test_a_repeated_transfer_gets_no_more_time(self, leader: Stage) -> None:
        for _ in range(2):
            assert leader.group.transfer(3) == ""  # it lacks an entry
            leader.answer_beats(600, 2)
        assert not leader.core.transferee and leader.group.lease_valid()

    def test_no_lease_between_the_loss_of_the_quorum_and_the_next_turn(self, leader: Stage) -> None:
        """The target of the transfer may lead by now, and a late response to a heartbeat may still arrive."""
        leader.answer_beats(200, 2)
        assert leader.group.transfer(2) == ""
        leader.core.quorum_lost()
        assert not leader.group.lease_valid()

    def test_a_follower_whose_disk_hangs_does_not_count_as_caught_up(self, leader: Stage) -> None:
        """Otherwise a reassignment would hand leadership to it again and again, or remove a voter that the majority needs."""
        leader.propose(b"x")
        leader.answer_beats(600, 2)
        assert 2 in view_of(leader.group).caught_up
        leader.answer_beats(600, 2)
        assert 2 not in view_of(leader.group).caught_up
        leader.acknowledge(2)
        leader.answer_beats(200, 2)
        assert 2 in view_of(leader.group).caught_up

    def test_other_nodes_get_no_notice(self, leader: Stage) -> None:
        leader.driver.set_peers({1, 2, 3, 4})
        leader.driver.on_session_open(4, Lane.CONTROL, True, 1)
        leader.turn()
        leader.network.sent.clear()
        leader.receive(3, DEPOSED)
        leader.turn()
        assert leader.sent_to(4) == []

    def test_disconnected_members_get_no_notice(self, leader: Stage) -> None:
        leader.driver.on_session_lost(2, Lane.CONTROL, True, False)
        leader.receive(3, DEPOSED)
        leader.turn()
        assert leader.driver.peers[2].requests[Lane.CONTROL] == [] and leader.sent_to(3)

    def test_earlier_messages_are_sent_before_the_notice(self, leader: Stage) -> None:
        """Otherwise a follower would get the notice first and our announcement later, and count our heartbeats again."""
        leader.core.heartbeat(2)
        leader.receive(3, DEPOSED)
        leader.turn()
        said = [line for line in leader.sent_to(2) if "HEARTBEAT" in line]
        assert [line.split(" commit")[0] for line in said] == ["1->2 HEARTBEAT term=1", "1->2 HEARTBEAT_RESPONSE term=9 reject"]

    def test_the_order_is_kept_if_the_role_changes_within_a_turn(self, stage: Stage) -> None:
        """The role changes without a message, as in a check of the quorum. The driver notices it only in its next turn."""
        stage.lead()
        stage.core.heartbeat(2)
        stage.core.quorum_lost()
        stage.group.touch()
        stage.turn()
        said = [line.split(" commit")[0] for line in stage.sent_to(2) if "HEARTBEAT" in line]
        assert said == ["1->2 HEARTBEAT term=1", "1->2 HEARTBEAT_RESPONSE term=1 reject"]

    def test_a_leadership_that_ends_before_its_first_turn_is_not_announced(self, stage: Stage) -> None:
        """After a pause of the process, the last vote and a failed check of the quorum come together."""
        stage.core.campaign()
        stage.respond(2, Message(MessageType.PRE_VOTE_RESPONSE, 2, 1, 1))
        stage.settle()
        stage.respond(2, Message(MessageType.VOTE_RESPONSE, 2, 1, 1))
        assert stage.core.role == Role.LEADER
        stage.core.quorum_lost()
        stage.settle()
        assert not [line for line in stage.sent_to(2) if "HEARTBEAT" in line or "APPEND" in line]

    def test_members_are_notified_if_the_replica_of_their_leader_is_removed(self, leader: Stage) -> None:
        leader.driver.close_group(GROUP)
        leader.advance(200)
        assert leader.sent_to(2) == ["1->2 HEARTBEAT_RESPONSE term=1 reject"]

    def test_a_voter_whose_removal_is_not_committed_is_notified(self, leader: Stage) -> None:
        """The others may need its vote."""
        assert not leader.core.propose_configuration({1, 2}, ())
        leader.driver.elections.quarantine(leader.group, DamageError("damaged by the test"))
        leader.turn()
        assert "1->3 HEARTBEAT_RESPONSE term=1 reject" in leader.sent_to(3)

    def test_it_stops_serving_at_once(self, leader: Stage) -> None:
        """Requests of clients may arrive before the next turn."""
        leader.receive(3, DEPOSED)
        assert not leader.group.serving and not leader.machine.leads

    def test_a_response_of_a_newer_term_ends_leadership(self, leader: Stage) -> None:
        leader.respond(2, Message(MessageType.APPEND_RESPONSE, 2, 1, 7, 1, reject=True))
        assert leader.core.role == Role.FOLLOWER and not leader.group.serving and not leader.machine.leads

    def test_timers_of_leaders_are_disarmed(self, leader: Stage) -> None:
        timers = leader.driver.context.timers
        leader.group.watch_quorum()
        assert leader.group.transfer(2) == ""
        assert all(timers.is_armed(GROUP, kind) for kind in (TimerKind.CHECK_QUORUM, TimerKind.TRANSFER))
        leader.receive(3, DEPOSED)
        leader.turn()
        assert [kind for kind in TimerKind if timers.is_armed(GROUP, kind)] == [TimerKind.ELECTION]
