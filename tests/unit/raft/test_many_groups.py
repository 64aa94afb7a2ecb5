"""A driver with many groups: work in steps after the loss of a peer, and less work while a peer is congested."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raft.api import Lane
from raft.core.core import Role
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.driver import FIRST_COMMITS_WHILE_BUSY, GROUPS_PER_TURN, PRODUCING_BYTES, DriverSettings
from raft.elections import CONGESTED_ELECTIONS_MAX, OPEN_ELECTIONS_MAX, STILL_BUSY_MS
from raft.group import RaftGroup
from raft.timers import TimerKind
from raft.wire import Batch, NodeIdentity, encode_batch
from tests.unit.raft.stage import CLUSTER, Machine, Stage
from tests.unit.wal.helpers import SMALL
from wal.entry import META_GROUP
from wal.logs.store import WalStore

pytestmark = pytest.mark.medium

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

    def test_a_peer_stays_silent_while_its_responses_are_later_than_the_extended_timeout(self, stage: Stage) -> None:
        """Otherwise each response started a look at all groups."""
        stage.answer_beats(200, 2, 3)
        peer = stage.driver.peers[3]
        late = peer.beat + 1
        stage.answer_beats(2_400, 2)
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


def test_the_flushes_of_many_elections_do_not_count_as_writing() -> None:
    stage = Stage()
    stage.lead()
    assert stage.driver.is_writing()
    for number in range(1, 2 * OPEN_ELECTIONS_MAX):
        stage.open(number)
    stage.settle()
    assert not stage.driver.is_writing()


@pytest.mark.parametrize(("waiting", "told"), [(0, 2 * FIRST_COMMITS_WHILE_BUSY), (2 * OPEN_ELECTIONS_MAX, FIRST_COMMITS_WHILE_BUSY)])
def test_followers_get_fewer_commit_indexes_while_many_groups_wait_for_elections(waiting: int, told: int) -> None:
    stage = Stage()
    for number in range(1, 1 + 2 * FIRST_COMMITS_WHILE_BUSY):
        stage.lead(stage.open(number))
    for number in range(waiting):
        stage.open(1000 + number)
    stage.clock_until(lambda: 2 in stage.network.sent, 1000)
    assert sum(message.commit > 0 for batch in stage.batches(2) for _, message in batch.messages) == told
    stage.answer_beats(200, 2, 3)
    later = {group for batch in stage.batches(2) for group, message in batch.messages if message.commit > 0}
    assert len(later) == 2 * FIRST_COMMITS_WHILE_BUSY - told


def test_a_split_vote_is_repeated_soon_but_only_once() -> None:
    """After a restart with 10,000 partitions, all three replicas of a few groups campaigned together. These were the last by a second."""
    stage = Stage()
    stage.answer_beats(100, 2, 3)
    stage.core.campaign()
    for term, repeated in ((1, True), (2, False)):
        stage.respond(2, Message(MessageType.PRE_VOTE_RESPONSE, 2, 1, term))
        stage.settle()
        for peer in (2, 3):
            stage.respond(peer, Message(MessageType.VOTE_RESPONSE, peer, 1, term, reject=True))
        stage.settle()
        stage.answer_beats(180, 2, 3)
        assert stage.core.role == Role.FOLLOWER
        stage.answer_beats(300, 2, 3)
        assert (stage.core.role == Role.PRE_CANDIDATE) == repeated


def test_a_node_stays_busy_for_a_moment_after_many_elections() -> None:
    stage = Stage()
    crowd = [stage.open(number) for number in range(1, 2 * OPEN_ELECTIONS_MAX)]
    stage.advance(100)
    for group in crowd:
        stage.driver.close_group(group.group_id)
    stage.advance(STILL_BUSY_MS - 200)
    assert stage.driver.elections.busy
    stage.advance(400)
    assert not stage.driver.elections.busy


@pytest.mark.parametrize(("waited_ms", "first_ms"), [(0, 1_000), (400, 600), (60_000, 250)])
def test_the_time_of_recovery_counts_for_the_first_election_timeout(waited_ms: int, first_ms: int) -> None:
    stage = Stage(DriverSettings(waited_ms=waited_ms))
    assert stage.group.campaign_from_ms == stage.clock.now + first_ms
    assert stage.open(1).campaign_from_ms == stage.clock.now + 1_000, "only for the groups that were recovered"


@pytest.mark.parametrize("kind", [MessageType.PRE_VOTE, MessageType.VOTE])
def test_a_restarted_node_does_not_vote_while_a_lease_may_count_on_it(kind: MessageType) -> None:
    stage = Stage(DriverSettings(waited_ms=400))

    def is_granted(group: RaftGroup) -> bool:
        request = Batch([(group.group_id, Message(kind, 3, 1, 2, 5, 1))])
        stage.driver.on_request(3, Lane.CONTROL, memoryview(b"".join(encode_batch(NodeIdentity(CLUSTER, 3, 1), request))))
        stage.settle()
        return any(group_id == group.group_id and not message.reject for batch in stage.batches(3) for group_id, message in batch.messages)

    stage.core.save_hard_state(1, 2)
    stage.settle()
    stage.driver.close_group(stage.group.group_id)
    recovered = stage.driver.open_group(stage.log, Machine(), 1, stage.owner)
    assert is_granted(stage.open(1)), "a new group has had no leader"
    stage.advance(480)
    assert not is_granted(recovered)
    stage.advance(20)
    assert is_granted(recovered)


def test_former_leaders_campaign_first_when_the_other_nodes_start_later() -> None:
    stage = Stage()
    crowd = [stage.open(number) for number in range(1, 4 * OPEN_ELECTIONS_MAX)]
    led = crowd[-20:]
    for group in led:
        group.core.save_hard_state(1, group.core.replica)
    stage.advance(10_000)
    before = {group: group.campaigns for group in crowd}
    assert sum(before.values()) <= 2 * OPEN_ELECTIONS_MAX, "hopeless campaigns are not sent"
    stage.answer_beats(900, 2, 3)
    again = [group for group in crowd if group.campaigns > before[group]]
    assert set(led) <= set(again) and len(again) <= len(led) + OPEN_ELECTIONS_MAX + 1


def test_commit_indexes_of_records_do_not_wait_for_elections() -> None:
    """Followers keep entries in memory until they know that they are committed, and a node can be busy for long."""
    stage = Stage(wal=replace(SMALL, journal_file_bytes=8 << 20))
    for number in range(1, 2 * GROUPS_PER_TURN):
        stage.lead(stage.open(number))
    stage.lead()
    for number in range(2 * OPEN_ELECTIONS_MAX):
        stage.open(1000 + number)
    stage.answer_beats(160, 2, 3)
    for index in (2, 3):
        stage.propose(b"x")
        stage.settle()
        stage.acknowledge(2)
        stage.network.sent.clear()
        stage.answer_beats(80, 2, 3)
        assert any(message.commit == index for batch in stage.batches(2) for _, message in batch.messages)


@pytest.mark.interpreted("replaces a method of WalStore")
def test_background_work_learns_that_the_node_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    stage, asked = Stage(), set()
    for number in range(1, 2 * OPEN_ELECTIONS_MAX):
        stage.open(number)
    monkeypatch.setattr(WalStore, "next_background", lambda _store, busy: asked.add(busy))
    stage.settle()
    stage.advance(100)
    assert asked == {True}
    asked.clear()
    stage.driver.context.uncommitted_bytes = PRODUCING_BYTES  # producers would otherwise wait for room in the journal
    stage.advance(100)
    assert asked == {False} and stage.driver.elections.busy


def test_meta_does_not_wait_behind_the_other_groups_of_a_restarted_node() -> None:
    stage = Stage()
    meta = stage.driver.open_group(stage.store.create_group(META_GROUP, "__meta", encode(simple((1, 2, 3)))), Machine(), 1, stage.owner)
    stage.advance(10_000)
    before = meta.campaigns
    for number in range(1, 4 * OPEN_ELECTIONS_MAX):
        stage.open(number)
    stage.answer_beats(400, 2, 3)
    assert meta.campaigns > before


def test_many_groups_forget_a_lost_leader_and_campaign_as_soon_as_they_can_win() -> None:
    stage = Stage()
    crowd = [stage.open(number) for number in range(1, 4 * OPEN_ELECTIONS_MAX)]
    heartbeats = [(group.group_id, Message(MessageType.HEARTBEAT, 2, 1, 1)) for group in crowd]
    stage.driver.on_request(2, Lane.CONTROL, memoryview(b"".join(encode_batch(NodeIdentity(CLUSTER, 2, 1), Batch(heartbeats, 1, [])))))
    stage.settle()
    stage.advance(20_000)
    assert {group.leader for group in crowd} == {-1}
    stage.answer_beats(200, 3)
    assert max(group.campaign_from_ms for group in crowd if group.campaigns == 1) < stage.clock.now
