"""Single jobs are listed, cancelled and made due, and groups are paused."""

from collections import Counter
from random import Random

import pytest

from broker.shares.reading.window import OVERDUE_MS_MAX
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.queries import END, FAILURE_HEADER, JobState, Soonest
from chronik._jobs.settings import PAUSED_TOPICS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import Verdict
from tests.simulation.jobs.wire import jobs_answer, jobs_request, touch_request
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_order import ON, get, send
from tests.unit.shares.test_prefetching import Worker

pytestmark = pytest.mark.medium

DAY_MS = 86_400_000
TRACEBACK = "KeyError: 'card'\n\nTraceback (most recent call last): …"


def answers(bench, **fields):
    first = fields.pop("first", 0)
    while first < fields.get("stop", END):
        answer = jobs_answer(bench.ask_coordinator(jobs_request("jobs", 0, first=first, **fields)))
        yield answer
        first = answer.next_offset


def listed(bench, **fields):
    """Spans by offset."""
    pairs = [(offset, span) for answer in answers(bench, **fields) for span in answer.spans for offset in range(span.first, span.stop)]
    assert [offset for offset, _ in pairs] == sorted(dict(pairs))
    return dict(pairs)


def check_soonest(bench, spans, random):
    """Each answer has the first jobs of the offsets that it covers, and few others."""
    states = frozenset(random.sample([JobState.DELAYED, JobState.RETRYING], random.randint(1, 2)))
    exception = random.choice([None, None, "OSError"])
    known = {offset: span for offset, span in spans.items() if not span.is_unread}
    ranks = sorted((one.due_ms, offset) for offset, one in known.items() if one.state in states and one.reason.startswith(exception or ""))
    start = random.choice([(0, 0), *ranks])
    count = random.randint(1, 3)
    found = listed(bench, states=states, exception=exception, soonest=Soonest(count, *start))
    chosen = sorted((span.due_ms, offset) for offset, span in found.items() if not span.is_unread)
    assert set(chosen) <= set(ranks)
    assert [rank for rank in chosen if rank >= start][:count] == [rank for rank in ranks if rank >= start][:count]


def counted(bench):
    return sum((Counter({(state, kind): count for state, kind, count in one.counts}) for one in answers(bench, spans_max=0)), Counter())


def touch(bench, action, *spans):
    response = bench.ask_coordinator(touch_request(action, "jobs", bench.topic_id, 0, spans))
    assert not response.error_code, response.error_message
    return response.changed_jobs, response.running_jobs


def fail(member, offset, reason=TRACEBACK):
    assert not member.acknowledge((offset, offset, Verdict.RELEASE, {"reason": reason, "delay_ms": DAY_MS}))


class Model:
    """Plain sets of offsets. `failures`: the exception of each job that has failed."""

    def __init__(self):
        self.end = 0
        self.cancelled = 0
        self.open, self.held, self.later = set(), set(), set()
        self.failures = {}

    def kind(self, offset):
        exception = self.failures.get(offset, "")
        if offset in self.held:
            return JobState.RUNNING, exception
        if exception:
            return JobState.RETRYING, exception
        return JobState.DELAYED if offset in self.later else JobState.WAITING, ""

    def finish(self, offsets):
        for group in (self.open, self.held, self.later):
            group.difference_update(offsets)


def act(bench, model, member, random):
    first = random.randrange(model.end + 1)
    span = range(first, first + random.randint(1, 4))
    match random.choice(("send", "send", "fetch", "settle", "cancel", "run-now")):
        case "send":
            new = range(model.end, model.end + 6)
            model.later.update(random.sample(new, 3))
            times = {offset: b"%d" % (bench.wall_ms + DAY_MS + 60_000 * random.randrange(-1, 2)) for offset in model.later.intersection(new)}
            bench.produce(len(new), {offset - new.start: [(DELIVER_AT, time)] for offset, time in times.items()}, key=None)
            model.open.update(new)
            model.end = new.stop
        case "fetch":
            due = model.open - model.held - model.later
            got = member.fetch(max_records=4, share_acquire_mode=1)
            assert got.keys() <= due and bool(got) == bool(due)
            model.held.update(got)
        case "settle":
            for offset in sorted(model.held):
                model.finish([offset])
                if exception := random.choice(("", "KeyError", "OSError")):
                    fail(member, offset, f"{exception}: job {offset}")
                    model.failures[offset] = exception
                    model.open.add(offset)
                    model.later.add(offset)
                else:
                    assert not member.acknowledge((offset, offset, Verdict.ACCEPT))
        case "cancel":
            expected = len(model.open.intersection(span)), len(model.held.intersection(span))
            assert [touch(bench, "cancel", span), touch(bench, "cancel", span)] == [expected, (0, 0)]
            model.cancelled += expected[0]
            model.finish(span)
        case "run-now":
            assert touch(bench, "run-now", span, span) == (len(model.later.intersection(span)), 0)
            model.later.difference_update(span)


