"""Past its retention, a topic keeps only the batches that a holding group has not finished, and says for whom."""

from dataclasses import replace

import pytest

from broker.shares.base.cluster import Cluster
from broker.shares.retention import surplus
from chronik._jobs.queries import LetterAction
from chronik._jobs.settings import UNREAD_MS
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.sharing import Verdict
from tests.simulation.jobs.wire import group_settings
from tests.simulation.workload import decode_values
from tests.support.restored import payloads_of
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_delays import until
from tests.unit.shares.test_letters import close, with_letters
from tests.unit.shares.test_touching import counted, listed

pytestmark = pytest.mark.area("backup")

HOLD = {"share.retention.hold.enable": "true"}
BY_TIME = {"retention.ms": "3000"}
OFTEN = {"log.retention.check.interval.ms": "1000"}
YEAR_MS = 365 * 86_400_000


def work(bench, jobs=9, delay_ms=YEAR_MS):
    """Send a delayed job, and finish `jobs` after it."""
    member = bench.join()
    bench.produce(headers={0: until(bench.wall_ms + delay_ms)})
    for _ in range(jobs):
        bench.produce(value=bytes(5_000))
        (offset,) = member.fetch()
        assert not member.acknowledge((offset, offset, Verdict.ACCEPT))
    return member


def stored(bench, topic="jobs"):
    return [offset for payload in payloads_of(bench.partition(topic).group.log) for offset, _ in decode_values([payload])]


def reset(bench, group):
    assert not bench.result(lambda done: bench.partition().shares.writer.reset(group, 0, done))


def held(bench):
    return bench.process.node.health.held().get("jobs")


def test_a_delayed_job_holds_its_own_batch_and_comes_at_its_time():
    bench = Bench(HOLD, BY_TIME, OFTEN)
    work(bench, delay_ms=30_000)
    work(bench)
    bench.wait(12_000)
    assert stored(bench) == [0, 10]
    assert held(bench).holders == ["unfinished jobs of group 'g'"]
    assert held(bench).size_bytes == bench.partition().segments()[0].size_bytes < 20_000
    bench.restart()
    member = bench.join()
    assert member.fetch(max_wait_ms=25_000) == {0: 1}
    member.acknowledge((0, 0, Verdict.ACCEPT))
    bench.wait(5_000)
    assert stored(bench) == [10]
    assert bench.jobs().lost == 0


def test_retention_by_size_keeps_its_bytes_and_few_files_and_then_rests():
    bench = Bench(HOLD, {"retention.bytes": "100000"}, OFTEN)
    for _ in range(20):
        work(bench)
        bench.wait(1_000)
    bench.wait(5_000)
    found = stored(bench)
    assert {*range(0, 200, 10), *range(180, 200)} <= set(found)
    assert len(found) < 55
    assert len(bench.partition().segments()) < 7
    before = bench.process.member.cleaning.passes, bench.partition().group.log.last_index
    bench.wait(20_000)
    assert (bench.process.member.cleaning.passes, bench.partition().group.log.last_index) == before


def test_a_group_without_a_hold_counts_its_losses_but_not_those_before_it_began():
    bench = Bench(HOLD, BY_TIME, OFTEN)
    work(bench)
    bench.wait(8_000)
    reset(bench, "slow")
    bench.wait(8_000)
    assert bench.partition().shares.groups["slow"].totals.lost == 0
    work(bench)
    bench.wait(8_000)
    assert stored(bench) == [0, 10]
    assert bench.partition().shares.groups["slow"].totals.lost == 11


def test_a_group_that_is_reset_gets_no_deleted_record_that_is_still_on_the_disk():
    bench = Bench(HOLD, BY_TIME, OFTEN | {"log.cleaner.enable": "false"})
    work(bench, delay_ms=15_000)
    bench.wait(16_000)
    reset(bench, "g")
    assert len(stored(bench)) == 10
    assert bench.jobs().due == 1
    assert (counted(bench).total(), list(listed(bench))) == (1, [0])
    assert bench.join().fetch() == {0: 1}


@pytest.mark.parametrize("obstacle", ["not finalized", "no leader of the metadata", "a reset meanwhile", "a second holder", "a holder to come"])
def test_nothing_is_deleted(obstacle, monkeypatch):
    async def wait(_):
        if obstacle == "no leader of the metadata":
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        if obstacle == "a reset meanwhile":
            bench.partition().shares.writer.reset("g", 0, lambda _: None)

    bench = Bench(HOLD, BY_TIME | ({"share.group.id": "other"} if obstacle == "a holder to come" else {}), OFTEN)
    bench.call(group_settings("other", HOLD))
    work(bench)
    monkeypatch.setattr(Cluster, "sync_metadata", wait)
    monkeypatch.setattr("broker.shares.retention.holds.is_finalized", lambda *_: obstacle != "not finalized")
    if obstacle == "a second holder":
        reset(bench, "other")
    bench.wait(12_000)
    assert stored(bench) == list(range(10))
    assert held(bench).size_bytes > 45_000


