"""The driver with one group: which messages it sends, in which order, and when a replica stops serving. Many cases were found by the simulator."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from crc32c import crc32c

from chronik._base.errors import DamageError
from raft.api import Lane
from raft.core.core import Role
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.driver import DriverSettings
from raft.elections import OPEN_ELECTIONS_MAX
from raft.group import RaftGroup
from raft.timers import TimerKind
from tests.unit.raft.stage import DEPOSED, GROUP, Machine, Stage
from wal.entry import META_GROUP, Entry, EntryKind, group_id
from wal.journal.recovery import VOTE_UNKNOWN
from wal.settings import WalSettings


def entry(index: int) -> Entry:
    return Entry(1, index, EntryKind.DATA, (b"x",), 1, crc32c(b"x"), index - 1, 1)


class TestALeaderThatResigns:
    @pytest.mark.parametrize(("term", "quiet_ms", "earliest_ms"), [(1, 1_000, 0), (1, 400, 600), (2, 1_000, 1_000)])
    def test_the_timeout_counts_from_its_last_message_unless_an_election_runs(self, stage: Stage, term: int, quiet_ms: int, earliest_ms: int) -> None:
        """A leader that only stopped hearing was replaced after two timeouts: its own, and then that of its followers."""
        stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 1), beat=1)
        stage.settle()
        for beat in range(quiet_ms // 100):
            stage.advance(100)
            stage.beat(2, 2 + beat)
        stage.receive(2, Message(MessageType.HEARTBEAT_RESPONSE, 2, 1, term, reject=True))
        start = stage.clock.now
        stage.clock_until(lambda: stage.core.role == Role.PRE_CANDIDATE, 5_000)
        assert earliest_ms <= stage.clock.now - start <= earliest_ms + 550


class TestDamage:
    def test_a_replica_whose_term_is_lost_is_quarantined(self, stage: Stage) -> None:
        """The flush with the last hard state was damaged, but recovery finds the log complete."""
        log = stage.store.create_group(group_id(b"t" * 16, 1), "t", encode(simple((1, 2, 3))))
        log.append([Entry(5, 1, EntryKind.NOOP, (), 0, 0)])
        group = stage.driver.open_group(log, Machine(), 1, stage.events)
        assert log.quarantined.startswith(VOTE_UNKNOWN) and group.core.term == 5

    def test_a_damaged_replica_stops_serving_at_once(self, leader: Stage) -> None:
        leader.driver.elections.quarantine(leader.group, DamageError("wal_0_1.log: position 4096: checksum is wrong"))
        assert not leader.group.serving and not leader.machine.leads

    def test_a_damaged_follower_notifies_its_leader_before_it_responds_to_the_next_heartbeat(self, stage: Stage) -> None:
        """Otherwise the response would count for this group, and the leader would include the damaged replica in its quorum."""
        stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 1), beat=1)
        stage.settle()
        assert stage.group.followed is not None
        stage.network.sent.clear()
        stage.driver.elections.quarantine(stage.group, DamageError("a frame is wrong"))
        stage.beat(2, 2)
        assert stage.sent_to(2) == ["1->2 HEARTBEAT_RESPONSE term=1 reject"]
        assert stage.group.followed is None

    @pytest.mark.parametrize("reader", ["client", "follower"])
    def test_a_missing_segment_is_damage(self, leader: Stage, reader: str) -> None:
        """Other replicas have its entries. Without a quarantine, reads here would fail until the next restart."""
        for _ in range(8):
            leader.propose(b"x" * 3000)
            leader.settle()
            leader.acknowledge(2)
        leader.answer_beats(200, 2)
        assert leader.log.memory_slice(2, 1) is None, "it is still in memory"
        path = next(path for path in leader.store.fs.paths() if path.endswith("00000001.log"))  # type: ignore[attr-defined]
        leader.store.fs.remove(path)
        if reader == "client":
            leader.group.read(leader.log.read_job_at_offset(0, 1000), lambda _: None)
        else:
            leader.core.progress[3].become_probe(2)
            leader.core.retry(3)
            leader.respond(3, Message(MessageType.APPEND_RESPONSE, 3, 1, 1, 1, 1))
        leader.settle()
        assert path in leader.log.quarantined and not leader.group.serving

    def test_a_follower_that_stopped_following_counts_for_no_quorum(self, leader: Stage) -> None:
        """Neither for the lease nor for commits: it may have lost what it had flushed."""
        assert leader.group.lease_valid() and leader.core.progress[2].match_index == 1
        leader.respond(2, Message(MessageType.HEARTBEAT_RESPONSE, 2, 1, 1, reject=True))
        assert not leader.group.lease_valid() and leader.core.progress[2].match_index == 0
        leader.acknowledge(2)
        assert leader.core.progress[2].match_index == 1

    def test_a_damaged_replica_sends_nothing(self, stage: Stage) -> None:
        """It may have lost its term, its vote and acknowledged entries."""
        stage.driver.elections.quarantine(stage.group, DamageError("a frame is wrong"))
        stage.settle()
        stage.network.sent.clear()
        for kind in (MessageType.PRE_VOTE, MessageType.VOTE, MessageType.APPEND, MessageType.HEARTBEAT):
            stage.receive(2, Message(kind, 2, 1, 5, 10, 4))
            stage.settle()
        assert stage.sent_to(2) == [] and stage.core.vote == 0
        stage.advance(5_000)
        assert stage.core.role == Role.FOLLOWER and [line for line in stage.sent_to(3) if "VOTE" in line] == []

    @pytest.mark.parametrize("answers", [[MessageType.PRE_VOTE_RESPONSE], [MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE]])
    def test_late_votes_do_not_elect_a_damaged_candidate(self, stage: Stage, answers: list[MessageType]) -> None:
        """It would lead without being able to apply entries or to serve, and no other replica would campaign."""
        stage.core.campaign()
        stage.group.touch()
        stage.turn()
        term = stage.core.term + 1
        for kind in answers[:-1]:
            stage.respond(2, Message(kind, 2, 1, term))
            stage.settle()
        stage.driver.elections.quarantine(stage.group, DamageError("a frame is wrong"))
        stage.respond(2, Message(answers[-1], 2, 1, term))
        stage.settle()
        assert stage.core.role == Role.FOLLOWER


class TestCommit:
    def test_a_slow_follower_gets_the_commit_index_after_its_acknowledgement(self, leader: Stage) -> None:
        """The others got it at the commit. This one did not have the entry yet, and would never get the commit index otherwise."""
        leader.acknowledge(3)
        leader.advance(500)
        leader.propose(b"a")
        leader.settle()
        leader.acknowledge(2)
        assert leader.core.commit_index == 2
        leader.advance(200)
        assert any("commit=2" in line for line in leader.sent_to(2))
        assert not any("commit=2" in line for line in leader.sent_to(3))
        leader.acknowledge(3)
        leader.advance(200)
        assert any("commit=2" in line for line in leader.sent_to(3))

    def test_is_replicated_when_all_members_have_all_entries(self, leader: Stage) -> None:
        assert not leader.group.is_replicated(frozenset())
        leader.acknowledge(3)
        assert leader.group.is_replicated(frozenset())
        leader.propose(b"a")
        assert not leader.group.is_replicated(frozenset())

    @pytest.mark.parametrize(("gather_ms", "entries"), [(20, 1), (0, 2)])
    def test_records_gather_behind_a_flush_for_the_configured_time(self, gather_ms: int, entries: int) -> None:
        stage = Stage(DriverSettings(gather_ms=gather_ms))
        stage.lead()
        for payload in (b"a", b"b"):
            stage.propose(payload)
            stage.turn()
        assert stage.driver.context.uncommitted_entries == entries

    @pytest.mark.parametrize("settings", [DriverSettings(max_uncommitted_bytes=250), DriverSettings(max_uncommitted_entries=3)])
    def test_uncommitted_entries_are_limited(self, settings: DriverSettings) -> None:
        stage = Stage(settings)
        stage.lead()
        for number in range(5):
            stage.propose(b"%d" % number + b"x" * 99)
            stage.settle()
        assert stage.driver.context.uncommitted_bytes == 300 and stage.log.last_index == 4
        assert len(stage.machine.waiting) == 2
        stage.acknowledge(2)
        stage.settle()
        assert stage.log.last_index == 5 and stage.driver.context.uncommitted_bytes == 100, "proposals continue when an entry is committed"
        stage.receive(3, DEPOSED)
        stage.settle()
        assert stage.driver.context.uncommitted_bytes == stage.driver.context.uncommitted_entries == 0

    @pytest.mark.parametrize(("crowded_groups", "waiting"), [(1, 1), (2, 0)])
    def test_records_wait_for_a_commit_while_many_groups_have_uncommitted_entries(self, crowded_groups: int, waiting: int) -> None:
        stage = Stage(DriverSettings(crowded_groups=crowded_groups))
        stage.lead()
        for payload in (b"a", b"b"):
            stage.propose(payload)
            stage.settle()
        assert len(stage.machine.waiting) == waiting
        stage.acknowledge(2)
        assert stage.log.last_index == 3 and not stage.machine.waiting
        stage.receive(3, DEPOSED)
        stage.settle()
        assert stage.driver.context.uncommitted_groups == 0


class TestPromises:
    @pytest.mark.parametrize("kind", [MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE, MessageType.HEARTBEAT_RESPONSE])
    def test_a_late_refusal_of_a_newer_term_does_not_end_the_promise_to_a_live_leader(self, stage: Stage, kind: MessageType) -> None:
        """The lease of 2 counts on our vote."""
        stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 1), beat=1)
        stage.settle()
        deliver = stage.receive if kind == MessageType.HEARTBEAT_RESPONSE else stage.respond
        deliver(3, Message(kind, 3, 1, 2, reject=True))
        stage.receive(3, Message(MessageType.VOTE, 3, 1, 3, 100, 2))
        stage.settle()
        assert (stage.core.term, stage.core.leader, stage.core.vote) == (1, 2, 0)

    def test_an_agreement_that_has_waited_for_its_fsync_is_not_sent_after_the_leader_was_given_up(self, stage: Stage) -> None:
        stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 1), beat=1)
        stage.turn()
        stage.clock_until(lambda: stage.group.followed is None, 2_000)
        stage.settle()
        assert [line for line in stage.sent_to(2) if "HEARTBEAT_RESPONSE" in line] == ["1->2 HEARTBEAT_RESPONSE term=1 reject"]

    def test_the_leader_is_notified_of_a_vote_for_another_without_waiting_for_the_turn_of_the_group(self, stage: Stage) -> None:
        """With hundreds of busy groups, the response to its next heartbeat is sent before that turn."""
        stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 1), beat=1)
        stage.settle()
        stage.receive(3, DEPOSED)
        assert [message.reject for _, message in stage.driver.peers[2].answers[Lane.CONTROL]] == [True]

    def test_a_vote_does_not_wait_for_entries_without_room_in_the_journal(self) -> None:
        """A flush contains all hard states, but may leave entries for the next one. The vote is durable after it."""
        stage = Stage(wal=WalSettings(journal_file_bytes=32 << 10, flush_entries_max=1, reserve_bytes=0, segment_piece_bytes=4096))
        stage.receive(2, Message(MessageType.APPEND, 2, 1, 1, entries=[entry(index) for index in (1, 2, 3, 4)]))
        stage.turn()
        stage.receive(3, Message(MessageType.VOTE, 3, 1, 2, 50, 1, transfer=True))
        stage.flush()  # started before the vote was staged
        assert not any("VOTE_RESPONSE" in line for line in stage.sent_to(3))
        stage.flush()
        assert "1->3 VOTE_RESPONSE term=2" in stage.sent_to(3) and stage.store.has_staged()

    def test_an_acknowledgement_waits_for_the_flush_of_its_last_entry(self) -> None:
        stage = Stage(wal=WalSettings(journal_file_bytes=32 << 10, flush_entries_max=2, reserve_bytes=0, segment_piece_bytes=4096))
        stage.receive(2, Message(MessageType.APPEND, 2, 1, 1, entries=[entry(index) for index in (1, 2, 3)]))
        stage.turn()
        stage.flush()
        assert stage.log.flushed_index == 2 and not any("APPEND_RESPONSE" in line for line in stage.sent_to(2))
        stage.flush()
        assert "1->2 APPEND_RESPONSE term=1 at=0/3" in stage.sent_to(2)


class TestBackPressure:
    def test_data_messages_are_not_confirmed_while_memory_is_full(self) -> None:
        """The leader sends no more data until its last message is confirmed."""
        wal = WalSettings(journal_file_bytes=32 << 10, flush_entries_max=1, reserve_bytes=0, segment_piece_bytes=4096, memory_limit_bytes=1)
        stage = Stage(wal=wal)
        stage.receive(2, Message(MessageType.APPEND, 2, 1, 1, entries=[entry(1), entry(2)]), number=7)
        stage.turn()
        stage.flush()
        assert stage.disk.flushes and stage.store.memory_bytes > 1
        assert all(batch.beat != 7 for batch in stage.batches(2))
        stage.flush()
        assert any(batch.beat == 7 for batch in stage.batches(2))


class TestSnapshots:
    def test_a_lost_snapshot_status_is_detected_by_retries(self, leader: Stage) -> None:
        """The member was replicating before, so no retry was planned for it."""
        leader.acknowledge(3)
        leader.advance(500)
        leader.propose(b"a", b"b")
        leader.settle()
        leader.acknowledge(2)
        leader.log.truncate_prefix(4, 2)
        leader.settle()
        leader.respond(3, Message(MessageType.APPEND_RESPONSE, 3, 1, 1, 2, 1, reject=True, hint_index=1))
        leader.turn()
        assert leader.events.snapshots_needed == [3]
        leader.core.report_snapshot(3, True)  # the snapshot arrived, but its SNAPSHOT_STATUS is lost
        leader.group.touch()
        leader.turn()
        leader.network.sent.clear()
        leader.advance(200)
        assert leader.sent_to(3) != []


class TestHeartbeats:
    """At each heartbeat the driver iterates over groups. Callbacks may open or close groups meanwhile."""

    def test_a_heartbeat_after_a_group_was_deposed_raises_no_error(self, leader: Stage) -> None:
        leader.propose(b"a")
        leader.settle()
        leader.acknowledge(2)  # committed, but 3 does not have the commit index
        leader.core.quorum_lost()
        leader.advance(200)
        assert leader.core.role != Role.LEADER

    def test_a_callback_may_close_another_group_during_a_heartbeat(self, stage: Stage) -> None:
        """For example, when `__meta` gets a new leader and applies the deletion of a topic."""
        others = [stage.open(number) for number in (1, 2, 3)]
        for group in others:
            stage.lead(group)
        assert all(group.serving for group in others)
        stage.driver.on_session_open(3, Lane.DATA, True, 1)  # each group probes the peer again
        stage.turn()

        def close_others(group: RaftGroup) -> None:
            for other in others:
                if other is not group:
                    stage.driver.close_group(other.group_id)

        stage.owner.on_leader = close_others  # type: ignore[method-assign]
        others[0].core.quorum_lost()
        stage.advance(200)
        assert [group for group in others if stage.driver.is_open(group)] == [others[0]]


class TestPeersThatTheMetadataDoesNotNameYet:
    """A broker joined while this node was down. It connects to us before our metadata contains it, and needs our vote."""

    def test_its_vote_request_gets_a_response_on_its_session(self, stage: Stage) -> None:
        stage.driver.set_peers({1, 2})
        stage.driver.on_session_lost(3, Lane.CONTROL, False, False)
        for lane, outgoing in ((Lane.CONTROL, True), (Lane.DATA, True), (Lane.DATA, False)):
            stage.driver.on_session_lost(3, lane, outgoing, False)
        assert 3 not in stage.driver.peers, "unknown and not connected"
        stage.driver.on_session_open(3, Lane.CONTROL, False, 1)
        stage.receive(3, Message(MessageType.VOTE, 3, 1, 2, 50, 1, transfer=True))
        stage.settle()
        assert "1->3 VOTE_RESPONSE term=2" in stage.sent_to(3)

    def test_adding_it_to_the_metadata_keeps_the_session_state(self, stage: Stage) -> None:
        stage.driver.set_peers({1, 2})
        known = stage.driver.peers[3]
        stage.driver.set_peers({1, 2, 3})
        assert stage.driver.peers[3] is known


class TestCheckQuorum:
    """Without responses from a majority, a leader stops serving one election timeout after the last confirmed heartbeat."""

    @pytest.fixture
    def steady(self, leader: Stage) -> Stage:
        """A leader whose followers have responded for a while. No check is running."""
        leader.respond(3, Message(MessageType.HEARTBEAT_RESPONSE, 3, 1, 1), beat=leader.driver.peers[3].beat)
        leader.answer_beats(3_000, 2, 3)
        assert not leader.driver.context.timers.is_armed(GROUP, TimerKind.CHECK_QUORUM)
        return leader

    def test_two_silent_followers(self, steady: Stage) -> None:
        start = steady.clock.now
        steady.clock_until(lambda: not steady.group.serving, 5_000)
        assert 900 <= steady.clock.now - start <= 1_300

    @pytest.mark.parametrize("after_ms", [100, 500, 900])
    def test_two_lost_sessions_after_silence(self, steady: Stage, after_ms: int) -> None:
        """Lost connections may be noticed late. The timeout starts at the last response, not at the loss."""
        start = steady.clock.now
        steady.advance(after_ms)
        for peer in (2, 3):
            for lane in Lane:
                steady.driver.on_session_lost(peer, lane, True, False)
        steady.clock_until(lambda: not steady.group.serving, 5_000)
        assert 900 <= steady.clock.now - start <= 1_300

    def test_a_reconnected_session_does_not_end_leadership(self, steady: Stage) -> None:
        steady.answer_beats(900, 2)
        steady.driver.on_session_lost(2, Lane.CONTROL, True, False)
        steady.advance(300)
        steady.driver.on_session_open(2, Lane.CONTROL, True, 1)
        steady.turn()
        steady.respond(2, Message(MessageType.HEARTBEAT_RESPONSE, 2, 1, 1), beat=steady.driver.peers[2].beat)
        steady.answer_beats(3_000, 2)
        assert steady.group.serving

    def test_a_new_leader_has_a_full_timeout_for_its_first_response(self, stage: Stage) -> None:
        stage.core.campaign()
        stage.group.touch()
        stage.turn()
        for kind in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE):
            stage.respond(2, Message(kind, 2, 1, 1))
            stage.settle()
        assert stage.core.role == Role.LEADER
        stage.advance(900)
        assert stage.core.role == Role.LEADER

    def test_one_of_two_followers_is_enough(self, steady: Stage) -> None:
        steady.answer_beats(3_000, 2)
        assert steady.group.serving


class TestManyGroups:
    """Thousands of groups need a leader at once: a few elections run at a time, `__meta` never waits, and elections are not all repeated."""

    COUNT = 3 * OPEN_ELECTIONS_MAX

    @pytest.fixture
    def crowd(self, stage: Stage) -> list[RaftGroup]:
        """New groups with this node as the preferred leader, as after the creation of a topic with many partitions."""
        for peer in (2, 3):
            stage.respond(peer, beat=stage.driver.peers[peer].beat)
        groups = [stage.open(number) for number in range(1, self.COUNT + 1)]
        for group in groups:
            stage.driver.elections.prefer(group)
        return groups

    @staticmethod
    def campaigning(groups: list[RaftGroup]) -> int:
        return sum(group.core.role == Role.PRE_CANDIDATE for group in groups)

    def test_the_number_of_running_elections_is_limited(self, stage: Stage, crowd: list[RaftGroup]) -> None:
        stage.advance(100)
        assert self.campaigning(crowd) == OPEN_ELECTIONS_MAX

    def test_the_next_election_starts_when_one_ends(self, stage: Stage, crowd: list[RaftGroup]) -> None:
        stage.advance(100)
        for group in crowd:
            if group.core.role == Role.PRE_CANDIDATE:
                stage.respond(2, Message(MessageType.PRE_VOTE_RESPONSE, 2, 1, 1), group=group.group_id)
                stage.settle()
                stage.respond(2, Message(MessageType.VOTE_RESPONSE, 2, 1, 1), group=group.group_id)
                stage.settle()
                stage.respond(2, Message(MessageType.APPEND_RESPONSE, 2, 1, 1, 1, 1), group=group.group_id)
        stage.settle()
        assert sum(group.serving for group in crowd) == OPEN_ELECTIONS_MAX
        stage.advance(20)
        assert self.campaigning(crowd) == OPEN_ELECTIONS_MAX

    def test_elections_without_responses_delay_the_others_only_briefly(self, stage: Stage, crowd: list[RaftGroup]) -> None:
        """The voters may not have opened the group yet."""
        stage.answer_beats(2_000, 2, 3)
        assert all(group.campaigns for group in crowd)

    @pytest.mark.parametrize(("ms_per_election", "all_campaign"), [(0, True), (100, False)])
    def test_the_more_groups_wait_for_a_leader_the_longer_each_waits(
        self, stage: Stage, monkeypatch: pytest.MonkeyPatch, ms_per_election: int, all_campaign: bool
    ) -> None:
        """Otherwise all replicas of thousands of groups campaign at the same time, against each other."""
        monkeypatch.setattr("raft.elections.MS_PER_ELECTION", ms_per_election)
        groups = [stage.open(number) for number in range(1, 51)]
        stage.answer_beats(1_600, 2, 3)
        assert all(group.campaigns for group in groups) == all_campaign
        assert any(group.campaigns for group in groups)
        stage.answer_beats(50 * ms_per_election, 2, 3)
        assert all(group.campaigns for group in groups)

    def test_elections_of_the_metadata_group_never_wait(self, stage: Stage, crowd: list[RaftGroup]) -> None:
        stage.advance(100)
        meta = stage.driver.open_group(stage.store.create_group(META_GROUP, "__meta", encode(simple((1, 2, 3)))), Machine(), 1, stage.owner)
        stage.driver.elections.prefer(meta)
        stage.advance(60)
        assert meta.core.role == Role.PRE_CANDIDATE

    def test_an_overloaded_node_still_elects_leaders(self, stage: Stage) -> None:
        """Its loop runs only every 600 ms. If election timers were reset after each pause, they would never fire."""
        for _ in range(5):
            stage.clock.now += 600
            stage.advance(20)
        assert stage.group.campaigns

    def test_without_a_majority_elections_wait_for_another_peer(self, stage: Stage) -> None:
        stage.advance(10_000)
        assert stage.group.campaigns == 1
        stage.answer_beats(300, 2)
        assert stage.group.campaigns == 2


def test_many_committed_entries_are_applied_over_several_turns(leader: Stage) -> None:
    """A coordinator replays each record: after a restart, the whole journal in one turn would block the event loop for seconds."""
    marks: list[str] = []

    class Slow(Machine):
        apply_bytes_max = 10

        def apply(self, entries: Sequence[Entry]) -> None:
            super().apply(entries)
            marks.append(f"{len(entries)} entries")
            leader.clock.call_soon(lambda: marks.append("others"))

    leader.group.machine = slow = Slow()
    slow.waiting = [b"%05d" % number for number in range(6)]
    while slow.waiting:
        leader.group.mark_dirty()
        leader.settle()
    assert marks == []
    leader.acknowledge(2)
    assert marks == ["2 entries", "others"] * 3
    assert slow.applied == [b"%05d" % number for number in range(6)]
