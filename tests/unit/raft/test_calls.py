"""Calls on the control sessions: node 1 calls its peers, and is called by them."""

from __future__ import annotations

from random import Random

import pytest

from raft.api import Lane
from raft.calls import OPEN_BYTES_MAX, OVERHEAD_BYTES, RESPONSES_MAX, TIMEOUT_MS
from raft.wire import Batch, Call, NodeIdentity, encode_batch
from tests.support.examples import examples
from tests.unit.raft.stage import CLUSTER, TIMING, Stage


@pytest.fixture
def stage():
    stage = Stage()
    stage.network.sent.clear()
    return stage


def message_of(peer, calls):
    batch = Batch()
    batch.calls = list(calls)
    return memoryview(b"".join(encode_batch(NodeIdentity(CLUSTER, peer, 1), batch)))


def call(stage, peer, payload=b"question"):
    """Begin a call, and return the list of its replies; None if it is refused."""
    replies = []
    return replies if stage.driver.calls.maybe_call(peer, "ask", payload, replies.append) else None


def sent(stage, peer):
    """The calls or responses of each message that has some."""
    stage.turn()
    return [batch.calls for batch in stage.batches(peer) if batch.calls]


def respond(stage, peer, number, payload):
    stage.driver.on_answer(peer, Lane.CONTROL, message_of(peer, [Call(number, "", payload)]))
    stage.turn()


def receive(stage, peer, *numbers):
    """Receive calls, and return the functions that respond to them."""
    responders = []
    stage.driver.calls.serve("ask", lambda sender, payload, respond: responders.append(respond))
    stage.driver.on_request(peer, Lane.CONTROL, message_of(peer, [Call(number, "ask", b"") for number in numbers]))
    stage.turn()
    return responders


def reconnect(stage, peer, outgoing, lane=Lane.CONTROL):
    stage.driver.on_session_lost(peer, lane, outgoing, False)
    stage.driver.on_session_open(peer, lane, outgoing, 1)
    stage.turn()


def test_calls_of_one_turn_share_a_message_and_their_responses_may_come_in_any_order(stage):
    first, second = call(stage, 2, b"a"), call(stage, 2, b"b")
    assert sent(stage, 2) == [[Call(1, "ask", b"a"), Call(2, "ask", b"b")]]
    respond(stage, 2, 2, b"B")
    assert (first, second) == ([], [b"B"])
    respond(stage, 2, 1, b"")
    assert (first, second) == ([b""], [b"B"])


def test_responses_of_one_turn_share_a_message_and_wait_for_no_slower_one(stage):
    slow, first, second = receive(stage, 2, 7, 8, 9)
    second(b"9")
    first(b"8")
    assert sent(stage, 2) == [[Call(9, "", b"9"), Call(8, "", b"8")]]
    slow(b"7")
    assert sent(stage, 2) == [[Call(7, "", b"7")]]


def test_a_handler_gets_the_caller_and_an_unknown_method_is_ignored(stage):
    stage.driver.calls.serve("echo", lambda sender, payload, respond: respond(b"%d %s" % (sender, payload)))
    stage.driver.on_request(3, Lane.CONTROL, message_of(3, [Call(1, "unknown", b""), Call(2, "echo", b"hello")]))
    assert sent(stage, 3) == [[Call(2, "", b"3 hello")]]


def test_an_error_of_a_handler_does_not_stop_the_driver(stage):
    stage.driver.calls.serve("ask", lambda sender, payload, respond: {}[payload])
    stage.driver.on_request(2, Lane.CONTROL, message_of(2, [Call(1, "ask", b"")]))
    with pytest.raises(KeyError):
        stage.turn()
    assert not stage.driver.stopped


def test_each_call_to_a_peer_that_hangs_ends_at_its_own_deadline(stage):
    first = call(stage, 2)
    stage.advance(1000)
    second = call(stage, 2)
    stage.advance(TIMEOUT_MS - 1001)
    assert first == []
    stage.advance(1)
    assert (first, second) == ([None], [])
    respond(stage, 2, 1, b"late")
    stage.advance(1000)
    assert (first, second) == ([None], [None])


