"""No job is skipped, repeated or pushed out for the sake of others, and a queue that stands still says so."""

from random import Random

import pytest

from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import EXPIRED
from broker.shares.delivery.counts import JobCounts
from broker.shares.reading.open_batch import OpenBatch
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from chronik._kafka.protocol._generated.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from chronik._kafka.records.batch import HEADER_BYTES
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench

OFTEN = {"log.retention.check.interval.ms": "500"}


async def cut_off(_):
    raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)


@pytest.mark.parametrize(("reset", "offsets"), [("latest", [1]), ("earliest", [0, 1])])
def test_a_late_start_has_current_settings_and_skips_nothing_since_the_first_fetch(reset, offsets, monkeypatch):
    bench = Bench({"share.auto.offset.reset": "latest"})
    bench.produce()
    member = bench.join()
    monkeypatch.setattr(Cluster, "sync_metadata", cut_off)
    assert not member.fetch()
    bench.produce()
    bench.configure({"share.auto.offset.reset": reset})
    monkeypatch.undo()
    assert list(member.fetch(max_wait_ms=2000)) == offsets


def test_nothing_is_dropped_while_the_settings_may_be_stale(monkeypatch):
    bench = Bench(topic={"retention.ms": "3000"}, broker=OFTEN)
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    bench.produce(2)
    member = bench.join()
    member.fetch()
    monkeypatch.setattr(Cluster, "sync_metadata", cut_off)
    member.acknowledge((0, 1, Verdict.REJECT, Verdict.RELEASE))
    bench.wait(8000)
    bench.configure({"errors.deadletterqueue.topic.name": "dlq.g", "share.retention.hold.enable": "true"})
    monkeypatch.undo()
    bench.wait(3000)
    assert len(bench.records("dlq.g")) == 1 and bench.jobs() == JobCounts(due=1, dead=1, retrying=1, failed=2)
    bench.configure({"share.retention.hold.enable": "false"})
    bench.wait(5000)
    assert bench.process.node.base.troubles.counts()["queue_records_lost"] == 1 and bench.jobs() == JobCounts(dead=1, lost=1, failed=2)


def test_deleting_the_records_of_a_group_that_holds_retention_is_no_problem_in_health():
    bench = Bench({"share.retention.hold.enable": "true"})
    bench.produce(3)
    bench.join().fetch(max_records=1)
    partition = DeleteRecordsPartition(partition_index=0, offset=3)
    bench.call(DeleteRecordsRequest(topics=[DeleteRecordsTopic(name="jobs", partitions=[partition])], timeout_ms=5000))
    assert bench.jobs() == JobCounts(locked=1, lost=2)
    assert not bench.process.node.base.troubles.counts().get("queue_records_lost")


def test_a_poison_job_repeats_few_others():
    bench = Bench()
    bench.produce(5000)
    member, runs = bench.join(), 0
    while offsets := list(member.fetch()):
        runs += len(offsets)
        assert not member.acknowledge((offsets[0], offsets[-1], Verdict.RELEASE if 2222 in offsets else Verdict.ACCEPT))
    assert runs <= 5001 + 500 + 125 + 31 + 7 and bench.jobs() == JobCounts(dead=1, done=4999, failed=664)


def test_acknowledgements_do_not_count_towards_retention_bytes():
    bench = Bench(topic={"retention.bytes": "20000", "segment.ms": "3000"}, broker=OFTEN)
    bench.produce(401)
    member = bench.join()
    member.fetch()
    bench.until(lambda: len(bench.partition().segments()) > 1)
    bench.produce()
    for offset in range(400):
        assert not member.acknowledge((offset, offset, Verdict.ACCEPT))
    bench.wait(2000)
    bench.restart()
    bench.wait(2000)
    assert sum(one.size_bytes for one in bench.partition().segments()) > 40_000 and bench.jobs() == JobCounts(due=2, done=400)
    bench.produce(value=bytes(30_000))
    bench.until(lambda: bench.jobs().lost)


