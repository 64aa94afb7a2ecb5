"""A started job is never delivered again. It ends with its member's verdict, or as a dead letter if that member stays away."""

from random import Random

import pytest

from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.reports.position import HANGING_LOCKS, position_of
from broker.shares.state.attempts import ORPHAN_MS, UNTIMED_MS
from chronik._jobs.dead_letters import origin_of, reason_of
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import Verdict
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_attempts import AFTER_AN_ELECTION, Handler
from tests.unit.shares.test_notes import LETTERS
from tests.unit.shares.test_order import OFF, ON, send
from tests.unit.shares.test_touching import answers

LOCK_MS = 30_000
LATE_MS = 3_000
BEGUN = {"has_begun": True}
KEY_RULES = [ON, {"share.key.concurrency": "jobs:1"}, {"share.key.latest.enable": "jobs:true"}]


class Starter(Handler):
    def request(self, *acks, **fields):
        return super().request(*acks, reports_calls=True, **fields)

    def tell(self, offset, verdict):
        return self.acknowledge((offset, offset, verdict, BEGUN), is_renew_ack=verdict == Verdict.RENEW)


def bench_with(keys, settings=None):
    bench = Bench(LETTERS | (settings or {}))
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    bench.beat("a")
    for key in keys:
        send(bench, key)
    return bench


def connected(bench, name):
    member = Starter(bench, name)
    member.fetch(max_records=0)
    return member


def started(keys="k", settings=None):
    """Return the bench, and a member that has started job 0."""
    bench = bench_with(keys, settings)
    member = Starter(bench, "a")
    assert 0 in member.take() and member.parts[0].takes_starts
    assert not member.tell(0, Verdict.START)
    bench.wait(100)
    return bench, member


def begun(bench):
    spans = [span for answer in answers(bench) for span in answer.spans if span.state == "running"]
    return {offset: span.has_begun for span in spans for offset in range(span.first, span.stop)}


def letters(bench):
    return [(origin_of(letter).offset, reason_of(letter).partition(":")[0]) for letter in bench.records("dlq.g")]


@pytest.mark.parametrize("seed", range(examples(10)))
def test_each_started_job_is_done_or_has_one_letter(seed):
    random = Random(seed)
    bench = bench_with("", ON if seed % 2 else OFF)
    member = connected(bench, "a")
    waiting, fetched, running, done, dead = set(), set(), set(), set(), set()
    sent = 0
    for number in range(50):
        step = random.choice(("send", "send", "fetch", "fetch", "start", "start", "start", "end", "reconnect", "restart", "die"))
        if step == "send":
            send(bench, [f"key{sent}"])
            waiting.add(sent)
            sent += 1
        elif step == "fetch":
            while waiting:
                taken = member.take(**AFTER_AN_ELECTION).keys()
                assert taken and taken <= waiting
                waiting -= taken
                fetched |= taken
        elif step == "start" and fetched:
            offset = random.choice(sorted(fetched))
            assert not member.tell(offset, Verdict.START)
            fetched.remove(offset)
            running.add(offset)
        elif step == "end" and running:
            offset = random.choice(sorted(running))
            assert not member.tell(offset, Verdict.ACCEPT)
            running.remove(offset)
            done.add(offset)
        elif step in ("reconnect", "restart", "die"):
            bench.wait(100)
            bench.restart() if step == "restart" else member.die()
            if step == "die":
                bench.wait(ORPHAN_MS + LATE_MS)
                dead |= running
                running = set()
            waiting |= fetched
            fetched = set()
            member = connected(bench, f"a{number}" if step == "die" else member.name)
        for offset in running:
            assert not member.tell(offset, Verdict.START)
        for offset in fetched:
            assert not member.say(offset, Verdict.RENEW)
        assert begun(bench) == dict.fromkeys(fetched, False) | dict.fromkeys(running, True)

    assert sorted(letters(bench)) == [(offset, "WorkerLost") for offset in sorted(dead)]
    jobs = bench.jobs()
    assert (jobs.done, jobs.dead, jobs.unfinished) == (len(done), len(dead), len(waiting | fetched | running))


def test_a_job_becomes_a_letter_if_its_member_and_its_leader_die_together():
    bench, _ = started("kl")
    bench.restart()
    assert connected(bench, "b").take(**AFTER_AN_ELECTION).keys() == {1}
    assert letters(bench) == []
    bench.wait(ORPHAN_MS + LATE_MS)
    assert letters(bench) == [(0, "WorkerLost")]


