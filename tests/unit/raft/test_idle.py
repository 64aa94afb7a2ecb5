"""An idle driver sleeps between its heartbeats."""

from __future__ import annotations

from itertools import pairwise

import pytest

from raft.api import Lane
from raft.core.message import MessageType
from raft.driver import DriverSettings
from tests.unit.raft.stage import TIMING, Stage, follow


def test_it_wakes_up_only_to_send_heartbeats(stage: Stage) -> None:
    follow(stage, 1_000)
    timers = stage.clock.timers_set
    stage.network.sent.clear()
    follow(stage, 20 * TIMING.beat_interval)
    assert stage.clock.timers_set - timers == len(stage.batches(3)) == 10


@pytest.mark.parametrize("idle_ms", range(1_000, 1_160, 23))
def test_an_election_does_not_wait_for_the_end_of_the_sleep(stage: Stage, idle_ms: int) -> None:
    start_ms = stage.clock.now
    follow(stage, idle_ms)
    stage.network.sent.clear()
    lost_ms = stage.clock.now
    for outgoing in (False, True):
        stage.driver.on_session_lost(2, Lane.CONTROL, outgoing, outgoing)
    timers = stage.clock.timers_set
    stage.turn()
    assert stage.clock.timers_set == timers + 1
    while not any(message.type == MessageType.PRE_VOTE for batch in stage.batches(3) for _, message in batch.messages):
        stage.advance(1)
        assert stage.clock.now - lost_ms <= TIMING.refused_timeout_max + TIMING.tick_interval
    assert (stage.clock.now - start_ms) % TIMING.tick_interval == 0, "the ticks must not begin with an event that all followers see"
    stage.advance(200)
    assert stage.clock.pending_timers == 1


def test_in_a_larger_cluster_only_followers_get_every_heartbeat(leader: Stage) -> None:
    driver = leader.driver
    driver.set_peers({1, 2, 3, 4})
    for outgoing in (True, False):
        driver.on_session_open(4, Lane.CONTROL, outgoing, 1)
    driver.peers[2].agreed[leader.group.group_id] = leader.group.term
    sent: dict[int, set[int]] = {2: set(), 4: set()}
    for step in range(300):
        leader.advance(10)
        if step % 60 == 0:
            leader.beat(4, 1 + step)
        for node, times in sent.items():
            leader.respond(node, beat=driver.peers[node].beat)
            times.add(driver.peers[node].beat_ms)
        assert not driver.peers[4].suspected
    gaps = {node: {later - earlier for earlier, later in pairwise(sorted(times)[-6:])} for node, times in sent.items()}
    assert max(gaps[2]) <= 160 and gaps[4] == {320}


def write(leader: Stage, milliseconds: int) -> None:
    """Commit an entry every 20 ms."""
    for node in (2, 3):
        leader.driver.peers[node].agreed[leader.group.group_id] = leader.group.term
    for _ in range(milliseconds // 20):
        leader.propose(b"a")
        leader.settle()
        leader.acknowledge(2)
        leader.acknowledge(3)
        leader.answer_beats(20, 2, 3)


@pytest.mark.parametrize("written_ms", range(3_000, 3_080, 20))
def test_records_behind_a_slow_flush_do_not_wait_for_the_heartbeat(leader: Stage, written_ms: int) -> None:
    write(leader, written_ms)
    for payload in (b"flushing", b"waiting"):
        leader.propose(payload)
        leader.turn()
    assert leader.machine.waiting == [b"waiting"]
    leader.advance(DriverSettings().gather_ms + TIMING.tick_interval)
    assert not leader.machine.waiting


def test_the_last_acknowledgement_is_reported_without_a_tick(leader: Stage) -> None:
    """Responses wait for it if min.insync.replicas is above the majority."""
    write(leader, 100)
    leader.propose(b"a")
    leader.settle()
    leader.acknowledge(2)
    leader.settle()
    stored = []
    leader.machine.on_progress = lambda: stored.append(leader.core.progress[3].match_index)
    leader.acknowledge(3)
    leader.turn()
    assert stored == [leader.log.last_index]