def test_status_and_age_leave_out_delayed_jobs():
    bench = Bench(broker={"group.share.record.lock.duration.ms": "2000"})
    bench.produce(2, {0: [(DELIVER_AT, b"%d" % (bench.wall_ms + 15_000))], 1: [(DELIVER_AT, b"soon")]})
    member = bench.join()
    member.fetch()
    member.acknowledge((1, 1, Verdict.ACCEPT))
    bench.wait(12_000)
    (report,) = bench.watched().partitions
    assert (report.status, report.lag_ms, report.jobs) == ("ok", 0, JobCounts(delayed=1, unreadable_times=1, done=1))
    assert (bench.watched().status, [one.code for one in bench.watched().problems]) == ("failing", ["queue_time_unreadable"])
    bench.wait(4000)
    assert bench.watched().partitions[0].status == "ok"
    bench.wait(11_000)
    assert bench.watched().status == "stalled" and 12_000 <= bench.watched().lag_ms < 13_000
    member.fetch()
    bench.produce()
    member.acknowledge((0, 0, Verdict.ACCEPT))
    bench.wait(1000)
    assert bench.watched().partitions[0].status == "ok" and 1000 <= bench.watched().lag_ms < 2000


def test_any_batch_is_divided_whole_or_refused():
    random = Random(1)
    for _ in range(500):
        batch = build_batch([Record(0, 0, None, bytes(random.choice((0, 70, 9000)))) for _ in range(4)])
        batch[random.choice((26, *range(HEADER_BYTES, HEADER_BYTES + 20)))] = random.randrange(256)
        try:
            opened = OpenBatch.of(batch, bytes(batch[HEADER_BYTES:]))
        except IndexError, ValueError:
            continue
        assert b"".join(opened.take(offset, 1, 0)[0] for offset in opened.offsets) == batch[HEADER_BYTES:]


def test_jobs_that_outlast_their_locks_show_in_health():
    bench = Bench({"share.record.lock.duration.ms": "15000"})
    member = bench.join()
    member.fetch()
    bench.produce(1)
    shown = []
    for _ in range(2):
        assert member.fetch()
        bench.wait(16_000)
        assert member.acknowledge((0, 0, Verdict.ACCEPT)) == ErrorCode.INVALID_RECORD_STATE
        base = bench.process.node.base
        base.troubles.tick(base.clock.now_ms())
        assert EXPIRED not in base.troubles.shown()
        shown.append(EXPIRED.code in [one.code for one in bench.watched().problems])
    assert shown == [False, True]


def grown_without_members(**settings):
    """The group has read partition 0 and left. Partition 1 is new, and has three jobs."""
    bench = Bench(**settings)
    bench.join().fetch()
    bench.beat("a", -1)
    grown = CreatePartitionsTopic(name="jobs", count=2, assignments=None)
    assert not bench.call(CreatePartitionsRequest(topics=[grown], timeout_ms=5000)).results[0].error_code
    bench.wait(500)
    assert bench.watched().status == "ok"
    bench.produce(3, index=1)
    return bench


def test_jobs_in_an_added_partition_are_due_before_it_is_read():
    bench = grown_without_members()
    bench.wait(1000)
    found = bench.watched()
    assert (found.status, found.lag) == ("stopped", 3) and found.partitions[1].jobs == JobCounts(due=3) and found.lag_ms >= 1000


def test_jobs_that_expire_in_an_added_partition_are_counted_as_lost():
    bench = grown_without_members(topic={"retention.ms": "2000"}, broker=OFTEN)
    bench.until(lambda: bench.partition(index=1).log_start_offset == 3)
    before = [one.jobs for one in bench.watched().partitions]
    assert not bench.join("b").fetch(partitions=(1,))
    assert [one.jobs for one in bench.watched().partitions] == before == [JobCounts(), JobCounts(lost=3)]
    assert bench.process.member.shares.context.counts["lost"] == 3