def test_an_outage_of_any_length_makes_no_letter():
    bench, _ = started()
    bench.process.crash("none")
    bench.wait(2 * UNTIMED_MS)
    bench.process.start()
    bench.process = bench.leader("jobs")
    assert not connected(bench, "a").tell(0, Verdict.ACCEPT)
    bench.wait(ORPHAN_MS + LATE_MS)
    assert (letters(bench), bench.jobs().done) == ([], 1)


def test_a_silent_member_with_a_connection_keeps_a_started_job_for_long():
    bench, _ = started()
    bench.wait(LOCK_MS + UNTIMED_MS - LATE_MS)
    assert (begun(bench), letters(bench)) == ({0: True}, [])
    bench.wait(ORPHAN_MS + 2 * LATE_MS)
    assert letters(bench) == [(0, "WorkerLost")]


@pytest.mark.parametrize("verdict", [Verdict.RENEW, Verdict.RELEASE, Verdict.REJECT])
def test_a_member_that_has_only_fetched_a_job_cannot_take_its_orphan(verdict):
    bench, member = started()
    member.die()
    assert connected(bench, "b").say(0, verdict) == ErrorCode.INVALID_RECORD_STATE
    bench.wait(ORPHAN_MS + LATE_MS)
    assert letters(bench) == [(0, "WorkerLost")]


def test_a_start_can_travel_with_a_fetch_and_a_repeated_one_writes_nothing():
    bench = bench_with("kl")
    member = Starter(bench, "a")
    assert member.take(max_records=1).keys() == {0}
    assert member.fetch((0, 0, Verdict.START, BEGUN)).keys() == {1}
    assert not member.tell(1, Verdict.START)
    bench.wait(100)
    commands = bench.partition().shares.number
    assert not member.acknowledge((0, 1, Verdict.START, BEGUN))
    bench.wait(100)
    assert bench.partition().shares.number == commands


@pytest.mark.parametrize("rule", KEY_RULES, ids=lambda rule: next(iter(rule)))
@pytest.mark.parametrize("event", ["none", "reconnect", "restart"])
def test_a_started_job_leaves_the_slot_of_its_key_to_the_next(rule, event):
    """A task may wait for a subtask with its own key."""
    bench, member = started("k", rule)
    if event != "none":
        bench.restart() if event == "restart" else member.die()
        member = connected(bench, "a")
        assert not member.tell(0, Verdict.START)
    send(bench, "k")
    assert member.take(**AFTER_AN_ELECTION).keys() == {1}

    send(bench, "k")
    assert not member.tell(0, Verdict.ACCEPT)
    assert member.take() == {}
    assert not member.tell(1, Verdict.START)
    assert member.take().keys() == {2}


@pytest.mark.parametrize(("keys", "offset"), [("k", -1), ("kl", 1)])
def test_a_long_started_job_is_no_warning_unless_a_fetched_one_waits_for_it(keys, offset):
    bench, member = started(keys)
    for _ in range(3 * HANGING_LOCKS):
        assert not member.tell(0, Verdict.START)
        if len(keys) > 1:
            assert not member.say(1, Verdict.RENEW)
        position = position_of(bench.process.member.shares.table.led(bench.partition()).queues["g"])
        bench.wait(LOCK_MS // 2)
    assert (position.long_running_offset, position.stalled) == (offset, False)


def test_a_start_that_comes_after_another_delivery_prevents_a_third():
    bench = bench_with("k")
    first = Starter(bench, "a")
    assert first.take()
    first.die()
    second = Starter(bench, "b")
    assert second.take()
    assert connected(bench, "a").tell(0, Verdict.START) == ErrorCode.INVALID_RECORD_STATE
    second.release(0, is_postponed=True)
    assert second.take() == {}


def test_lists_tell_only_of_members_that_report_their_calls():
    bench = bench_with("klm")
    assert Handler(bench, "old").take(max_records=1).keys() == {0}
    member = Starter(bench, "new")
    assert member.take().keys() == {1, 2}
    assert not member.tell(1, Verdict.RENEW)
    assert begun(bench) == {0: None, 1: True, 2: False}


def test_nothing_is_started_before_the_upgrade_is_finalized(monkeypatch):
    monkeypatch.setattr("broker.shares.base.context.RELEASE_0_8", 1_000)
    member = Starter(bench_with("k"), "a")
    assert member.take() and not member.parts[0].takes_starts
    assert member.tell(0, Verdict.START) == ErrorCode.INVALID_REQUEST
