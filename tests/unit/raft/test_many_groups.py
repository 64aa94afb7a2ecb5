"""A driver with many groups: work in steps after the loss of a peer, and less work while a peer is congested."""

from __future__ import annotations

import pytest

from raft.api import Lane
from raft.core.core import Role
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.driver import DriverSettings
from raft.elections import CONGESTED_ELECTIONS_MAX, OPEN_ELECTIONS_MAX
from raft.group import RaftGroup
from raft.timers import TimerKind
from raft.wire import Batch, NodeIdentity, encode_batch
from tests.unit.raft.stage import CLUSTER, Machine, Stage
from wal.entry import META_GROUP

STEP = 2


class TestBacklog:
    @pytest.fixture
    def stage(self) -> Stage:
        return Stage(DriverSettings(groups_per_step=STEP))

    @staticmethod
    def follow(stage: Stage, peer: int, term: int, groups: list[RaftGroup]) -> None:
        announcements = [(group.group_id, Message(MessageType.HEARTBEAT, peer, 1, term)) for group in groups]
        stage.driver.on_request(peer, Lane.CONTROL, memoryview(b"".join(encode_batch(NodeIdentity(CLUSTER, peer, 1), Batch(announcements, 1)))))

    @staticmethod
    def armed(stage: Stage, groups: list[RaftGroup], kind: TimerKind = TimerKind.ELECTION) -> list[bool]:
        return [stage.driver.context.timers.is_armed(group.group_id, kind) for group in groups]

    @pytest.fixture
    def followers(self, stage: Stage) -> list[RaftGroup]:
        """Five partitions and `__meta` follow node 2."""
        meta = stage.driver.open_group(stage.store.create_group(META_GROUP, "__meta", encode(simple((1, 2, 3)))), Machine(), 1, stage.owner)
        groups = [*map(stage.open, range(1, 6)), meta]
        self.follow(stage, 2, 1, groups)
        stage.settle()
        assert not any(self.armed(stage, groups))
        return groups

    def test_all_groups_stop_following_at_once_and_get_their_timers_in_steps(self, stage: Stage, followers: list[RaftGroup]) -> None:
        stage.driver.on_session_lost(2, Lane.CONTROL, False, False)
        assert all(group.followed is None for group in followers)
        assert self.armed(stage, followers) == [True, True, False, False, False, True], "`__meta` never waits"
        stage.turn()
        assert all(self.armed(stage, followers))

    def test_a_group_that_has_a_new_leader_or_is_closed_meanwhile_gets_no_timer(self, stage: Stage, followers: list[RaftGroup]) -> None:
        stage.driver.on_session_lost(2, Lane.CONTROL, False, False)
        self.follow(stage, 3, 2, [followers[3]])
        stage.driver.close_group(followers[4].group_id)
        stage.settle()
        assert self.armed(stage, followers) == [True, True, True, False, False, True]

    def test_a_late_step_does_not_make_a_group_campaign_during_the_lease_of_its_leader(self, stage: Stage, followers: list[RaftGroup]) -> None:
        late = followers[2:5]
        stage.driver.elections.peer_fell_silent(stage.driver.peers[2], stage.clock.now)
        self.follow(stage, 2, 1, late)
        stage.driver.on_session_lost(2, Lane.CONTROL, False, False)
        stage.answer_beats(980, 3)
        assert not any(group.campaigns for group in late)
        stage.answer_beats(1_600, 3)
        assert all(group.campaigns for group in late)

    def test_leaders_check_their_quorum_and_announce_themselves_in_steps(self, stage: Stage) -> None:
        groups = [stage.open(number) for number in range(1, 6)]
        for group in groups:
            stage.lead(group)
        stage.answer_beats(1_200, 2, 3)
        assert not any(self.armed(stage, groups, TimerKind.CHECK_QUORUM))
        stage.driver.on_session_lost(3, Lane.CONTROL, True, False)
        assert sum(self.armed(stage, groups, TimerKind.CHECK_QUORUM)) == STEP
        stage.turn()
        assert all(self.armed(stage, groups, TimerKind.CHECK_QUORUM))
        stage.batches(3)
        stage.driver.on_session_open(3, Lane.CONTROL, True, 1)
        assert sum(bool(group.core.messages) for group in groups) == STEP
        stage.turn()
        announced = [group for batch in stage.batches(3) for group, message in batch.messages if message.type == MessageType.HEARTBEAT]
        assert announced == [group.group_id for group in groups]

    def test_a_short_loss_of_the_last_responding_peer_deposes_no_leader(self, stage: Stage) -> None:
        """Its last confirmation is deleted before the later steps run. Node 3 is frozen."""
        groups = [stage.open(number) for number in range(1, 6)]
        for group in groups:
            stage.lead(group)
            stage.respond(3, Message(MessageType.HEARTBEAT_RESPONSE, 3, 1, group.term), group=group.group_id)
        stage.answer_beats(200, 2, 3)
        stage.answer_beats(3_000, 2)
        stage.driver.on_session_lost(2, Lane.CONTROL, True, False)
        stage.driver.elections.check_peer(stage.driver.peers[2], stage.clock.now)  # a heartbeat round between two steps
        stage.advance(100)
        assert all(group.serving for group in groups)
        stage.advance(1_000)
        assert not any(group.serving for group in groups)


