"""Workers that fetch in the mode PREFETCH: which deliveries count, and how they keep their locks through elections."""

from dataclasses import dataclass
from random import Random

import pytest

from broker.shares.delivery.sessions import RECONNECT_MS
from broker.shares.state.ledger import RUNS_PER_STEP
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import PREFETCH, RECLAIM_MS, Verdict
from tests.support.examples import examples
from tests.unit.shares.bench import Bench, Member

LIMIT = 4


class Worker(Member):
    def __init__(self, bench, name):
        super().__init__(bench, name)
        self.fetch(max_records=0)

    def request(self, *acks, **fields):
        return super().request(*acks, share_acquire_mode=PREFETCH, **fields)

    def say(self, offset, verdict):
        """Repeats while a new leader reads its log."""
        while True:
            code = self.acknowledge((offset, offset, verdict), is_renew_ack=verdict.keeps_lock)
            if code != ErrorCode.OFFSET_NOT_AVAILABLE:
                return code
            self.bench.wait(20)

    def die(self):
        self.wire.close()
        self.bench.wait(RECONNECT_MS + 400)


def queue(count, **options):
    bench = Bench({"share.delivery.count.limit": LIMIT}, **options)
    bench.beat("a")
    bench.produce(count)
    return bench


def test_only_the_first_delivery_and_begun_ones_count():
    bench = queue(2)
    for delivery in (1, 2, 2, 2, 2, 2):
        worker = Worker(bench, "a")
        assert worker.fetch() == {0: delivery, 1: delivery}
        worker.die()
    for delivery in (2, 3, 4):
        worker = Worker(bench, "a")
        assert worker.fetch() | worker.fetch() == {0: delivery, 1: 2}
        assert not worker.say(0, Verdict.BEGIN)
        assert not worker.say(0, Verdict.RENEW)
        worker.die()
    assert Worker(bench, "a").fetch() == {1: 2}
    assert bench.jobs().dead == 1


def test_a_worker_takes_its_locks_to_a_new_leader_that_has_never_heard_of_them():
    bench = queue(1)
    bench.produce(3, headers={1: [(DELIVER_AT, b"%d" % (bench.wall_ms + 3_600_000))]})
    assert Worker(bench, "a").fetch() == {0: 1, 1: 1, 3: 1}
    bench.restart()
    other, holder = Worker(bench, "b"), Worker(bench, "a")
    assert not other.fetch()
    assert not holder.say(3, Verdict.RENEW)
    assert not holder.say(0, Verdict.ACCEPT)
    assert holder.say(2, Verdict.ACCEPT) == ErrorCode.INVALID_RECORD_STATE, "it is not due"
    assert holder.say(9, Verdict.ACCEPT) == ErrorCode.INVALID_RECORD_STATE, "it does not exist"
    assert other.say(3, Verdict.ACCEPT) == ErrorCode.INVALID_RECORD_STATE, "it has a holder"
    assert other.fetch(max_wait_ms=2 * RECLAIM_MS) == {1: 1}
    holder.die()
    assert other.fetch() == {3: 2}


def test_a_lock_is_reclaimed_behind_a_backlog_of_delayed_jobs():
    bench = queue(1)
    count = RUNS_PER_STEP + 20
    due_ms = bench.wall_ms + 5_000
    bench.produce(count, headers={place: [(DELIVER_AT, b"%d" % (due_ms + place))] for place in range(count)})
    holder = Worker(bench, "a")
    assert holder.fetch() == {0: 1}
    assert not holder.say(0, Verdict.ACCEPT)
    bench.wait(6_000)
    held = {}
    while len(held) < count:
        held |= holder.fetch()
    bench.restart()
    holder = Worker(bench, "a")
    assert not holder.say(count, Verdict.RENEW)
    assert not holder.say(count - 1, Verdict.ACCEPT)
    jobs = bench.jobs()
    assert (jobs.unfinished, jobs.locked) == (count - 1, 1)


