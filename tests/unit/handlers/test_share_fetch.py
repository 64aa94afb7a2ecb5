"""ShareFetch (KIP-932)."""

from random import Random

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.alter_client_quotas import AlterClientQuotasRequest, AlterClientQuotasRequestEntryData, EntityData, OpData
from chronik._kafka.protocol._generated.create_acls import AclCreation, CreateAclsRequest
from chronik._kafka.protocol._generated.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from chronik._kafka.security.acls import Operation, Pattern, Permission, Resource
from chronik._kafka.sharing import Verdict
from tests.unit.handlers.group_world import EVENTS_ID
from tests.unit.shares.bench import Bench, Member

pytestmark = pytest.mark.area("jobs")

_BODY = {"group_id": "g", "member_id": "m", "max_records": 1, "topics": [{"topic_id": EVENTS_ID, "partitions": [{"partition_index": 0}]}]}
RIGHTS = [(_BODY, [(Operation.READ, Resource.GROUP), (Operation.READ, Resource.TOPIC)])]


def test_members_get_different_records_within_their_limits():
    bench = Bench()
    for _ in range(4):
        bench.produce(3)
    assert list(bench.join("a").fetch(max_records=4)) == [0, 1, 2]
    assert list(bench.join("b").fetch(max_records=2, share_acquire_mode=1)) == [3, 4]
    assert list(bench.join("c").fetch(max_bytes=1)) == [5]


def test_an_acknowledgement_wakes_a_fetch_at_the_limit_of_locks():
    bench = Bench({"share.partition.max.record.locks": 100})
    bench.produce(150)
    first, second, answers = bench.join("a"), bench.join("b"), []
    assert len(first.fetch(share_acquire_mode=1)) == 100
    second.wire.send(second.request(max_wait_ms=9000, share_acquire_mode=1), answers.append)
    bench.wait(500)
    assert not answers
    first.acknowledge((50, 59, Verdict.ACCEPT))
    bench.wait(10)
    (got,) = answers[0].responses[0].partitions[0].acquired_records
    assert (got.first_offset, got.last_offset) == (100, 109)


@pytest.mark.parametrize("has_locked_job", [False, True])
@pytest.mark.parametrize(("resource", "name"), [(Resource.GROUP, "g"), (Resource.TOPIC, "jobs")])
def test_a_withdrawn_right_ends_a_waiting_fetch_without_records(resource, name, has_locked_job):
    bench = Bench(broker={"authorizer.class.name": "StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"})
    member = bench.join()
    if has_locked_job:
        bench.produce()
    assert bool(member.fetch()) == has_locked_job
    answers = []
    member.wire.send(member.request(max_wait_ms=9000), answers.append)
    bench.wait(500)
    assert not answers
    for_another_user = AclCreation(
        resource_type=resource,
        resource_name=name,
        resource_pattern_type=Pattern.LITERAL,
        principal="User:ann",
        host="*",
        operation=Operation.READ,
        permission_type=Permission.ALLOW,
    )
    assert not bench.call(CreateAclsRequest(creations=[for_another_user])).results[0].error_code
    bench.wait(10)
    (answer,) = answers
    assert not any(part.acquired_records for topic in answer.responses for part in topic.partitions)


def test_min_bytes_waits():
    bench = Bench()
    bench.produce()
    member, start_ms = bench.join(), bench.wall_ms
    assert member.fetch(min_bytes=1000, max_wait_ms=2000) == {0: 1} and bench.wall_ms >= start_ms + 2000
    bench.produce(200)
    assert member.fetch(min_bytes=1000, max_wait_ms=2000) and bench.wall_ms < start_ms + 4000


def test_partitions_take_turns():
    bench = Bench(partitions=2)
    member, order = bench.join(), []
    member.fetch(partitions=(0, 1))
    for index in (0, 0, 1, 1):
        bench.produce(index=index)
    while member.fetch(partitions=(), max_records=1):
        order += [part.partition_index for part in member.parts]
    assert order == [0, 1, 0, 1]


@pytest.mark.parametrize(("reset", "offsets"), [("latest", [2]), ("earliest", [0, 1, 2]), ("by_duration:PT2S", [1, 2])])
def test_the_first_offset_is_chosen_once(reset, offsets):
    bench = Bench({"share.auto.offset.reset": reset})
    bench.produce()
    bench.wait(3000)
    bench.produce()
    bench.join().fetch()
    bench.produce()
    bench.restart()
    assert list(bench.join().fetch()) == offsets


def test_a_record_that_crashes_members_takes_no_other_along():
    bench = Bench()
    bench.produce(20)
    member, done, crashes = bench.join(), [], 0
    while offsets := list(member.fetch(max_wait_ms=1000)):
        if 7 in offsets:
            member.wire.close()
            crashes += 1
            member = bench.join(f"m{crashes}")
        else:
            assert not member.acknowledge((offsets[0], offsets[-1], Verdict.ACCEPT))
            done += offsets
    assert crashes == 5 and sorted(done) == [offset for offset in range(20) if offset != 7]


