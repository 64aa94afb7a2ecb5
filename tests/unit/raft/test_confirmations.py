"""A request waits until the leases of its node rest on heartbeats that were sent after it arrived."""

import pytest

from raft.confirmations import GROUPS_PER_STEP, STEP_MS
from raft.core.message import Message, MessageType
from tests.unit.raft.stage import Stage


def agree(stage, peer, group):
    response = Message(MessageType.HEARTBEAT_RESPONSE, peer, 1, group.term)
    stage.respond(peer, response, beat=stage.driver.peers[peer].beat, group=group.group_id)


@pytest.fixture
def stage():
    """A leader whose followers have both responded to their last heartbeats."""
    stage = Stage()
    stage.lead()
    agree(stage, 3, stage.group)
    stage.answer_beats(100, 2, 3)
    stage.network.sent.clear()
    return stage


def read(stage, group=None):
    results = []
    (group or stage.group).read_index(results.append)
    stage.turn()
    return results


def answer(stage, *peers):
    for peer in peers:
        stage.respond(peer, beat=stage.driver.peers[peer].beat)
    stage.turn()


def test_a_valid_lease_is_not_enough(stage):
    results = read(stage)
    assert stage.group.lease_valid() and results == []
    answer(stage, 2, 3)
    assert results == [stage.group.commit_index]


def test_a_heartbeat_from_before_the_request_does_not_count_even_if_the_clock_stands_still(stage):
    first, second = read(stage), read(stage)
    answer(stage, 2, 3)
    assert (len(first), len(second)) == (1, 0)
    answer(stage, 2, 3)
    assert len(second) == 1


def test_many_requests_share_a_round_of_heartbeats(stage):
    results = [read(stage) for _ in range(100)]
    answer(stage, 2, 3)
    answer(stage, 2, 3)
    assert all(results) and len(stage.batches(2)) == 2


def test_a_majority_is_enough_while_a_peer_hangs(stage):
    groups = [stage.open(number) for number in range(1, 2 * GROUPS_PER_STEP)]
    for group in groups:
        stage.lead(group)
        agree(stage, 3, group)
    answer(stage, 2, 3)
    results = read(stage)
    answer(stage, 2)
    stage.advance(2 * STEP_MS)
    assert results == [stage.group.commit_index]


def test_a_group_that_needs_the_late_peer_waits_for_it(stage):
    pair = stage.open(1, voters=(1, 2))
    stage.lead(pair)
    answer(stage, 2, 3)
    results = read(stage, pair)
    stage.answer_beats(200, 3)
    assert results == []
    answer(stage, 2)
    assert results == [pair.commit_index]


def test_a_leader_that_hears_nobody_refuses_when_its_lease_ends(stage):
    results = read(stage)
    stage.clock_until(lambda: bool(results), 2_000)
    assert results == [-1]


def test_a_node_that_leads_nothing_does_not_wait():
    leases = Stage().driver.confirmations
    assert leases.is_confirmed(leases.mark())