def test_a_worker_that_connects_again_at_once_keeps_its_locks():
    bench = queue(1)
    first, other = Worker(bench, "a"), Worker(bench, "b")
    assert first.fetch() == {0: 1}
    first.wire.close()
    assert not other.fetch(max_wait_ms=RECONNECT_MS // 2)
    again = Worker(bench, "a")
    assert not other.fetch(max_wait_ms=3 * RECONNECT_MS)
    again.die()
    assert other.fetch() == {0: 2}


def test_other_members_neither_wait_nor_reclaim():
    bench = queue(2)
    assert Member(bench, "a").fetch()
    bench.restart()
    member = Member(bench, "a")
    assert member.fetch(max_records=1) == {0: 1}
    assert member.acknowledge((1, 1, Verdict.ACCEPT)) == ErrorCode.INVALID_RECORD_STATE


@dataclass
class Job:
    failures: int = 0
    holder: str | None = None
    counts: bool = False


class Model:
    def __init__(self, seed):
        self.random = Random(seed)
        self.bench = queue(1, nodes=3, broker={"auto.leader.rebalance.enable": "false", "group.share.record.lock.duration.ms": "600000"})
        self.workers = {name: Worker(self.bench, name) for name in "abc"}
        self.jobs = {0: Job()}
        self.end = 1
        self.dead = 0
        self.fetch()

    def held(self, name):
        return [offset for offset, job in self.jobs.items() if job.holder == name]

    def fail(self, offset):
        job = self.jobs[offset]
        self.jobs[offset] = Job(job.failures + job.counts)
        if job.failures + job.counts == LIMIT:
            del self.jobs[offset]
            self.dead += 1

    def produce(self):
        count = self.random.randint(1, 5)
        self.bench.produce(count)
        self.jobs |= {self.end + place: Job() for place in range(count)}
        self.end += count

    def fetch(self):
        name = self.random.choice("abc")
        got = self.workers[name].fetch(max_records=self.random.randint(1, 8), max_wait_ms=2 * RECLAIM_MS)
        assert got or not self.held(None)
        for offset, delivery in got.items():
            job = self.jobs[offset]
            assert (job.holder, job.failures + 1) == (None, delivery)
            job.holder = name
            job.counts = not job.failures

    def say(self):
        name = self.random.choice("abc")
        for offset in self.held(name):
            verdict = self.random.choice([Verdict.BEGIN, Verdict.BEGIN, Verdict.RENEW, Verdict.RELEASE, Verdict.ACCEPT])
            assert not self.workers[name].say(offset, verdict)
            self.jobs[offset].counts |= verdict == Verdict.BEGIN
            if verdict == Verdict.RELEASE:
                self.fail(offset)
            elif verdict == Verdict.ACCEPT:
                del self.jobs[offset]
                assert self.workers[name].say(offset, verdict) == ErrorCode.INVALID_RECORD_STATE

    def die(self):
        name = self.random.choice("abc")
        self.workers[name].die()
        self.workers[name] = Worker(self.bench, name)
        for offset in self.held(name):
            self.fail(offset)

    def elect(self):
        """Each worker looks for new jobs before the next has come back, and one never does."""
        bench, old = self.bench, self.bench.process
        old.clock.run(lambda: bench.partition().group.transfer_leadership(old.id % 3 + 1))
        bench.wait(1000)
        bench.process = bench.leader("jobs")
        assert bench.process is not old
        self.workers = {name: Worker(bench, name) for name in "abc"}
        gone, *others = self.random.sample("abc", 3)
        for offset in self.held(gone):
            self.jobs[offset].holder = None
        for name in others:
            assert not self.workers[name].fetch(max_wait_ms=100)
            for offset in self.held(name):
                assert not self.workers[name].say(offset, Verdict.BEGIN if self.jobs[offset].counts else Verdict.RENEW)


@pytest.mark.parametrize("seed", range(examples(4)))
def test_random_steps_of_workers(seed):
    model = Model(seed)
    steps = [model.produce] * 10 + [model.fetch] * 40 + [model.say] * 20 + [model.die] * 15 + [model.elect] * 5
    for step in model.random.sample(steps, len(steps)):
        step()
        model.bench.until(lambda: not model.bench.jobs().dying)
        jobs = model.bench.jobs()
        assert (jobs.unfinished, jobs.locked, jobs.dead) == (len(model.jobs), len(model.jobs) - len(model.held(None)), model.dead)


def test_a_verdict_is_refused_if_its_offset_was_written_after_the_epoch_that_it_names():
    bench = queue(1)
    assert list(Worker(bench, "a").fetch()) == [0]
    earlier = {"leader_epoch": bench.partition().leader_epoch}
    bench.restart()
    bench.produce(1)
    worker = Worker(bench, "a")
    assert worker.say(0, Verdict.RENEW) == ErrorCode.NONE
    assert worker.acknowledge((1, 1, Verdict.ACCEPT, earlier)) == ErrorCode.INVALID_RECORD_STATE
    assert worker.acknowledge((0, 0, Verdict.ACCEPT, earlier)) == ErrorCode.NONE
    assert list(worker.fetch(max_wait_ms=2 * RECLAIM_MS)) == [1]
