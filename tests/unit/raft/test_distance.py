"""A distant peer gets further messages while earlier ones travel. All times are virtual."""

from __future__ import annotations

from collections import deque
from types import SimpleNamespace

import pytest

from raft.api import Lane
from raft.core.message import Message, MessageType
from raft.post import DATA_MESSAGES_IN_FLIGHT, TRAVELLING_BYTES_MAX, TRAVELLING_MAX
from raft.wire import Batch, NodeIdentity, encode_batch
from tests.unit.raft.stage import CLUSTER, GROUP, Stage
from wal.settings import WalSettings

pytestmark = pytest.mark.medium


def leader(round_trip_ms):
    stage = Stage(wal=WalSettings())
    stage.lead()
    stage.driver.peers[2].fastest_ms = round_trip_ms
    stage.advance(1)
    return stage


def write(stage, payload=b"x"):
    stage.propose(payload)
    stage.settle()


def appends(stage):
    return [batch for batch in stage.batches(2) if any(message.entries for _, message in batch.messages)]


def commit_times_ms(round_trip_ms, writes_by_ms):
    """Peer 2 acknowledges each message after the round trip."""
    stage, travelling, written, taken = leader(round_trip_ms), deque(), deque(), []
    for now in range(len(writes_by_ms) + 3 * round_trip_ms):
        while travelling and travelling[0][0] <= now:
            batch = travelling.popleft()[1]
            response = Message(MessageType.APPEND_RESPONSE, 2, 1, stage.core.term, batch.messages[-1][1].entries[-1].index, stage.core.term)
            parts = encode_batch(NodeIdentity(CLUSTER, 2, 1), Batch([(GROUP, response)], batch.beat))
            stage.driver.on_answer(2, Lane.DATA, memoryview(b"".join(parts)))
            stage.settle()
        while len(taken) < len(stage.machine.applied):
            taken.append(now - written.popleft())
        for _ in range(writes_by_ms[now] if now < len(writes_by_ms) else 0):
            write(stage)
            written.append(now)
        travelling += [(now + round_trip_ms, batch) for batch in appends(stage)]
        stage.advance(1)
    assert not written
    return taken


@pytest.mark.parametrize("round_trip_ms", [2, 30])
@pytest.mark.parametrize("writes_by_ms", [[1] * 70, [3] * 40, [5]], ids=["steady", "dense", "one burst"])
def test_a_write_takes_one_round_trip(round_trip_ms, writes_by_ms):
    assert max(commit_times_ms(round_trip_ms, writes_by_ms)) <= round_trip_ms + 1


@pytest.mark.parametrize(("round_trip_ms", "further"), [(0, 0), (1, 0), (30, 29), (500, TRAVELLING_MAX)])
def test_a_peer_that_stores_nothing_gets_a_limited_number_of_messages(round_trip_ms, further):
    stage = leader(round_trip_ms)
    for _ in range(140):
        write(stage)
        stage.advance(1)
    assert len(appends(stage)) == DATA_MESSAGES_IN_FLIGHT + further


def test_large_messages_wait_for_an_acknowledgement():
    stage = leader(30)
    for _ in range(5):
        write(stage, bytes(TRAVELLING_BYTES_MAX + 1))
        stage.advance(1)
    assert len(appends(stage)) == DATA_MESSAGES_IN_FLIGHT


def test_a_large_write_does_not_wait_for_small_ones():
    stage = leader(30)
    for payload in [b"x"] * 10 + [bytes(TRAVELLING_BYTES_MAX + 1)]:
        write(stage, payload)
        stage.advance(1)
    assert len(appends(stage)) == 11


@pytest.mark.parametrize("sign", ["congested", "slack of the peer", "own slack"])
def test_overload_is_no_distance(sign):
    stage = leader(150)
    peer = stage.driver.peers[2]
    peer.congested = sign == "congested"
    peer.slack.ms = 500 * (sign == "slack of the peer")
    stage.driver.context.slack.ms = 500 * (sign == "own slack")
    for _ in range(10):
        write(stage)
        stage.advance(1)
    assert len(appends(stage)) == DATA_MESSAGES_IN_FLIGHT


def test_a_timer_that_fires_early_is_set_again(monkeypatch):
    stage, timers = leader(30), []
    monkeypatch.setattr(stage.driver.post, "clock", SimpleNamespace(now_ms=lambda: 10**9, call_later=lambda _, call: timers.append(call)))
    for _ in range(3):
        write(stage)
    timers.pop()()
    stage.settle()
    assert len(timers) == 1 and len(appends(stage)) == DATA_MESSAGES_IN_FLIGHT
