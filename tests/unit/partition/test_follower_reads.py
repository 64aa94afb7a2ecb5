"""Reads from followers, and the leader's choice of one (KIP-392)."""

import pytest

from chronik._kafka.errors import ErrorCode
from tests.unit.partition.fakes import Replica, batch


@pytest.fixture
def leader():
    leader = Replica()
    leader.lead(term=2)
    for _ in range(3):
        leader.produce(batch(2))
    return leader


@pytest.fixture
def follower(leader):
    """It has the offsets below 6, and knows that those below 4 are committed."""
    follower = Replica()
    follower.depose(2)
    follower.follow(leader.group.log.all)
    follower.commit(3)
    return follower


def read(replica, offset, epoch=2):
    results = []
    replica.partition.read_replica(offset, 1 << 20, epoch, False, True, results.append)
    return results


@pytest.mark.parametrize("memory_from", [1, 99])
def test_a_follower_returns_only_what_it_knows_to_be_committed(leader, follower, memory_from):
    follower.group.log.memory_from = memory_from
    (found,) = read(follower, 0)
    assert (found.high_watermark, b"".join(found.chunks)) == (4, b"".join(leader.read(0).chunks[:2]))
    assert [(one.error, one.size) for one in read(follower, 6)] == [(0, 0)]
    assert follower.read(0).error is ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize(("offset", "epoch", "hears"), [(7, 2, True), (-1, 2, True), (0, 3, True), (0, 2, False)])
def test_in_doubt_a_follower_sends_the_client_back(follower, offset, epoch, hears):
    follower.group.hears_leader = hears
    assert read(follower, offset, epoch)[0].error is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_records_deleted_during_a_read_do_not_reset_the_client(leader, follower):
    follower.group.log.memory_from, follower.group.delayed = 99, []
    results = read(follower, 0)
    leader.partition.advance_log_start(2, lambda *_: None)
    follower.follow(leader.collect())
    follower.commit()
    follower.group.delayed.pop()()
    assert results[0].error is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_the_leader_sends_only_valid_requests_to_a_current_follower(leader):
    leader.group.match |= {2: 0, 3: leader.group.log.last_index}
    redirect = leader.partition.redirect
    assert [redirect(0, 2, {2}), redirect(7, 2, {3}), redirect(0, 1, {3}), leader.group.eager_commit] == [None, None, None, False]
    assert (redirect(6, 2, {2, 3}).preferred_replica, leader.group.eager_commit) == (3, True)
    assert read(leader, 7)[0].error is ErrorCode.OFFSET_OUT_OF_RANGE
    leader.depose(3)
    assert not leader.group.eager_commit
