"""Schedules on a real cluster, with workers in the test's process."""

import asyncio
import logging
import runpy
import threading
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest
from confluent_kafka import Producer
from msgspec.structs import replace

import chronik
from chronik._jobs.client.listing import JobListing
from chronik._jobs.client.unfinished import Selection
from chronik._jobs.schedules import State
from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.sharing import Verdict
from chronik._topics.schedules import ticker
from chronik._topics.schedules.operating import run_now
from chronik._topics.schedules.rules import rule_of
from chronik._topics.schedules.schedule import Schedule
from chronik._topics.schedules.states import with_manual_run, with_tick
from chronik._topics.schedules.store import Store, create_topic, survey
from chronik.testing import Cluster
from tests.integration.jobs.topics.support import client_of, reasons, settings
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S

SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)
YEARLY = "0 0 29 2 *"
QUEUE = "schedule.report"
MONTH_S = 30 * 86_400


@pytest.fixture(autouse=True)
def _frequent_looks(monkeypatch):
    monkeypatch.setattr(ticker, "LOOK_S", 0.5)


@pytest.fixture
def store(kafka):
    with client_of(kafka) as client:
        yield Store(client, QUEUE)


def declared(when, dues, **options):
    def report(due):
        dues.append(due)

    return chronik.every(when, name="report", **options)(report)


def listed_as(kafka, status):
    """Return the output of `chronik schedules` if it has this status."""
    text = ctl(kafka, "schedules")
    return text if f" {status} " in text else None


async def has_rule(kafka, store, text):
    await kafka.async_wait_for(lambda: kafka.records(QUEUE) and store.look().state.rule == text, WAIT_S)


def test_a_test_moves_from_tick_to_tick(kafka):
    dues = []
    report = declared("0 3 * * *", dues, zone="Europe/Berlin")
    assert kafka.run() == [] and dues == []
    first = kafka.tick(report)
    with pytest.raises(AssertionError, match=r"call kafka\.run after each tick"):
        kafka.tick(report, timeout=0.1)
    kafka.run(report)
    second = kafka.tick(report)
    kafka.run()
    assert dues == [first, second] and second == first + timedelta(days=1)
    assert (dues[0].hour, dues[0].tzinfo) == (3, ZoneInfo("Europe/Berlin"))
    with pytest.raises(chronik.TopicError, match="has 0 schedules"):
        kafka.tick(print)


def test_a_run_has_a_timeout_attempts_and_a_dead_letter(kafka):
    calls = []

    @chronik.every(HOUR, name="report", attempts=2, timeout=0.1)
    async def report(due, record):
        calls.append((due, record.attempt))
        if len(calls) <= 2:
            await asyncio.Event().wait()

    first = kafka.tick(report)
    with pytest.raises(TimeoutError):
        kafka.run(report)
    assert "timeout of 0.1 s" in reasons(kafka, QUEUE, 1)[0]
    second = kafka.tick(report)
    kafka.run(report)
    with client_of(kafka) as client:
        JobListing(client, QUEUE, Selection()).plan("resend").apply(client)
    kafka.run(report)
    assert calls == [(first, 1), (first, 2), (second, 1), (first, 1)]
    assert kafka.tick(report) == second + HOUR


def test_a_copy_of_a_tick_that_arrives_after_its_run_does_nothing(kafka, store):
    dues = []
    report = declared(HOUR, dues)
    kafka.tick(report)
    kafka.run(report)
    slow = store.look()
    due = kafka.tick(report)
    kafka.run(report)
    for _ in range(20):
        assert not store.maybe_change(slow, with_tick(slow.state, slow.end, rule_of(HOUR, None), slow.state.next_s))
    kafka.produce(QUEUE, '"2027-01-01T00:00:00Z"')
    (error,) = kafka.run(report, check=False)
    assert dues == [due - HOUR, due] and "no schedule has written this record" in str(error)
    assert kafka.tick(report) == due + HOUR