def test_a_reset_ends_the_calls_of_that_session_and_repeats_none(stage):
    on_its_way, other = call(stage, 2), call(stage, 3)
    assert sent(stage, 2)
    reconnect(stage, 2, outgoing=False)
    reconnect(stage, 2, outgoing=True, lane=Lane.DATA)
    assert on_its_way == []
    waiting = call(stage, 2)
    reconnect(stage, 2, outgoing=True)
    assert (on_its_way, waiting, other) == ([None], [None], [])
    assert sent(stage, 2) == []


def test_a_response_never_reaches_a_later_session_whose_process_uses_the_same_number(stage):
    queued, late = receive(stage, 2, 1, 2)
    queued(b"old")
    reconnect(stage, 2, outgoing=False)
    (new,) = receive(stage, 2, 2)
    late(b"old")
    new(b"new")
    assert sent(stage, 2) == [[Call(2, "", b"new")]]


def test_only_the_called_peer_can_respond(stage):
    replies = call(stage, 2)
    respond(stage, 3, 1, b"wrong")
    assert replies == []


def test_a_call_is_refused_without_a_session_and_without_room(stage):
    assert call(stage, 4) is None
    assert call(stage, 2, bytes(OPEN_BYTES_MAX)) is None
    assert call(stage, 2, bytes(OPEN_BYTES_MAX - OVERHEAD_BYTES)) == []
    assert call(stage, 2, b"") is None
    assert call(stage, 3) == []
    respond(stage, 2, 1, b"")
    assert call(stage, 2) == []
    stage.driver.on_session_lost(2, Lane.CONTROL, True, False)
    assert call(stage, 2) is None


def test_responses_for_a_peer_that_does_not_read_are_limited(stage):
    stage.network.ready = lambda peer, lane, outgoing: False
    for responder in receive(stage, 2, *range(RESPONSES_MAX + 5)):
        responder(b"")
    assert sent(stage, 2) == []
    del stage.network.ready
    stage.driver.on_ready()
    assert [len(responses) for responses in sent(stage, 2)] == [RESPONSES_MAX]


def test_a_backlog_of_data_delays_no_call(stage):
    stage.network.ready = lambda peer, lane, outgoing: lane == Lane.CONTROL
    call(stage, 2)
    assert len(sent(stage, 2)) == 1


def test_a_congested_peer_gets_calls_only_with_heartbeats(stage):
    stage.answer_beats(200, 2, 3)
    stage.answer_beats(2 * TIMING.congested_after, 3)
    assert stage.driver.peers[2].congested
    call(stage, 2)
    assert sent(stage, 2) == []
    stage.answer_beats(TIMING.election_timeout_min, 3)
    assert [bool(batch.beat) for batch in stage.batches(2) if batch.calls] == [True]


@pytest.mark.parametrize("seed", range(examples(30)))
def test_random_steps_give_each_call_one_reply_as_in_a_plain_model(stage, seed):
    random = Random(seed)
    replies, expected, still_open = {}, {}, {}

    def end(numbers, reply):
        for number in list(numbers):
            del still_open[number]
            expected[number] = [reply]

    for _ in range(200):
        peer = random.choice((2, 3))
        of_peer = {number: size for number, (to, size, _) in still_open.items() if to == peer}
        step = random.choice(("call", "call", "call", "respond", "respond", "wait", "reset"))
        if step == "call":
            size = random.choice((OVERHEAD_BYTES, OPEN_BYTES_MAX // 2))
            begun = call(stage, peer, bytes(size - OVERHEAD_BYTES))
            assert (begun is not None) == (sum(of_peer.values()) + size <= OPEN_BYTES_MAX)
            if begun is not None:
                number = len(replies) + 1
                replies[number], expected[number] = begun, []
                still_open[number] = (peer, size, stage.clock.now + TIMEOUT_MS)
        elif step == "respond":
            number = len(replies) - random.randrange(min(len(replies), 4) + 1)
            respond(stage, peer, number, b"%d" % number)
            end(of_peer.keys() & {number}, b"%d" % number)
        elif step == "wait":
            stage.advance(random.randrange(TIMEOUT_MS))
            end([number for number, (_, _, deadline) in still_open.items() if deadline <= stage.clock.now], None)
        else:
            reconnect(stage, peer, outgoing=True)
            end(of_peer, None)
        assert replies == expected
