"""A share group changes to `read_committed` while it knows records of a transaction."""

import pytest

from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench

COMMITTED = {"share.isolation.level": "read_committed"}
PRODUCER = 7


def with_a_delivered_transaction(group=None):
    """Offset 0 is in an open transaction, and the member has locked it."""
    bench = Bench(group, broker={"transaction.partition.verification.enable": "false"})
    batch = build_batch([Record(0, bench.wall_ms, b"k", b"v")], producer=(PRODUCER, 0, 0), attributes=TRANSACTIONAL_BIT)
    assert not bench.result(lambda done: bench.partition().append_transactional(memoryview(batch), -1, "t", False, done)).error
    member = bench.join()
    assert member.fetch() == {0: 1}
    return bench, member


def end(bench, commits):
    assert not bench.result(lambda done: bench.partition().append_marker(Marker(PRODUCER, 0, 0, commits), done)).error


@pytest.mark.parametrize("group", [{}, {"share.key.order.enable": "true"}])
@pytest.mark.parametrize(("commits", "again"), [(True, {0: 2}), (False, {})])
def test_a_released_record_comes_again_only_if_it_is_committed(group, commits, again):
    bench, member = with_a_delivered_transaction(group)
    end(bench, commits)
    bench.configure(COMMITTED)
    assert member.fetch() == {}
    assert member.fetch((0, 0, Verdict.RELEASE)) == again
    bench.produce(key=b"k" if not commits else b"other")
    assert member.fetch() == {2: 1}


def test_a_released_record_of_an_open_transaction_blocks_nothing():
    bench, member = with_a_delivered_transaction()
    bench.configure(COMMITTED)
    assert member.fetch() == {}
    assert member.fetch((0, 0, Verdict.RELEASE)) == {0: 2}


def test_an_aborted_record_that_was_released_before_the_change_is_skipped():
    bench, member = with_a_delivered_transaction()
    end(bench, commits=False)
    assert not member.acknowledge((0, 0, Verdict.RELEASE))
    bench.configure(COMMITTED)
    assert member.fetch() == {}
