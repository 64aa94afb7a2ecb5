"""Keys take turns, have places, or keep only their newest record. A record's key is one letter of a text, and "-" is no key."""

from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest

from broker.partition.partition import Partition
from broker.shares.keys.key_queues import KeyQueues
from broker.shares.keys.round_robin import TURNS_MAX
from chronik._jobs.limits import DECLARED, KEY_CONCURRENCY, KEY_LATEST, RATE
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, read_batches
from chronik._kafka.sharing import Verdict
from tests.simulation.jobs.wire import group_settings
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_order import ACCEPT, BACKOFF, ON, REJECT, RELEASE, get, hold_commits, resume_commits, send
from tests.unit.shares.test_touching import touch

pytestmark = pytest.mark.medium

TWO = {KEY_CONCURRENCY: "2"}
LATEST = {KEY_LATEST: "true"}


def one_by_one(member, count):
    got = get(member, max_records=1)
    while len(got) < count:
        got += get(member, (got[-1], ACCEPT), max_records=1)
    return got


def reasons(bench):
    found = bench.watched()
    return found.status, [(one.reason, one.records) for one in found.waiting]


@pytest.mark.parametrize("limit", [ON, TWO])
def test_keys_take_turns_and_records_without_a_key_count_as_one(limit):
    bench = Bench(limit)
    keys = "a" * 700 + "---" + "bb" + "c"
    send(bench, keys)
    assert "".join(keys[offset] for offset in one_by_one(bench.join(), 11)) == "a-bca-ba-aa"


def test_a_key_has_its_places_and_a_failure_frees_one():
    bench = Bench(TWO | BACKOFF)
    send(bench, "aaaa---b")
    member = bench.join()
    assert get(member) == [0, 1, 4, 5, 6, 7]
    assert reasons(bench) == ("ok", [("key_concurrency", 2)])
    assert get(member, (0, RELEASE)) == [2]
    bench.wait(6000)
    assert get(member) == [], "a retry needs a place, too"
    assert get(member, (1, ACCEPT)) == [0]


def test_the_places_can_change_while_members_hold_records():
    bench = Bench({KEY_CONCURRENCY: "3"})
    send(bench, "a" * 9)
    member = bench.join()
    assert get(member) == [0, 1, 2]
    bench.configure(TWO)
    assert get(member, (0, ACCEPT)) == []
    assert get(member, (1, ACCEPT)) == [3]
    bench.configure({KEY_CONCURRENCY: "none"})
    assert get(member) == [4, 5, 6, 7, 8]


@pytest.mark.parametrize(
    ("settings", "first"),
    [
        ({KEY_CONCURRENCY + DECLARED: "jobs:2"}, [0, 1]),
        ({KEY_CONCURRENCY + DECLARED: "jobs:2", KEY_CONCURRENCY: "3"}, [0, 1, 2]),
        ({KEY_CONCURRENCY + DECLARED: "jobs:2", KEY_CONCURRENCY: "mail:3"}, [0, 1]),
        ({KEY_CONCURRENCY + DECLARED: "jobs:2", KEY_CONCURRENCY: "none"}, [0, 1, 2, 3]),
        ({KEY_CONCURRENCY: "jobs:1, 3"}, [0]),
        ({KEY_LATEST + DECLARED: "mail:true"}, [0, 1, 2, 3]),
        ({KEY_LATEST + DECLARED: "jobs:true", KEY_LATEST: "false"}, [0, 1, 2, 3]),
        (ON | TWO, [0]),
        (ON | TWO | LATEST, [3]),
    ],
)
def test_the_operator_beats_the_workers_and_the_strictest_rule_holds(settings, first):
    bench = Bench(settings)
    send(bench, "aaaa")
    assert get(bench.join()) == first


def test_a_wrong_limit_is_refused_with_its_form():
    bench = Bench()
    for name, value, advice in [
        (RATE, "100", "100/m"),
        (RATE, "0/s", "100/m"),
        (RATE, "jobs=5/s", "TOPIC:"),
        (KEY_CONCURRENCY, "0", "1 to 10000"),
        (KEY_LATEST + DECLARED, "jobs", "true or false"),
    ]:
        (response,) = bench.call(group_settings("g", {name: value})).responses
        assert response.error_code == ErrorCode.INVALID_CONFIG and advice in response.error_message