class TestCongestion:
    """Heartbeats waited for more than a second behind the messages of elections, so that the new leaders stepped down again."""

    @staticmethod
    def campaigns(stage: Stage) -> int:
        """Open many groups; returns how many of them campaign soon."""
        groups = [stage.open(number) for number in range(1, 2 * OPEN_ELECTIONS_MAX)]
        for group in groups:
            stage.driver.elections.prefer(group)
        stage.advance(60)
        return sum(group.core.role == Role.PRE_CANDIDATE for group in groups)

    def test_fewer_elections_start_while_a_peer_responds_late(self, stage: Stage) -> None:
        stage.answer_beats(200, 2, 3)
        stage.answer_beats(400, 2)
        assert self.campaigns(stage) == CONGESTED_ELECTIONS_MAX
        stage.answer_beats(40, 2, 3)
        assert len(stage.driver.context.electing) == OPEN_ELECTIONS_MAX

    def test_a_frozen_peer_does_not_slow_down_the_elections_of_its_groups(self, stage: Stage) -> None:
        stage.answer_beats(200, 2, 3)
        stage.driver.close_group(stage.group.group_id)
        stage.answer_beats(1_200, 2)
        assert self.campaigns(stage) == OPEN_ELECTIONS_MAX

    def test_a_long_round_trip_is_no_congestion(self, stage: Stage) -> None:
        peer, sent = stage.driver.peers[2], [0] * 15  # 300 ms
        for _ in range(100):
            stage.answer_beats(20, 3)
            sent.append(peer.beat)
            stage.respond(2, beat=sent.pop(0))
        assert peer.beats and not peer.congested

    def test_a_congested_peer_gets_requests_only_with_heartbeats(self, stage: Stage) -> None:
        stage.answer_beats(200, 2, 3)
        stage.answer_beats(400, 2)
        stage.network.sent.clear()
        stage.core.campaign()
        stage.group.touch()
        stage.turn()
        assert stage.sent_to(2) and not stage.sent_to(3)
        stage.advance(120)
        assert [bool(batch.beat) for batch in stage.batches(3) if batch.messages] == [True]

    def test_a_peer_stays_silent_while_its_responses_are_too_late_for_a_lease(self, stage: Stage) -> None:
        """Otherwise each response started a look at all groups."""
        stage.answer_beats(200, 2, 3)
        peer = stage.driver.peers[3]
        late = peer.beat + 1
        stage.answer_beats(1_400, 2)
        stage.respond(3, beat=late)
        assert peer.silent
        stage.respond(3, beat=peer.beat)
        assert not peer.silent


def test_the_last_groups_without_a_leader_do_not_wait_for_a_crowd_that_is_gone(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a restart with 10,000 partitions, a few of them waited for up to 11 s."""
    monkeypatch.setattr("raft.elections.MS_PER_ELECTION", 100)
    crowd = [stage.open(number) for number in range(1, 2 * OPEN_ELECTIONS_MAX)]
    last = crowd[-5:]
    for group in crowd[:-5]:
        stage.driver.close_group(group.group_id)
    stage.answer_beats(980, 2, 3)
    assert not any(group.campaigns for group in last), "never before the election timeout"
    stage.answer_beats(1_200, 2, 3)
    assert all(group.campaigns for group in last)


def test_a_flush_gives_a_turn_only_to_the_groups_that_are_in_it(leader: Stage) -> None:
    """Most messages of an election write nothing. Each of them used to cost a second turn."""
    other = leader.open(1)
    leader.settle()
    other.touch()
    leader.propose(b"x")
    leader.driver.context.take_active()
    leader.flush()
    assert list(leader.driver.context.take_active()) == [leader.group.group_id]
