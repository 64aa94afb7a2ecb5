"""Open letters on their leader, the copies of resent ones, and the status of a group that needs somebody."""

import pytest

from broker.coordinator.groups.lag import LagStatus
from broker.node.health.share_metrics import waiting_metrics
from broker.partition.shares import HISTORY_MAX, Change, LetterEvent, LetterEventKind, Progress, ShareCommand, ShareLog, Totals
from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.delivery.counts import JobCounts
from broker.shares.delivery.table import RUN_BYTES, SWEEP_MS
from broker.shares.reports.position import Position
from broker.shares.reports.trend import FAILING_MS, OLD_POINTS, RECENT_POINTS, Trend
from broker.shares.state.letter_history import LetterHistory
from chronik._jobs.dead_letters import LETTER_HOLD, MESSAGE_HEADER, resent, with_deduplication_id
from chronik._jobs.queries import LetterAction, LetterState
from chronik._jobs.settings import PAUSED_TOPICS
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from tests.simulation.jobs.wire import jobs_answer, jobs_request, touch_request
from tests.unit.shares.bench import Bench
from wal.logs.store import WalStore


def with_letters(count, topic=None, broker=None):
    bench = Bench({"errors.deadletterqueue.topic.name": "dlq.g"}, broker=broker)
    bench.create("dlq.g", {TAKES_LETTERS: "true", **(topic or {})})
    bench.produce(count)
    member = bench.join()
    member.fetch()
    assert not member.acknowledge((0, count - 1, Verdict.REJECT))
    bench.until(lambda: bench.partition("dlq.g").high_watermark == count)
    return bench


def close(bench, action, offsets, group="g"):
    return bench.ask_coordinator(touch_request(action, "dlq.g", bench.partition("dlq.g").topic_id, 0, [offsets], group)).changed_jobs


def state(bench, offset):
    return jobs_answer(bench.ask_coordinator(jobs_request("dlq.g", 0, first=offset, stop=offset + 1, letters=True))).letter_state


def copy(bench, letter, group="g", topic="jobs"):
    return with_deduplication_id(resent(Record(0, bench.wall_ms - 9, b"%d" % letter, b"v"), group), topic, Record(letter, 0, None, None), (b"id", 0))


def append(bench, *records, codec=0):
    assert not bench.result(lambda done: bench.partition().append(memoryview(build_batch(records, codec)), -1, done)).error


def test_a_group_is_failing_until_its_letters_are_closed():
    bench = with_letters(3)
    lag = bench.watched()
    assert (lag.status, lag.open_letters, lag.lag, [one.topic for one in lag.partitions]) == ("failing", 3, 0, ["jobs"])
    assert [one.samples[0].value for one in waiting_metrics([lag]) if one.name == "chronik_share_open_letters"] == [3]
    assert close(bench, LetterAction.DISCARD, range(3), "another") == 0
    assert [close(bench, LetterAction.RESEND, range(1)), close(bench, LetterAction.DISCARD, range(2))] == [1, 1]
    bench.restart()
    assert [state(bench, offset) for offset in range(3)] == [LetterState.RESENT, LetterState.DISCARDED, LetterState.OPEN]
    close(bench, LetterAction.DISCARD, range(3))
    assert (bench.watched().status, bench.watched().open_letters) == ("ok", 0)


@pytest.mark.interpreted("replaces a method of the store")
def test_with_a_full_journal_letters_can_be_discarded_but_not_resent(monkeypatch):
    full = []
    monkeypatch.setattr(WalStore, "is_journal_full", lambda _: bool(full))
    bench = with_letters(2)
    full.append(True)
    assert [close(bench, LetterAction.RESEND, range(2)), close(bench, LetterAction.DISCARD, range(2))] == [-1, 2]


def test_letters_that_cannot_be_counted_are_not_ok(monkeypatch):
    bench = with_letters(1)
    monkeypatch.setattr(bench.partition("dlq.g")._appender, "leading", False)
    lag = bench.watched()
    assert (lag.status, [one.code for one in lag.problems]) == ("failing", ["letters_unknown"])


@pytest.mark.parametrize(
    ("settings", "is_kept"),
    [({}, True), ({"retention.ms": "100"}, False), ({"retention.ms": "100", LETTER_HOLD: "true"}, True), ({LETTER_HOLD: "false"}, False)],
)
def test_only_closed_letters_expire(settings, is_kept):
    bench = with_letters(2, settings, {"log.retention.ms": "1000", "log.retention.check.interval.ms": "200"})
    bench.wait(20_000)
    assert (bench.partition("dlq.g").log_start_offset, bench.watched().open_letters) == ((0, 2) if is_kept else (2, 0))
    close(bench, LetterAction.DISCARD, range(2))
    bench.until(lambda: bench.partition("dlq.g").log_start_offset == 2)
    assert not bench.process.node.base.troubles.counts().get("queue_records_lost")


@pytest.mark.parametrize("keeps_order", ["true", "false"])
@pytest.mark.parametrize(
    "topic", [{}, {"message.timestamp.type": "LogAppendTime"}, {"message.timestamp.type": "LogAppendTime", "compression.type": "gzip"}]
)
def test_a_group_gets_the_first_copy_of_its_own_letters(topic, keeps_order):
    bench = Bench({"share.key.order.enable": keeps_order}, topic)
    append(bench, copy(bench, 1), copy(bench, 2, "another"), copy(bench, 1), copy(bench, 3))
    member = bench.join()
    assert list(member.fetch()) == [0, 3]
    assert not member.acknowledge((0, 0, Verdict.ACCEPT), (3, 3, Verdict.ACCEPT))
    bench.restart()
    append(bench, copy(bench, 3), codec=4)
    assert not bench.join().fetch() and bench.positions() == [(5, 0)]