def test_only_the_newest_runs_and_one_that_is_sent_meanwhile_follows():
    bench = Bench(LATEST)
    send(bench, "ab" * 1500 + "--")
    member = bench.join()
    assert get(member, max_wait_ms=2000) == [2998, 2999, 3000, 3001]
    send(bench, "aa")
    assert get(member) == []
    assert reasons(bench) == ("ok", [("key_latest", 1)])
    assert get(member, (2998, ACCEPT)) == [3003]
    assert bench.jobs().replaced == 2999


def test_the_newest_also_replaces_older_ones_that_are_delayed_or_have_failed():
    bench = Bench(LATEST | BACKOFF)
    send(bench, "a", delay_ms=3000)
    send(bench, "b")
    member = bench.join()
    assert get(member) == [1]
    assert get(member, (1, RELEASE)) == []
    send(bench, "ab")
    assert get(member) == [2, 3]
    assert get(member, (2, ACCEPT), (3, ACCEPT), max_wait_ms=10_000) == []
    assert (bench.jobs().replaced, bench.jobs().unfinished) == (2, 0)


def test_the_newest_waits_until_the_end_of_the_older_ones_is_committed(monkeypatch):
    bench = Bench(LATEST)
    member = bench.join()
    get(member)
    send(bench, "aa")
    hold_commits(monkeypatch)
    assert get(member) == []
    resume_commits(bench, monkeypatch)
    assert get(member) == [1]


def test_a_key_that_hangs_is_not_ok_while_its_values_replace_each_other():
    bench = Bench(LATEST, broker={"group.share.record.lock.duration.ms": "2000"})
    send(bench, "a")
    member = bench.join()
    assert get(member) == [0]
    for _ in range(8):
        send(bench, "ab")
        (offset,) = get(member)
        assert not member.acknowledge((0, 0, Verdict.RENEW), (offset, offset, ACCEPT), is_renew_ack=True)
        bench.wait(700)
        found = reasons(bench)
    assert found == ("warning", [("key_blocked", 1)])


def test_a_cancellation_keeps_the_turns():
    bench = Bench(ON)
    send(bench, "aaabbb")
    member = bench.join()
    assert get(member, max_records=1) == [0]
    assert touch(bench, "cancel", range(2)) == (2, 1)
    assert one_by_one(member, 4) == [3, 2, 4, 5]