async def test_an_outage_of_a_year_leaves_one_run_of_the_newest_tick(kafka, store):
    dues = []
    rule = rule_of(timedelta(days=1), None)
    with client_of(kafka) as client:
        create_topic(client, QUEUE)
    look = await kafka.async_wait_for(lambda: kafka.records(QUEUE) == [] and store.look(), WAIT_S)
    assert store.maybe_change(look, State(0, rule.text, rule.after(look.now_s - 365 * 86_400)))
    async with chronik.running(declared(timedelta(days=1), dues)):
        await kafka.async_wait_for(lambda: dues and kafka.lag(QUEUE) == 0, WAIT_S)
    assert dues[0].timestamp() > look.now_s - 86_400
    assert all(due.timestamp() > look.now_s for due in dues[1:])  # midnight can come meanwhile
    assert settings(kafka, "topic", QUEUE)["retention.ms"] == "-1"


async def test_a_run_that_hangs_is_reported_and_holds_back_all_others(kafka):
    dues = []
    release = threading.Event()

    @chronik.every(SECOND, name="report", timeout=0.1)
    def report(due):
        dues.append(due)
        release.wait(WAIT_S)

    async with chronik.running() as first, chronik.running() as second:
        try:
            assert "cannot be stopped" in await kafka.async_wait_for(lambda: first.problem or second.problem, WAIT_S)
            await kafka.async_wait_for(lambda: datetime.now(UTC) > dues[0] + 3 * SECOND, WAIT_S)
            assert len(dues) == 1
        finally:
            release.set()
        await kafka.async_wait_for(lambda: len(dues) >= 3, WAIT_S)
    assert dues[1] >= dues[0] + 3 * SECOND
    assert all(earlier < later for earlier, later in pairwise(dues))


async def test_the_last_start_sets_the_rule_and_no_tick_of_another_is_left(kafka, store, caplog):
    dues = []
    old = declared(SECOND, dues)
    new = declared(YEARLY, dues)
    async with chronik.running(old):
        await kafka.async_wait_for(lambda: dues, WAIT_S)
        async with chronik.running(new):
            await kafka.async_wait_for(lambda: "follows a process that has started later" in caplog.text, WAIT_S)
            await kafka.async_wait_for(lambda: kafka.lag(QUEUE) == 0, WAIT_S)
            state = store.look().state
            count = len(dues)
            await asyncio.sleep(2)
            assert (store.look().state, len(dues), state.rule) == (state, count, f"{YEARLY} in UTC")
        await kafka.async_wait_for(lambda: len(dues) > count, WAIT_S)
    assert dues[count].timestamp() > state.ticked_s + 2


async def test_a_removed_schedule_leaves_no_job(kafka, store):
    async with chronik.running(declared(YEARLY, [])):
        await has_rule(kafka, store, f"{YEARLY} in UTC")
        await kafka.async_wait_for(lambda: kafka.lag(QUEUE) == 0, WAIT_S)
    with client_of(kafka) as client:
        assert JobListing(client, QUEUE, Selection()).page(10).rows == []


async def test_a_deleted_group_repeats_no_run_and_a_deleted_topic_comes_back(kafka, store):
    dues = []
    report = declared(YEARLY, dues)
    for _ in range(3):
        kafka.tick(report)
        await kafka.async_run(report)
    with client_of(kafka) as client:
        groups.delete(client, QUEUE)
        async with chronik.running(report):
            await kafka.async_wait_for(lambda: share_groups.has_jobs(client, QUEUE) and kafka.lag(QUEUE) == 0, WAIT_S)
            following = await asyncio.to_thread(kafka.tick, report)
            await kafka.async_wait_for(lambda: following in dues, WAIT_S)
            assert dues[3:] == [following]
            dues.clear()
            topics.delete(client, [QUEUE])
            await has_rule(kafka, store, f"{YEARLY} in UTC")
            await asyncio.to_thread(run_now, client, "report")
            await kafka.async_wait_for(lambda: dues, WAIT_S)
    (due,) = dues
    run = store.look().state.run
    assert (run.due_s, run.is_manual) == (int(due.timestamp()), True)
    assert settings(kafka, "topic", QUEUE)["retention.ms"] == "-1"