@pytest.mark.parametrize("seed", range(max(examples(4), 2)))
def test_lists_and_actions_agree_with_a_model(seed, monkeypatch):
    monkeypatch.setattr("broker.partition.run_table.PAGE_RUNS", 4)
    monkeypatch.setattr("broker.shares.reports.job_scan.SECTIONS_MAX", 3)
    monkeypatch.setattr("broker.shares.reports.job_scan.TALLIES_MAX", 5)
    monkeypatch.setattr("broker.shares.state.ledger.HEADLINES_MAX", 3)
    monkeypatch.setattr("broker.shares.reading.intake.LOOK_AHEAD_RECORDS", 0)
    random, model = Random(seed), Model()
    bench = Bench({"share.delivery.count.limit": 10} | (ON if seed % 2 else {}))
    member = bench.join()
    member.fetch()
    for step in range(100):
        act(bench, model, member, random)
        if step % 25 == 24:
            bench.restart()
            member = bench.join()
            model.held.clear()
        spans = listed(bench, spans_max=7)
        expected = {offset: (JobState.WAITING, "") if spans[offset].is_unread else model.kind(offset) for offset in model.open}
        assert {offset: (span.state, span.reason.partition(":")[0]) for offset, span in spans.items()} == expected
        assert counted(bench) == Counter(expected.values())
        chosen = listed(bench, states=frozenset({JobState.RETRYING}), exception="OSError")
        assert chosen.keys() == {offset for offset, kind in expected.items() if kind == (JobState.RETRYING, "OSError")}
        check_soonest(bench, spans, random)
        jobs = bench.jobs()
        assert (jobs.cancelled, jobs.retrying) == (model.cancelled, sum(state == JobState.RETRYING for state, _ in expected.values()))


def test_a_leader_sends_only_the_jobs_that_are_due_first(monkeypatch):
    monkeypatch.setattr("broker.partition.run_table.PAGE_RUNS", 4)
    bench = Bench()
    minutes = Random(1).sample(range(50), 50)
    bench.produce(50, {offset: [(DELIVER_AT, b"%d" % (bench.wall_ms + DAY_MS + 60_000 * minute))] for offset, minute in enumerate(minutes)})
    bench.join().fetch()
    assert sorted(minutes[offset] for offset in listed(bench, soonest=Soonest(3))) == [0, 1, 2]


def test_a_job_shows_its_worker_and_its_last_exception_also_on_the_next_leader():
    bench = Bench()
    bench.produce(2)
    bench.join("host:7")
    worker = Worker(bench, "host:7")
    worker.fetch()
    began_ms = bench.wall_ms
    fail(worker, 0)
    bench.wait(3000)
    assert not worker.say(1, Verdict.RENEW)
    retrying, running = listed(bench).values()
    assert (running.member, running.since_ms) == ("host:7", pytest.approx(began_ms, abs=20))
    assert (retrying.failures, retrying.reason, retrying.due_ms) == (1, "KeyError: 'card'", pytest.approx(began_ms + DAY_MS, abs=20))
    assert listed(bench, stop=1)[0].reason == TRACEBACK
    worker.wire.close()
    bench.until(lambda: not bench.jobs().locked)
    bench.wait(100)
    bench.restart()
    assert listed(bench, stop=1) == {0: retrying} and listed(bench)[1].reason.startswith("WorkerLost: ")


def test_a_record_that_repeats_a_failed_job_is_retrying():
    bench = Bench()
    later = (DELIVER_AT, b"%d" % (bench.wall_ms + DAY_MS))
    bench.produce(2, {0: [later], 1: [later, (FAILURE_HEADER, b"OSError: \xff")]})
    bench.join().fetch()
    assert counted(bench) == {(JobState.DELAYED, ""): 1, (JobState.RETRYING, "OSError"): 1}


