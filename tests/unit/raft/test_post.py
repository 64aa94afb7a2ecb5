"""Outgoing messages: responses that are sent together with appends to the same peer, and notices that must not arrive too late."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from raft.api import Lane
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.core.replica_id import replica_of
from raft.wire import Batch, LeaderNews, NodeIdentity, encode_batch
from tests.unit.raft.stage import CLUSTER, GROUP, Machine, Stage
from wal.entry import Buffer, Entry, EntryKind, group_id

OTHER = group_id(b"o" * 16, 0)
"""A group that node 2 leads and this node follows."""
TERM = 5


@pytest.fixture
def stage() -> Stage:
    stage = Stage()
    log = stage.store.create_group(OTHER, "o", encode(simple((1, 2, 3))))
    stage.driver.open_group(log, Machine(), 1, stage.events)
    stage.lead()
    stage.acknowledge(3)
    receive(stage, [(OTHER, Message(MessageType.HEARTBEAT, 2, 1, TERM))], lane=Lane.CONTROL)
    stage.settle()
    stage.network.sent.clear()
    return stage


def receive(stage: Stage, messages: list, *, number: int = 0, echo: int = 0, incarnation: int = 1, lane: Lane = Lane.DATA) -> None:
    """Receive a message of node 2 on its session."""
    data = b"".join(encode_batch(NodeIdentity(CLUSTER, 2, incarnation), Batch(messages, number, [], echo)))
    stage.driver.on_request(2, lane, memoryview(data))


def append_of_two(stage: Stage, number: int = 1) -> None:
    entry = Entry(TERM, 1, EntryKind.NOOP, (), 0, 0)
    receive(stage, [(OTHER, Message(MessageType.APPEND, 2, 1, TERM, 0, 0, 0, [entry]))], number=number)
    stage.turn()


def kinds(batch: Batch) -> list[MessageType]:
    return [message.type for _, message in batch.messages]


@pytest.mark.parametrize("with_append", [False, True])
def test_holding_back_appends_acknowledges_entries_but_confirms_their_message_later(stage: Stage, with_append: bool) -> None:
    stage.driver.post.hold_back_appends(True)
    append_of_two(stage)
    if with_append:
        stage.propose(b"x")
    stage.flush()
    (batch,) = stage.batches(2)
    assert kinds(batch)[0] == MessageType.APPEND_RESPONSE and not stage.driver.peers[2].data_echoed
    stage.driver.post.hold_back_appends(False)
    stage.settle()
    assert stage.driver.peers[2].data_echoed == 1


def test_a_response_is_sent_together_with_an_append(stage: Stage) -> None:
    append_of_two(stage)
    stage.propose(b"x")  # waits for the running flush
    assert stage.batches(2) == []
    stage.flush()
    (batch,) = stage.batches(2)
    assert kinds(batch) == [MessageType.APPEND_RESPONSE, MessageType.APPEND]
    assert (batch.echo, batch.beat) == (1, stage.driver.peers[2].data_sent)
    assert kinds(*stage.batches(3)) == [MessageType.APPEND]
    stage.settle()
    assert stage.batches(2) == []  # sent only once


def test_a_response_without_an_append_is_sent_on_the_peers_session(stage: Stage) -> None:
    append_of_two(stage)
    stage.settle()
    (batch,) = stage.batches(2)
    assert kinds(batch) == [MessageType.APPEND_RESPONSE] and (batch.beat, batch.echo) == (1, 0)


def test_a_response_does_not_wait_if_appends_to_the_peer_must_wait(stage: Stage) -> None:
    for payload in (b"1", b"2", b"3"):
        stage.propose(payload)
        stage.settle()
    stage.network.sent.clear()
    assert stage.driver.peers[2].requests[Lane.DATA], "the third append waits"
    append_of_two(stage)
    stage.settle()
    (batch,) = stage.batches(2)
    assert kinds(batch) == [MessageType.APPEND_RESPONSE]


def test_a_response_survives_a_failed_append(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    append_of_two(stage)
    stage.propose(b"x")
    taken = stage.network.send_request

    def refuse(peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        return False

    monkeypatch.setattr(stage.network, "send_answer", taken)
    monkeypatch.setattr(stage.network, "send_request", refuse)
    stage.flush()
    assert [kinds(batch) for batch in stage.batches(2)] == [[MessageType.APPEND_RESPONSE]]


def test_responses_received_together_with_appends_count(stage: Stage) -> None:
    stage.propose(b"x")
    stage.settle()
    last, sent = stage.log.last_index, stage.driver.peers[2].data_sent
    receive(stage, [(GROUP, Message(MessageType.APPEND_RESPONSE, 2, 1, stage.core.term, last, stage.core.term))], number=1, echo=sent)
    stage.turn()
    assert stage.core.commit_index == last and stage.machine.applied == [b"x"]
    assert stage.driver.peers[2].data_acked == sent


def test_responses_of_an_earlier_process_of_the_peer_are_ignored(stage: Stage) -> None:
    stage.propose(b"x")
    stage.settle()
    last, sent, acked = stage.log.last_index, stage.driver.peers[2].data_sent, stage.driver.peers[2].data_acked
    stage.driver.peers[2].incarnation = 2
    receive(stage, [(GROUP, Message(MessageType.APPEND_RESPONSE, 2, 1, stage.core.term, last, stage.core.term))], number=1, echo=sent)
    stage.turn()
    assert stage.core.commit_index < last
    assert stage.driver.peers[2].data_acked == acked


def test_the_peers_session_ends_with_ours_if_ours_carried_responses(stage: Stage) -> None:
    append_of_two(stage)
    stage.propose(b"x")
    stage.settle()  # the response is sent with the append, and lost
    stage.driver.on_session_lost(2, Lane.DATA, True, False)
    assert stage.network.ended == [(2, Lane.DATA)], "so that the peer, which got no response to its append, probes again"
    stage.driver.on_session_open(2, Lane.DATA, True, 1)
    stage.driver.on_session_lost(2, Lane.DATA, True, False)
    assert stage.network.ended == [(2, Lane.DATA)], "our session carried no responses"


def test_the_peers_session_stays_when_ours_carried_only_appends(stage: Stage) -> None:
    append_of_two(stage)
    stage.settle()
    stage.propose(b"x")
    stage.settle()
    stage.driver.on_session_lost(2, Lane.DATA, True, False)
    stage.driver.on_session_lost(3, Lane.DATA, True, False)
    assert stage.network.ended == []


def test_a_late_session_of_an_older_process_does_not_invalidate_the_newer_one(stage: Stage) -> None:
    stage.driver.on_session_open(2, Lane.DATA, False, 3)
    stage.driver.on_session_open(2, Lane.CONTROL, True, 2)
    assert stage.driver.peers[2].incarnation == 3


def test_the_slower_follower_causes_no_extra_turn(stage: Stage) -> None:
    stage.propose(b"x")
    stage.settle()
    stage.acknowledge(2)
    last = stage.log.last_index
    assert stage.core.commit_index == last
    stage.advance(200)  # both have the commit index
    data = Message(MessageType.APPEND_RESPONSE, 3, 1, stage.core.term, last, stage.core.term)
    stage.respond(3, data)
    stage.turn()
    stage.respond(3, data)
    assert stage.clock.idle
    stage.advance(40)
    assert 3 in {status.node for status in stage.group.replicas() if status.match_index == last}


def test_a_silent_leader_is_notified_before_the_response_to_its_late_heartbeats(stage: Stage) -> None:
    """Found by the simulator: delayed heartbeats got a response after another leader was elected. The
    deposed leader, whose lease starts at the sending time, then served a read from its old state."""
    stage.advance(1_600)  # no heartbeat of node 2 for longer than the election timeout, but its session is open
    assert_notified_before_the_response_to_a_late_heartbeat(stage)


def test_the_notice_reaches_a_leader_that_our_log_does_not_name_yet(stage: Stage) -> None:
    """A replica on a new disk discards messages for the first disk of its node, and would keep its lease."""
    leader = replica_of(2, 1)
    announcement = Message(MessageType.HEARTBEAT, leader, 1, TERM + 1)
    data = b"".join(encode_batch(NodeIdentity(CLUSTER, 2, 1), Batch([(OTHER, announcement)], 1)))
    stage.driver.on_request(2, Lane.CONTROL, memoryview(data))
    stage.settle()
    stage.network.sent.clear()
    stage.advance(1_600)
    sent = [message for batch in stage.batches(2) for group, message in batch.messages if group == OTHER]
    assert [message.receiver for message in sent if message.type == MessageType.HEARTBEAT_RESPONSE and message.reject] == [leader]


def beat_of(stage: Stage, node: int) -> None:
    data = b"".join(encode_batch(NodeIdentity(CLUSTER, node, 1), Batch([], 1)))
    stage.driver.on_request(node, Lane.CONTROL, memoryview(data))


def test_a_silent_peer_is_reported_before_its_groups_campaign_and_when_it_returns(stage: Stage) -> None:
    beat_of(stage, 2)
    beat_of(stage, 3)
    stage.events.silence.clear()
    for _ in range(10):
        stage.advance(80)
        beat_of(stage, 3)
    assert stage.events.silence == [(2, True)], "reported once, and no other peer"
    assert stage.driver.groups[OTHER].followed is stage.driver.peers[2], "the report alone changes nothing"
    beat_of(stage, 2)
    beat_of(stage, 2)
    assert stage.events.silence == [(2, True), (2, False)]
    stage.driver.on_session_lost(2, Lane.CONTROL, False, False)
    stage.advance(800)
    assert (2, True) not in stage.events.silence[2:], "a lost session is not reported as silence"


def test_a_new_session_clears_the_report_of_a_silent_peer(stage: Stage) -> None:
    stage.advance(800)
    assert (2, True) in stage.events.silence
    stage.events.silence.clear()
    stage.driver.on_session_open(2, Lane.CONTROL, False, 1)
    beat_of(stage, 2)
    assert stage.events.silence == []


def test_an_unsent_notice_is_sent_before_the_response_to_the_next_heartbeat(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as full:
        full.setattr(stage.network, "send_answer", lambda peer, lane, parts: False)
        stage.advance(1_600)
    stage.network.sent.clear()
    assert_notified_before_the_response_to_a_late_heartbeat(stage)


def assert_notified_before_the_response_to_a_late_heartbeat(stage: Stage) -> None:
    late = b"".join(encode_batch(NodeIdentity(CLUSTER, 2, 1), Batch([], 7_777)))
    stage.driver.on_request(2, Lane.CONTROL, memoryview(late))
    stage.settle()
    seen = [(message.type, message.reject) if message else "beat" for batch in stage.batches(2) for message in messages_in(batch)]
    notice = (MessageType.HEARTBEAT_RESPONSE, True)
    assert notice in seen and seen.index(notice) < seen.index("beat")


def messages_in(batch: Batch) -> list[Message | None]:
    """The messages of a batch about OTHER, then None if it confirms the late heartbeat."""
    return [*(message for group, message in batch.messages if group == OTHER), *([None] if batch.beat == 7_777 else [])]


def test_a_follower_of_meta_gets_the_commit_index_with_its_acknowledgement(stage: Stage) -> None:
    stage.group.eager_commit = True
    stage.propose(b"x")
    stage.settle()
    stage.acknowledge(2)
    stage.network.sent.clear()
    stage.acknowledge(3)
    told = [message for batch in stage.batches(3) for _, message in batch.messages]
    assert [(message.type, message.commit) for message in told] == [(MessageType.HEARTBEAT, stage.log.last_index)]


def test_too_many_entries_for_one_message_are_split(stage: Stage) -> None:
    """A follower that was down lacks a thousand small entries in each of many groups."""
    entries = [Entry(TERM, index, EntryKind.NOOP, (), 0, 0) for index in range(1, 1001)]
    for _ in range(70):
        stage.driver.post.route(stage.group, Message(MessageType.APPEND, 1, 2, TERM, 0, 0, 0, entries))
    stage.driver.schedule_turn()
    stage.turn()
    sent = [len(message.entries) for batch in stage.batches(2) for _, message in batch.messages]
    assert sent == [1000] * 70


@pytest.mark.parametrize("lane", Lane)
def test_leaderships_are_announced_again_to_a_peer_that_reconnects(stage: Stage, lane: Lane) -> None:
    """One refused connection makes it forget them, although our own session may have stayed open."""
    news = LeaderNews(GROUP, 1, 1, (1, 2))
    stage.driver.post.publish(news)
    stage.answer_beats(200, 2)
    stage.network.sent.clear()
    stage.driver.on_session_open(2, lane, False, 1)
    stage.advance(200)
    assert [one for batch in stage.batches(2) for one in batch.news] == [news]