@pytest.fixture
def turns(monkeypatch):
    """Has the schedules that have had a turn, with the number of their turns."""
    counts = Counter()

    def take_turn(schedule, client, real=Schedule.take_turn):
        counts[schedule] += 1
        return real(schedule, client)

    monkeypatch.setattr(Schedule, "take_turn", take_turn)
    return counts


async def test_waiting_schedules_share_one_ticker_and_take_no_turns(kafka, monkeypatch, turns):
    surveys = []
    monkeypatch.setattr(ticker, "survey", lambda client, names, leader: surveys.append((len(names), turns.total())) or survey(client, names, leader))
    before = set(threading.enumerate())
    async with chronik.running(*(chronik.every(YEARLY, name=f"idle-{number}")(lambda due: None) for number in range(6))):
        await kafka.async_wait_for(lambda: surveys.count((6, turns.total())) >= 4, WAIT_S)
        (thread,) = [one for one in set(threading.enumerate()) - before if one.name == "chronik-ticker"]
    await kafka.async_wait_for(lambda: not thread.is_alive(), WAIT_S)


async def test_schedules_whose_requests_hang_hold_up_no_other(kafka, monkeypatch):
    dues = []
    hanging = set()
    release = threading.Event()

    def look(store, real=Store.look):
        if store._topic != QUEUE:
            hanging.add(store._topic)
            release.wait()
        return real(store)

    monkeypatch.setattr(Store, "look", look)
    count = ticker.TURNS_AT_ONCE + 1
    others = [chronik.every(YEARLY, name=f"other-{number}")(lambda due: None) for number in range(count)]
    async with chronik.running(*others, declared(SECOND, dues)):
        try:
            await kafka.async_wait_for(lambda: len(dues) >= 2 and len(hanging) == count, WAIT_S)
        finally:
            release.set()


async def test_a_waiting_schedule_follows_jumps_of_the_leaders_clock(kafka, monkeypatch, turns, caplog):
    dues = []
    ahead_ms = 0

    def shifted(real):
        return lambda *arguments, **named: (found := real(*arguments, **named))._replace(now_ms=found.now_ms + ahead_ms)

    monkeypatch.setattr(Store, "look", shifted(Store.look))
    monkeypatch.setattr(ticker, "survey", shifted(survey))
    monkeypatch.setattr(
        Store, "maybe_change", lambda store, look, state, real=Store.maybe_change: real(store, look._replace(now_ms=look.now_ms - ahead_ms), state)
    )
    async with chronik.running(declared(timedelta(days=10_000), dues)):
        await kafka.async_wait_for(lambda: any(one.is_waiting for one in list(turns)), WAIT_S)
        (schedule,) = turns
        first_s = schedule.look.state.next_s
        ahead_ms = 20_000 * 86_400_000
        await kafka.async_wait_for(lambda: dues and schedule.is_waiting, WAIT_S)
        ahead_ms = 0
        await kafka.async_wait_for(lambda: schedule.look.state.next_s == first_s, WAIT_S)
    assert len(dues) == 1 and "because a clock was wrong" in caplog.text