def test_a_retry_counts_as_a_failure_although_it_is_due_when_it_is_read():
    bench = Bench()
    failure = (FAILURE_HEADER, b"OSError")
    just_now = (DELIVER_AT, b"%d" % (bench.wall_ms - 1))
    long_ago = (DELIVER_AT, b"%d" % (bench.wall_ms - 2 * OVERDUE_MS_MAX))
    bench.produce(4, {0: [just_now], 1: [just_now, failure], 2: [just_now, failure], 3: [long_ago, failure]})
    bench.join().fetch()
    assert bench.process.member.shares.table.led(bench.partition()).queues["g"].ledger.repeated == 2


def test_a_cancelled_job_frees_its_key_and_no_other():
    bench = Bench(ON)
    send(bench, "ababa")
    member = bench.join()
    assert get(member) == [0, 1]
    fail(member, 0)
    assert next(answers(bench, keys=[b"b", b"a", b"c"])).holders == [1, 0, -1]
    assert touch(bench, "cancel", range(2, 3)) == (1, 0) and get(member) == []
    assert touch(bench, "cancel", range(1)) == (1, 0) and get(member) == [4]
    assert touch(bench, "cancel", range(1, 2)) == (1, 1) and get(member) == [3]


def test_the_holder_of_a_cancelled_job_cannot_keep_it_but_can_finish_its_others():
    bench = Bench()
    bench.produce(3)
    bench.join()
    worker = Worker(bench, "a")
    worker.fetch()
    assert touch(bench, "cancel", range(1, 2)) == (1, 1)
    assert worker.say(1, Verdict.RENEW) == ErrorCode.INVALID_RECORD_STATE
    assert not worker.acknowledge((0, 2, Verdict.RELEASE))
    assert worker.fetch().keys() == {0, 2}


def test_jobs_of_a_group_that_has_never_run_can_be_cancelled():
    bench = Bench({"share.auto.offset.reset": "latest"}, {"share.group.id": "g"})
    bench.produce(3)
    assert listed(bench).keys() == {0, 1, 2} and touch(bench, "cancel", range(1, 2)) == (1, 0)
    assert bench.join().fetch().keys() == {0, 2}


@pytest.mark.parametrize("paused", ["*", "mail, jobs"])
def test_a_pause_outlasts_its_leader_and_lets_running_jobs_end(paused):
    bench = Bench()
    bench.produce()
    member = bench.join()
    member.fetch()
    bench.configure({PAUSED_TOPICS: paused})
    bench.produce()
    assert get(member, (0, Verdict.ACCEPT)) == []
    bench.restart()
    member = bench.join()
    assert get(member) == []
    bench.configure({PAUSED_TOPICS: "mail"})
    assert get(member) == [1]


def test_wrong_requests_change_nothing():
    bench = Bench(topic={"share.group.id": "g"})
    bench.produce()
    wrong = [("stop", bench.topic_id, 0, 1), ("cancel", bench.topic_id, 0, 1 << 40), ("cancel", bytes(16), 0, 1), ("cancel", bench.topic_id, 1, 1)]
    codes = [bench.call(touch_request(action, "jobs", topic_id, index, [range(stop)])).error_code for action, topic_id, index, stop in wrong]
    assert codes == [ErrorCode.INVALID_REQUEST, ErrorCode.INVALID_REQUEST, ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert listed(bench).keys() == {0}


@pytest.mark.parametrize(("keys", "reason", "rounds"), [("aa", "key_blocked", 6), ("a", "long_running", 42)])
def test_one_stuck_job_is_not_ok_while_others_succeed(keys, reason, rounds):
    bench = Bench(ON, broker={"group.share.record.lock.duration.ms": "1000"})
    send(bench, keys)
    member = bench.join()
    assert get(member) == [0]
    if reason == "key_blocked":
        fail(member, 0)
    seen = []
    for _ in range(rounds):
        if reason == "long_running":
            assert not member.acknowledge((0, 0, Verdict.RENEW), is_renew_ack=True)
        send(bench, "b")
        (offset,) = get(member)
        assert not member.acknowledge((offset, offset, Verdict.ACCEPT))
        bench.wait(500)
        seen.append(bench.watched())
    assert (seen[rounds // 3].status, seen[-1].status, [one.reason for one in seen[-1].waiting]) == ("ok", "warning", [reason])
    touch(bench, "cancel", range(1))
    assert bench.watched().status == "ok"