def test_nothing_is_stored_for_a_group_that_does_not_exist():
    bench = Bench()
    bench.produce()
    assert not Member(bench, "a").fetch() and bench.partition().shares.capture() == b""


def test_errors_of_sessions_and_partitions():
    bench = Bench(broker={"group.share.max.share.sessions": "1"})
    member, other = bench.join("a"), bench.join("b")
    parts = bench.call(member.request(partitions=(-1, 1))).responses[0].partitions
    assert [(one.partition_index, one.error_code, one.current_leader.leader_id) for one in parts] == [(-1, 3, -1), (1, 3, -1)]
    assert bench.call(other.request()).error_code == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert bench.call(other.request()).error_code == ErrorCode.SHARE_SESSION_NOT_FOUND
    assert bench.call(member.request(is_renew_ack=True)).error_code == ErrorCode.INVALID_REQUEST
    assert bench.call(member.request(group_id=None)).error_code == ErrorCode.INVALID_REQUEST
    assert bench.call(member.request()).error_code == ErrorCode.INVALID_SHARE_SESSION_EPOCH


def test_an_idle_queue_keeps_no_records_in_memory():
    bench = Bench()
    bench.produce()
    bench.join().fetch()
    windows = bench.process.member.shares.context.windows
    assert windows.used_bytes
    bench.wait(3000)
    assert not windows.used_bytes


def test_an_added_partition_is_read_from_its_beginning():
    bench = Bench({"share.auto.offset.reset": "latest"})
    bench.produce()
    bench.join()
    grown = CreatePartitionsTopic(name="jobs", count=2, assignments=None)
    assert not bench.call(CreatePartitionsRequest(topics=[grown], timeout_ms=5000)).results[0].error_code
    bench.wait(500)
    bench.produce(2, index=1)
    bench.join("b")
    bench.restart()
    member = bench.join()
    assert not member.fetch() and member.fetch(partitions=(1,)) == {0: 1, 1: 1}


@pytest.mark.slow
def test_large_batches_of_many_partitions_are_not_all_in_memory(monkeypatch):
    monkeypatch.setattr("broker.shares.reading.loader.WINDOWS_BYTES", 50_000)
    bench = Bench(partitions=40)
    member, windows = bench.join(), bench.process.member.shares.context.windows
    member.fetch(partitions=range(40))
    for index in range(40):
        bench.produce(value=Random(index).randbytes(50_000), index=index, codec=4)
    served = []
    while member.fetch(partitions=(), max_bytes=60_000):
        served += [part.partition_index for part in member.parts]
        assert windows.used_bytes < 20 * 50_000
    assert sorted(served) == list(range(40))


def test_the_quota_of_consumers_applies():
    bench = Bench()
    entry = AlterClientQuotasRequestEntryData(
        entity=[EntityData(entity_type="user", entity_name=None)], ops=[OpData(key="consumer_byte_rate", value=1000.0)]
    )
    assert not bench.call(AlterClientQuotasRequest(entries=[entry])).entries[0].error_code
    for _ in range(2):
        bench.produce(value=bytes(20_000))
    member = bench.join()
    assert member.fetch() == {0: 1}
    response = bench.call(member.request((0, 0, Verdict.ACCEPT)), member.wire)
    assert response.throttle_time_ms > 5000 and not response.responses[0].partitions[0].acquired_records
    assert bench.positions() == [(1, 1)] and member.fetch() == {1: 1}


def test_a_full_journal_confirms_and_delivers_nothing(monkeypatch):
    bench = Bench()
    bench.produce(2)
    member, context = bench.join(), bench.process.member.shares.context
    member.fetch(max_records=1, share_acquire_mode=1)
    with monkeypatch.context() as patch:
        patch.setattr(context, "node", context.node._replace(journal_full=lambda: True))
        assert member.acknowledge((0, 0, Verdict.ACCEPT)) == ErrorCode.KAFKA_STORAGE_ERROR and not member.fetch()
    assert member.fetch((0, 0, Verdict.ACCEPT)) == {1: 1}


def test_batches_that_fill_the_memory_budget_are_delivered():
    bench = Bench(broker={"queued.max.request.bytes": str(512 << 10)}, partitions=8)
    for index in range(8):
        bench.produce(value=bytes(90_000), index=index)
    bench.restart()  # so that all are read from the disk at once
    member, served = bench.join(), []
    for _ in range(20):
        member.fetch(partitions=range(8))
        served += [part.partition_index for part in member.parts if part.acquired_records]
    assert sorted(served) == list(range(8))


def test_nothing_is_delivered_while_others_use_the_memory_up():
    bench = Bench()
    bench.produce()
    member, budget = bench.join(), bench.process.node.base.memory
    budget.account("others").set(budget.limit_bytes - budget.limit_bytes // 10)
    assert member.fetch() == {}
    budget.account("others").set(0)
    assert member.fetch() == {0: 1}
