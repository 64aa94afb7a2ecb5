"""Members that lag or were added late: what they are sent again, and reads of old entries for them."""

from __future__ import annotations

import errno

import pytest

from chronik._base.errors import DamageError
from raft.api import Lane
from raft.core.core import ReadRequest
from raft.core.message import Message, MessageType
from raft.driver import DriverSettings
from tests.unit.raft.stage import Stage
from wal.settings import WalSettings


class TestReadingForAFollower:
    """Reads of entries that are no longer in memory, for a follower that lags."""

    @pytest.fixture
    def leader(self, leader: Stage) -> Stage:
        leader.propose(b"x" * 5000)
        leader.settle()
        leader.acknowledge(2)
        leader.settle()
        assert leader.log.memory_slice(1, 1) is None
        return leader

    @staticmethod
    def fail(stage: Stage, error: Exception) -> None:
        stage.disk.submit_catch_up = lambda job, done: done(error)  # type: ignore[method-assign]
        stage.core.reads.append(ReadRequest(3, 1, 1000))
        stage.group.touch()
        stage.turn()

    def test_an_error_that_is_no_damage_does_not_quarantine(self, leader: Stage) -> None:
        """Otherwise a healthy leader would be quarantined forever."""
        self.fail(leader, OSError(errno.EMFILE, "Too many open files"))
        assert not leader.log.quarantined and leader.group.serving
        assert leader.driver.peers[3].reading_bytes == 0

    def test_its_memory_is_reported_until_the_entries_are_sent(self, leader: Stage) -> None:
        totals: list[int] = []
        leader.driver.catching_up.report_memory = totals.append
        leader.disk.submit_catch_up = lambda job, done: None  # type: ignore[method-assign]
        leader.core.reads.append(ReadRequest(3, 1, 1000))
        leader.group.touch()
        leader.turn()
        assert totals[-1] >= 1000
        leader.driver.peers[3].reading_bytes = 0
        leader.driver.catching_up.retry()
        assert totals[-1] == sum(peer.waiting_bytes for peer in leader.driver.peers.values())

    def test_damage_quarantines(self, leader: Stage) -> None:
        self.fail(leader, DamageError("a frame is wrong"))
        assert leader.log.quarantined and not leader.group.serving


class TestMembership:
    def test_a_change_lasts_until_its_last_configuration_is_committed(self, leader: Stage) -> None:
        """Two voters are removed in two steps. After the first they may still be needed, so the change must not be reported yet."""
        leader.acknowledge(3)
        leader.answer_beats(200, 2, 3)
        done: list[bool] = []
        leader.group.change_membership((1,), (), done.append)
        leader.settle()
        leader.respond(2, Message(MessageType.APPEND_RESPONSE, 2, 1, leader.core.term, leader.log.last_index, leader.core.term))
        leader.turn()
        assert (done, leader.core.membership.members) == ([True], {1})
        assert leader.core.configuration_index > leader.core.commit_index and leader.group.changing_membership
        leader.settle()
        assert not leader.group.changing_membership


class TestFollowersThatLag:
    """Memory for their entries is limited per peer, over all groups."""

    def test_entries_that_wait_for_a_slow_peer_are_limited(self) -> None:
        stage = Stage(DriverSettings(max_waiting_bytes=1000), WalSettings(journal_file_bytes=1 << 20, reserve_bytes=0))
        others = [stage.open(number) for number in range(1, 6)]
        for group in others:
            stage.lead(group)
            stage.respond(3, Message(MessageType.APPEND_RESPONSE, 3, 1, 1, 1, 1), group=group.group_id)
        slow = stage.driver.peers[3]
        for round_ in range(2, 12):
            for group in others:
                group.machine.waiting.append(b"x" * 200)
                group.mark_dirty()
            stage.settle()
            for group in others:
                stage.respond(2, Message(MessageType.APPEND_RESPONSE, 2, 1, 1, round_, 1), group=group.group_id)
            stage.settle()
            assert slow.waiting_bytes == sum(entry.size for _, message in slow.requests[Lane.DATA] for entry in message.entries) <= 1000
        assert all(group.commit_index == 11 for group in others)

    def test_a_slow_peer_gets_dropped_entries_later(self) -> None:
        stage = Stage(DriverSettings(max_waiting_bytes=500), WalSettings(journal_file_bytes=1 << 20, reserve_bytes=0))
        stage.lead()
        stage.acknowledge(3)
        for _ in range(10):
            stage.propose(b"x" * 200)
            stage.settle()
            stage.acknowledge(2)
        held = stage.core.progress[3]
        for _ in range(200):
            stage.advance(20)
            sent = [
                message.index + len(message.entries)
                for batch in stage.batches(3)
                for _, message in batch.messages
                if message.type == MessageType.APPEND
            ]
            if sent:
                stage.acknowledge(3, sent[-1])
        assert held.match_index == stage.log.last_index == 11

    def test_reads_for_a_peer_are_limited_by_memory(self, leader: Stage) -> None:
        """Groups whose read is refused retry later."""
        driver = Stage(DriverSettings(max_waiting_bytes=5 << 20)).driver
        peer = driver.peers[2]
        assert driver.catching_up.may_read_for(peer)
        peer.reading_bytes = 4 << 20
        assert driver.catching_up.may_read_for(peer)
        peer.reading_bytes = 8 << 20
        assert not driver.catching_up.may_read_for(peer) and driver.catching_up.may_read_for(driver.peers[3])

    def test_reads_for_all_peers_are_limited_by_memory(self) -> None:
        driver = Stage(DriverSettings(max_waiting_bytes=5 << 20, max_catch_up_bytes=6 << 20)).driver
        driver.peers[2].reading_bytes = 4 << 20
        assert driver.catching_up.may_read_for(driver.peers[2])
        driver.peers[3].waiting_bytes = 4 << 20
        assert not driver.catching_up.may_read_for(driver.peers[2])


class TestLateReplica:
    """A node may open its new replica later than the leader adds it. Until then it ignores all messages to the group."""

    @pytest.fixture
    def joined(self, leader: Stage) -> Stage:
        """Add 4 as a learner, and lose the leader's first messages to it."""
        leader.respond(3, Message(MessageType.HEARTBEAT_RESPONSE, 3, 1, 1))
        leader.acknowledge(3)
        leader.driver.set_peers({1, 2, 3, 4})
        for lane in Lane:
            leader.driver.on_session_open(4, lane, True, 1)
        leader.answer_beats(200, 2, 3, 4)  # nothing is left to send again
        leader.group.change_membership((1, 2, 3), (4,), lambda ok: None)
        leader.settle()
        for peer in (2, 3):
            leader.acknowledge(peer)
        assert any("APPEND" in line for line in leader.sent_to(4))
        return leader

    def test_appends_are_sent_again(self, joined: Stage) -> None:
        joined.answer_beats(1000, 2, 3, 4)
        assert any("APPEND" in line for line in joined.sent_to(4))

    def test_the_leader_announces_itself_again(self, joined: Stage) -> None:
        """Otherwise an idle group would never count the member as responding, and never promote it."""
        joined.answer_beats(1000, 2, 3, 4)
        joined.batches(4)
        joined.acknowledge(4)
        joined.answer_beats(1000, 2, 3, 4)
        assert any("1->4 HEARTBEAT" in line for line in joined.sent_to(4))