async def test_another_service_with_the_same_schedule_is_reported_but_no_other_version(kafka, tmp_path, turns, caplog):
    def deployed(project, version):
        folder = tmp_path / f"{project}-{version}"
        folder.mkdir()
        (folder / "pyproject.toml").write_text(f'[project]\nname = "{project}"\nversion = "{version}"')
        (folder / "tasks.py").write_text(f"def cleanup(due):\n    print('{version}')")
        return chronik.every(YEARLY)(runpy.run_path(str(folder / "tasks.py"), run_name="tasks")["cleanup"])

    async with chronik.running(deployed("billing", 1)), chronik.running(deployed("billing", 2)):
        await kafka.async_wait_for(lambda: sum(one.is_waiting for one in list(turns)) == 2, WAIT_S)
        assert "another service" not in caplog.text
        async with chronik.running(deployed("shop", 1)):
            await kafka.async_wait_for(lambda: "Schedule tasks.cleanup also belongs to another service" in caplog.text, WAIT_S)
            assert "tasks.cleanup: two services have this schedule" in await kafka.async_wait_for(lambda: listed_as(kafka, "failing"), WAIT_S)
        assert "two services" not in await kafka.async_wait_for(lambda: listed_as(kafka, "ok"), WAIT_S)


async def test_a_leaders_clock_that_is_behind_is_shown_until_it_is_corrected(kafka, monkeypatch, store):
    behind_ms = 0

    def shifted(real):
        return lambda *arguments, **named: (found := real(*arguments, **named))._replace(now_ms=found.now_ms - behind_ms)

    monkeypatch.setattr(Store, "look", shifted(Store.look))
    monkeypatch.setattr(ticker, "survey", shifted(survey))
    monkeypatch.setattr("chronik._topics.schedules.schedule.LATER_S", 0.2)
    async with chronik.running(declared(HOUR, [])):
        await has_rule(kafka, store, "every 1 h")
        behind_ms = 86_400_000
        assert "report: its next tick is out of reach" in await kafka.async_wait_for(lambda: listed_as(kafka, "failing"), WAIT_S)
        behind_ms = 0
        assert "out of reach" not in await kafka.async_wait_for(lambda: listed_as(kafka, "ok"), WAIT_S)


def postpone_run(kafka, store, due_in_s, **verdict):
    """Add a run, and let it wait for a month, as a leader does whose clock is ahead by so much."""
    report = declared(YEARLY, [])
    kafka.tick(report)
    kafka.run(report)
    look = store.look()
    assert store.maybe_change(look, replace(with_manual_run(look.state, look.end, look.now_s + due_in_s), is_ahead=False))
    with client_of(kafka) as client, closing(ShareConsumer(client, QUEUE, lambda *_: None, lambda: None, logging.getLogger("test"))) as consumer:
        consumer.count_calls(10, 0)
        consumer.limit(1)
        consumer.subscribe([QUEUE])
        consumer.settle(kafka.wait_for(consumer.take, WAIT_S), Verdict.RELEASE, delay_ms=1000 * MONTH_S, **verdict)
        kafka.wait_for(lambda: store.look().due_ms, WAIT_S)


@pytest.mark.parametrize(("due_in_s", "verdict"), [(0, {"reason": "ValueError"}), (MONTH_S - 600, {"counts": False})], ids=["failed", "postponed"])
async def test_a_run_whose_retry_a_wrong_clock_has_put_out_of_reach_is_repeated(kafka, store, caplog, due_in_s, verdict):
    dues = []
    await asyncio.to_thread(postpone_run, kafka, store, due_in_s, **verdict)
    async with chronik.running(declared(YEARLY, dues)):
        await kafka.async_wait_for(lambda: dues and not store.look().is_busy, WAIT_S)
    assert len(dues) == 1 and "would repeat its run only at" in caplog.text


async def test_a_run_may_ask_for_any_wait_after_a_failure(kafka, store):
    calls = []

    @chronik.every(YEARLY, name="report", backoff=0.01)
    def report(due):
        calls.append(due)
        raise ValueError if len(calls) == 1 else chronik.Retry(after=MONTH_S)

    kafka.tick(report)
    async with chronik.running(report):
        await kafka.async_wait_for(lambda: (look := store.look()).due_ms > look.now_ms + 86_400_000, WAIT_S)
    with client_of(kafka) as client:
        Schedule(QUEUE, rule_of(YEARLY, None), "host:1:report:random").take_turn(client)
    look = store.look()
    assert look.due_ms > look.now_ms + 86_400_000 and len(calls) == 2