@pytest.mark.parametrize("batch_records", [1, 100])
def test_bursts_are_not_read_again_for_each_job(batch_records, monkeypatch):
    keys, burst = 20, 100
    bench = Bench(ON)
    for key in range(keys):
        batches = build_batch([Record(0, bench.wall_ms, b"%d" % key, bytes(500))] * batch_records)
        for _ in range(burst // batch_records):
            bench.process.clock.run(lambda batch=batches: bench.partition().append(memoryview(bytearray(batch)), -1, lambda _: None))
        bench.until(lambda end=(key + 1) * burst: bench.partition().high_watermark == end)
    monkeypatch.setattr("broker.shares.reading.loader.READ_BYTES_MAX", 50_000)
    reads = []
    read = Partition.read
    monkeypatch.setattr(Partition, "read", lambda *arguments: reads.append(arguments[1]) or read(*arguments))
    member = bench.join()
    done, got = [], []
    while len(done) < 1000:
        got = get(member, *((offset, ACCEPT) for offset in got), max_wait_ms=2000)
        assert [int(record.key) for part in member.parts for record in read_batches(part.records)] == [offset // burst for offset in got]
        done += got
    assert len(reads) < 100


@pytest.mark.parametrize("key_count", [3, 250, 1200])
def test_no_key_waits_for_more_than_two_rounds(key_count):
    random = Random(key_count)
    keys = [b"%d" % key for key in range(key_count) for _ in range(random.choice((1, 5, 60)))]
    lines = KeyQueues(slots=3)
    lines.enter(0, keys)
    left = Counter(keys)
    served_at = dict.fromkeys(left, 0)
    turns_in_a_round = min(max(key_count // 100, 1), TURNS_MAX)
    for number in range(len(keys)):
        (offset,) = lines.take_turns(1)
        lines.release(range(offset, offset + 1))
        assert number - served_at[keys[offset]] <= (turns_in_a_round + 2) * key_count
        served_at[keys[offset]] = number
    assert (lines.take_turns(1), lines.waiting, lines.size_bytes) == ([], 0, 0)


@dataclass
class Job:
    key: str
    is_due: bool
    is_out: bool = False
    keeps_place: bool = False
    failures: int = 0


class Model:
    """The unfinished jobs by offset, and which of them a large fetch gets."""

    def __init__(self, rule):
        self.rule = rule
        self.jobs = {}
        self.end = 0

    def add(self, keys, is_due):
        self.jobs.update((offset, Job(key, is_due)) for offset, key in enumerate(keys, self.end))
        self.end += len(keys)

    def fetch(self):
        got = [offset for key in {job.key for job in self.jobs.values()} for offset in self._next_of(key)]
        for offset in got:
            self.jobs[offset].is_out = True
        return sorted(got)

    def _next_of(self, key):
        own = {offset: job for offset, job in self.jobs.items() if job.key == key}
        due = [offset for offset, job in own.items() if job.is_due and not job.is_out]
        out = sum(job.is_out for job in own.values())
        if key == "-" or not due:
            return due
        if self.rule is TWO:
            return due[: 2 - out]
        if self.rule is LATEST:
            for offset in [offset for offset, job in own.items() if offset < due[-1] and not job.is_out]:
                del self.jobs[offset]
            return due[-1:][out:]
        failed = [offset for offset, job in own.items() if job.keeps_place]
        return [] if out else [offset for offset in failed or due[:1] if offset in due]


@pytest.mark.parametrize("rule", [ON, TWO, LATEST], ids=["order", "places", "latest"])
@pytest.mark.parametrize("seed", range(examples(20)))
def test_random_steps_match_a_plain_model(rule, seed):
    delay_ms = 30_000
    random = Random(seed)
    backoff = {"share.redelivery.backoff.ms": delay_ms, "share.redelivery.backoff.max.ms": delay_ms}
    bench = Bench(rule | backoff, broker={"group.share.record.lock.duration.ms": "3600000"})
    model = Model(rule)
    member = bench.join()
    due_at_ms = None
    for _ in range(50):
        step = random.choice(["send", "send", "delay", "settle", "settle", "settle", "cancel", "wait", "restart"])
        out = [offset for offset, job in model.jobs.items() if job.is_out]
        if step == "wait" or (due_at_ms is not None and bench.wall_ms > due_at_ms - 10_000):
            bench.wait(delay_ms + 100)
            due_at_ms = None
            for job in model.jobs.values():
                job.is_due = True
        elif step in ("send", "delay"):
            keys = random.choices("aaabc-", k=random.randint(1, 6))
            send(bench, keys, delay_ms=delay_ms if step == "delay" else 0, codec=random.choice((0, 4)))
            model.add(keys, is_due=step == "send")
        elif step == "cancel" and model.jobs:
            offset = random.choice(list(model.jobs))
            assert touch(bench, "cancel", range(offset, offset + 1))[0] == 1
            del model.jobs[offset]
        elif step == "settle" and out:
            offset = random.choice(out)
            job = model.jobs[offset]
            verdict = random.choice((ACCEPT, ACCEPT, REJECT, RELEASE, RELEASE)) if job.failures < 3 else ACCEPT
            assert not member.acknowledge((offset, offset, verdict))
            model.jobs[offset] = Job(job.key, is_due=False, keeps_place=True, failures=job.failures + 1)
            if verdict != RELEASE:
                del model.jobs[offset]
        elif step == "restart" and (rule is not ON or due_at_ms is None):  # a new leader puts a due delay before a failed record
            bench.restart()
            member = bench.join()
            for job in model.jobs.values():
                job.is_out = job.keeps_place = False
        if due_at_ms is None and not all(job.is_due for job in model.jobs.values()):
            due_at_ms = bench.wall_ms + delay_ms
        got = []
        while more := get(member, max_wait_ms=50):
            got += more
        assert sorted(got) == model.fetch()
        assert bench.jobs().unfinished == len(model.jobs)