def test_a_record_that_inherits_the_headers_of_a_copy_is_a_job():
    bench = Bench()
    first = copy(bench, 1)
    append(bench, first, copy(bench, 2, "another", "elsewhere"))
    append(bench, first._replace(timestamp=bench.wall_ms))
    assert list(bench.join().fetch()) == [0, 1, 2]


def test_leader_and_replicas_keep_the_same_last_memos():
    history, log, restored = LetterHistory([]), ShareLog(), ShareLog()
    for number in range(1, 12):
        for ticket in range(1000 * number, 1000 * number + 1000):
            history.add(LetterEvent(LetterEventKind.COPY_SEEN, ticket))
        log.apply(ShareCommand(number, False, [], {"g": Change(0, [], history=history.take(whole=False))}))
    restored.restore(log.capture())
    assert restored.groups["g"].history == history.take(whole=True) and len(log.groups["g"].history) == HISTORY_MAX


def test_a_paused_group_without_members_is_not_stopped():
    bench = Bench({PAUSED_TOPICS: "*"}, {"share.group.id": "g"})
    bench.produce()
    lag = bench.watched()
    assert (lag.status, lag.paused_topics, [one.reason for one in lag.waiting]) == ("paused", ("jobs",), ["paused"])
    bench.configure({PAUSED_TOPICS: ""})
    assert bench.watched().status == "stopped"


def test_a_group_whose_jobs_only_retry_is_failing():
    bench = Bench({"share.redelivery.backoff.ms": 600_000})
    bench.produce()
    member = bench.join()
    member.fetch()
    bench.watched()
    member.acknowledge((0, 0, Verdict.RELEASE))
    assert bench.watched().status == "ok"
    bench.wait(FAILING_MS)
    assert (bench.watched().status, bench.watched().failing_topics) == ("failing", ("jobs",))
    bench.produce()
    member.fetch()
    member.acknowledge((1, 1, Verdict.ACCEPT))
    lag = bench.watched()
    assert (lag.status, lag.history[-1][1:]) == ("ok", (1, 1, 0))


def test_a_restored_position_draws_no_work():
    bench = Bench()
    bench.produce()
    member = bench.join()
    member.fetch()
    member.acknowledge((0, 0, Verdict.ACCEPT))
    before = bench.watched().history[-1]
    queues = bench.process.member.shares.table.led(bench.partition())
    restored = Progress(1, totals=Totals(done=3_000, failed=40))
    assert not bench.result(lambda done: queues.store("g", restored, done))
    assert bench.watched().history[-1][1:3] == (before.done, 0)
    bench.produce()
    member.fetch()
    member.acknowledge((1, 1, Verdict.ACCEPT))
    assert bench.watched().history[-1][1:3] == (before.done + 1, 0)


def test_retries_of_celery_are_no_successes_and_the_history_is_bounded():
    trend = Trend()
    for step in range(5000):
        trend.observe({("jobs", 0): Position(lag=1, jobs=JobCounts(retrying=1, done=step), repeated=step)}, 5000 * step, 5000 * step)
    points = trend.points()
    assert trend.is_failing("jobs", 5000 * 5000) and points[-1][1:] == (0, 4999, 0)
    assert len(points) == OLD_POINTS + RECENT_POINTS and points[-1].wall_ms - points[0].wall_ms > 3 * 3_600_000


def test_the_status_metric_keeps_its_numbers():
    numbers = {"OK": 0, "WARNING": 1, "REWOUND": 2, "STALLED": 3, "STOPPED": 4, "FAILING": -1, "PAUSED": -2}
    assert {status.name: status.metric for status in LagStatus} == numbers


@pytest.mark.parametrize("runs_max", [1_000, 500])
def test_too_many_letters_leave_room_for_jobs_and_are_closed_from_the_oldest_on(runs_max):
    """With the lower limit, the first letters fill the whole node before it notices them."""

    def write_letters():
        headers = dict(first.headers)
        records = [first._replace(headers=[*(headers | {MESSAGE_HEADER: b"E%d" % (number % 2)}).items()]) for number in range(300)]
        for _ in range(2):
            assert not bench.result(lambda done: bench.partition("dlq.g").append(memoryview(build_batch(records)), -1, done)).error
        bench.watched()
        bench.wait(2 * SWEEP_MS)

    bench = with_letters(1)
    (first,) = bench.records("dlq.g")
    table = bench.process.member.shares.table
    table.stored_bytes_max = RUN_BYTES * runs_max
    write_letters()
    write_letters()
    assert table.stored_bytes < RUN_BYTES * 700
    assert [one.code for one in bench.watched().problems] == ["letters_unknown"]
    assert state(bench, 1200) == LetterState.OPEN
    assert close(bench, LetterAction.DISCARD, range(601)) == 601
    bench.wait(2 * SWEEP_MS)
    assert (bench.watched().open_letters, bench.watched().problems) == (600, ())