async def test_the_last_success_is_stored_also_during_a_stop_and_outlives_failures_and_older_processes(kafka, store):
    steps = asyncio.Queue()
    begun = asyncio.Event()

    @chronik.every(YEARLY, name="report", attempts=1, timeout=7200)
    async def report(due):
        begun.set()
        if await steps.get() == "fail":
            raise ValueError("no data")

    first = kafka.tick(report)
    began_s = store.look().now_s
    async with chronik.running(report):
        await begun.wait()
        assert (store.look().state.succeeded_s, store.look().state.expected_s) == (0, first.timestamp())
        asyncio.get_running_loop().call_later(0.2, steps.put_nowait, "return")
    state = store.look().state
    assert state.succeeded_s >= began_s and (state.owed_s, state.deadline_s) == (0, state.next_s + 7200)

    async with chronik.running(report):
        steps.put_nowait("fail")
        second = await asyncio.to_thread(kafka.tick, report)
        await kafka.async_wait_for(lambda: not store.look().is_busy, WAIT_S)
        look = store.look()
        assert (look.state.succeeded_s, look.state.expected_s) == (state.succeeded_s, second.timestamp())
        assert store.maybe_change(look, State(look.end, state.rule, look.state.next_s, is_ahead=True))  # as 0.6.0 writes it
        await kafka.async_wait_for(lambda: store.look().state.succeeded_s == state.succeeded_s, WAIT_S)
    assert store.look().state.grace_s == 7200


@pytest.mark.slow
async def test_an_open_transaction_in_its_topic_is_reported(kafka):
    dues = []
    producer = Producer(kafka.confluent_config() | {"transactional.id": "stray"})
    producer.init_transactions(WAIT_S)
    async with chronik.running(declared(SECOND, dues)) as running:
        await kafka.async_wait_for(lambda: dues, WAIT_S)
        producer.begin_transaction()
        producer.produce(QUEUE, b"stray")
        producer.flush(WAIT_S)
        assert "end the open transaction" in await kafka.async_wait_for(lambda: running.problem, WAIT_S)
        producer.abort_transaction(WAIT_S)
        count = len(dues)
        await kafka.async_wait_for(lambda: len(dues) > count and running.problem is None, WAIT_S)
    assert dues == sorted(set(dues))


@pytest.mark.slow
async def test_an_outage_of_all_nodes_is_reported_and_leaves_one_late_run():
    dues = []
    async with Cluster() as kafka:
        report = declared(SECOND, dues)
        async with chronik.running(report) as running:
            await kafka.async_wait_for(lambda: dues, WAIT_S)
            kafka.kill(1)
            killed = datetime.now(UTC)
            await kafka.async_wait_for(lambda: running.problem, WAIT_S)
            back = datetime.now(UTC)
            await asyncio.to_thread(kafka.restart)
            await kafka.async_wait_for(lambda: dues[-1] > back + SECOND and running.problem is None, WAIT_S)
    assert not [due for due in dues if killed < due <= back - SECOND]


@pytest.mark.slow
async def test_the_rights_of_the_guide_are_enough_and_a_missing_one_is_reported():
    dues = []
    async with Cluster(users={"app": "secret"}, acls=True) as kafka:
        kafka.allow("app", "read", "create", "alter_configs", topic="schedule.", prefix=True)
        kafka.allow("app", "read", "alter_configs", group="schedule.", prefix=True)
        kafka.allow("app", "create", "describe", topic="dlq.schedule.", prefix=True)
        async with chronik.running(declared(SECOND, dues)) as running:
            problem = await kafka.async_wait_for(lambda: running.problem, WAIT_S)
            assert QUEUE in problem and "rights" in problem
            kafka.allow("app", "write", topic="schedule.", prefix=True)
            await kafka.async_wait_for(lambda: len(dues) >= 2 and running.problem is None, WAIT_S)
