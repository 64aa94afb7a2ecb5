"""ShareAcknowledge (KIP-932, KIP-1222)."""

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench

pytestmark = pytest.mark.area("jobs")

RIGHTS = [({"group_id": "g", "member_id": "m", "share_session_epoch": 1}, [(Operation.READ, Resource.GROUP)])]


def holding(count, **settings):
    bench = Bench(**settings)
    bench.produce(count)
    member = bench.join()
    assert len(member.fetch()) == count
    return bench, member


def test_confirmed_verdicts_survive_a_power_cut():
    bench, member = holding(5)
    assert not member.acknowledge((1, 4, Verdict.ACCEPT, Verdict.RELEASE, Verdict.REJECT, Verdict.GAP))
    bench.restart()
    assert bench.join().fetch() == {0: 1, 2: 2}


def test_only_a_renewed_lock_lasts():
    bench, member = holding(2, broker={"group.share.record.lock.duration.ms": "3000"})
    bench.wait(2000)
    assert not member.fetch((0, 0, Verdict.RENEW), is_renew_ack=True, max_bytes=0, max_records=0, max_wait_ms=0)
    assert bench.join("b").fetch(max_wait_ms=2000) == {1: 2}
    assert member.acknowledge((0, 1, Verdict.ACCEPT)) == ErrorCode.INVALID_RECORD_STATE
    bench.configure({"share.renew.acknowledge.enable": "false"})
    assert member.acknowledge((0, 0, Verdict.RENEW), is_renew_ack=True) == ErrorCode.INVALID_RECORD_STATE
    assert not member.acknowledge((0, 0, Verdict.ACCEPT))


def test_bad_acknowledgements_change_nothing_and_closing_releases_the_rest():
    bench, member = holding(3)
    for acks in ([(1, 0, 1)], [(-1, 0, 1)], [(0, 1, 1), (1, 2, 1)], [(0, 2, 1, 1)], [(0, 0)], [(0, 0, 9)], [(0, 0, Verdict.RENEW)]):
        assert member.acknowledge(*acks) == ErrorCode.INVALID_REQUEST
    assert member.acknowledge((0, 0, 1), (1, 2**63 - 1, 1)) == ErrorCode.INVALID_RECORD_STATE
    assert not member.acknowledge((0, 0, Verdict.ACCEPT), closing=True)
    assert bench.join("b").fetch() == {1: 2, 2: 2}


def test_a_full_disk_uses_up_no_deliveries():
    bench, member = holding(1)
    bench.produce()
    context = bench.process.member.shares.context
    context.node = context.node._replace(journal_full=lambda: True)
    assert member.acknowledge((0, 0, Verdict.ACCEPT)) == ErrorCode.KAFKA_STORAGE_ERROR
    assert not member.fetch()