@pytest.mark.parametrize(
    ("settings", "holder"), [({}, "group 'g', whose handler has never run"), ({"errors.deadletterqueue.group.enable": "true"}, "open letters")]
)
def test_health_names_the_holder_in_a_notice_until_the_hold_ends(settings, holder, monkeypatch):
    monkeypatch.setattr("broker.node.health.held.NOTICED_BYTES_MIN", 1)
    bench = Bench(HOLD, BY_TIME | settings, OFTEN)
    for group in ("a", "z"):
        bench.call(group_settings(group, HOLD))
    bench.beat("a")
    bench.produce()
    health = bench.process.node.health
    problems = health.problems()
    bench.until(health.notices)
    assert health.notices()[0].reason.endswith(f"B beyond its retention, for {holder}")
    assert health.problems() == problems
    bench.configure({"share.retention.hold.enable": "false"})
    bench.until(lambda: not health.notices())


def test_a_closed_letter_expires_behind_an_open_one():
    bench = with_letters(1, broker=OFTEN | {"log.retention.ms": "3000"})
    bench.produce()
    member = bench.join()
    member.fetch()
    member.acknowledge((1, 1, Verdict.REJECT))
    bench.wait(10_000)
    assert stored(bench, "dlq.g") == [0, 1]
    close(bench, LetterAction.DISCARD, range(1, 2))
    bench.wait(10_000)
    assert (stored(bench, "dlq.g"), bench.watched().open_letters) == ([0], 1)
    assert bench.process.node.health.held()["dlq.g"].holders == ["open letters"]


def test_a_topic_that_waits_for_its_first_handler_counts_whole():
    bench = Bench(HOLD, {"retention.ms": str(UNREAD_MS)})
    bench.produce(value=bytes(5_000))
    bench.until(lambda: held(bench))
    assert held(bench).holders == ["a handler that has never run"]
    assert held(bench).size_bytes > 5_000
    bench.join().fetch()
    bench.until(lambda: not held(bench))


def fill_disk(bench):
    store = bench.process.node.base.store
    bench.process.files.faults.free_bytes = store.settings.reserve_bytes - 1
    store.note_no_space(0)
    return store


def with_large_segments(topic):
    bench = Bench(HOLD, topic, OFTEN)
    configure = bench.process.configure
    bench.process.configure = lambda config: replace(configure(config), storage=replace(config.storage, segment_size_bytes=4 << 20))
    bench.restart()
    return bench


def test_finished_jobs_leave_the_active_segment_of_a_full_disk():
    bench = with_large_segments({"retention.ms": "20000"})
    work(bench, jobs=120)
    store = fill_disk(bench)
    assert not bench.partition().group.log.sealed.segments()
    bench.until(lambda: not store.disk_full and stored(bench) == [0])
    bench.restart()
    assert stored(bench) == [0]


@pytest.mark.parametrize("delay_ms", [YEAR_MS, 0])
def test_retention_bytes_acts_inside_the_segment_of_a_full_disk(monkeypatch, delay_ms):
    monkeypatch.setattr(surplus, "READ_BYTES", 1)
    bench = with_large_segments({"retention.bytes": "48000"})
    member = bench.join()
    bench.produce(headers={0: until(bench.wall_ms + delay_ms)})
    for _ in range(120):
        bench.produce(value=bytes(5_000))
        assert not member.acknowledge(*((offset, offset, Verdict.ACCEPT) for offset in member.fetch()))
    bench.wait(3_000)
    assert len(stored(bench)) == 121
    store = fill_disk(bench)
    bench.until(lambda: not store.disk_full)
    assert stored(bench) == [0] * bool(delay_ms) + list(range(111, 121))


def test_finished_jobs_leave_a_full_disk():
    bench = Bench(HOLD, {"retention.ms": "20000", "segment.ms": "500"}, OFTEN)
    work(bench, jobs=40)
    bench.wait(2_000)
    store = fill_disk(bench)
    bench.wait(10_000)
    assert store.disk_full and len(stored(bench)) == 41
    bench.until(lambda: not store.disk_full and stored(bench) == [0])
    bench.produce()
