"""Random steps on a queue of three nodes, against a table of jobs: each is done, waiting, a dead letter or counted as lost, and the tools say so."""

from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest

from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.reports.trend import FAILING_MS
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, read_batches
from chronik._kafka.sharing import Verdict
from tests.support.examples import some
from tests.unit.shares.bench import Bench, Member

LOCK_MS, BACKOFF_MS, DELIVERIES = 8000, 500, 3
SLACK_MS = 600
"""The model does not know when within a step something happened."""
GROUP = {
    "share.redelivery.backoff.ms": BACKOFF_MS,
    "share.delivery.count.limit": DELIVERIES,
    "errors.deadletterqueue.topic.name": "dlq.g",
    "errors.deadletterqueue.copy.record.enable": "true",
}
BROKER = {"group.share.record.lock.duration.ms": str(LOCK_MS), "log.retention.check.interval.ms": "500", "auto.leader.rebalance.enable": "false"}
TOPICS = {"losing": {"retention.ms": "5000"}, "holding": {"retention.ms": "2000"}, "compacted": {"cleanup.policy": "compact"}}


@dataclass
class Job:
    due_ms: int
    failures: int = 0
    holder: Member | None = None
    locked_ms: int = 0


class Model:
    """`jobs`: the unfinished ones. `replaced`: offsets that compaction may remove. `given_up` and `lost` count since the last reset."""

    def __init__(self, kind, seed):
        self.kind, self.random, self.seen = kind, Random(seed), Counter()
        topic = TOPICS[kind] | {"segment.ms": "1000", "min.cleanable.dirty.ratio": "0"}
        self.bench = Bench(GROUP | {"share.retention.hold.enable": kind == "holding"}, topic, BROKER, nodes=3)
        self.bench.create("dlq.g", {TAKES_LETTERS: "true"})
        self.bench.wait(3000)
        self.times, self.keys, self.replaced = [], {}, set()
        self.members = [self.connect() for _ in range(2)]
        self.succeeded_ms = self.bench.wall_ms
        self.reset()

    def connect(self):
        return Member(self.bench, f"m{self.random.getrandbits(40)}")

    def held(self, *members):
        return [offset for offset, job in self.jobs.items() if job.holder in members]

    def fail(self, offset, wall_ms, rejected=False):
        failures = self.jobs[offset].failures + 1
        self.jobs[offset] = Job(wall_ms + (BACKOFF_MS << failures - 1), failures)
        if rejected or failures == DELIVERIES:
            self.given_up.add(offset)
            del self.jobs[offset]

    def produce(self):
        bench, random, records, delayed = self.bench, self.random, [], self.random.choice((0, 0.5, 1))
        times = [bench.wall_ms + random.randrange(9000) for _ in range(random.choice((1, 20)))]
        for offset in range(len(self.times), len(self.times) + random.randint(1, 20)):
            key, due_ms = b"%d" % random.randrange(60), random.choice(times) if random.random() < delayed else 0
            records.append(Record(0, bench.wall_ms, key, b"%d" % offset, [(DELIVER_AT, b"%d" % due_ms)] if due_ms else ()))
            if self.kind == "compacted" and key in self.keys:
                self.replaced.add(self.keys[key])
            self.keys[key], self.jobs[offset] = offset, Job(due_ms)
            self.times.append(due_ms)
        batch = memoryview(build_batch(records, random.choice((0, 0, 3))))
        assert not bench.result(lambda done: bench.partition().append(batch, -1, done)).error

    def fetch(self):
        bench, random, before_ms = self.bench, self.random, self.bench.wall_ms
        member, asked = random.choice(self.members), random.choice((1, 7, 30, 500))
        got = member.fetch(max_records=asked, max_bytes=random.choice((200, 1 << 20, 1 << 20)), share_acquire_mode=random.randrange(2))
        sent = [(record.offset, int(record.value)) for part in member.parts for record in read_batches(part.records)]
        assert sent == [(offset, offset) for offset in sorted(got)] and len(got) <= asked
        for offset, delivery in got.items():
            job = self.jobs[offset]
            assert job.holder is None and delivery == job.failures + 1 and job.due_ms <= bench.wall_ms + SLACK_MS * bool(job.failures)
            job.holder, job.locked_ms = member, bench.wall_ms
        self.notice_deletions()
        assert got or not self.due(before_ms - SLACK_MS) - self.replaced

    def due(self, wall_ms):
        return {offset for offset, job in self.jobs.items() if job.holder is None and job.due_ms <= wall_ms}

    def acknowledge(self):
        for member in self.members:
            verdicts = [*[Verdict.ACCEPT] * 4, *[Verdict.RELEASE] * 3, Verdict.REJECT]
            acks = [(offset, offset, self.random.choice(verdicts)) for offset in self.held(member) if self.random.random() < 0.95]
            if acks:
                assert not member.acknowledge(*acks)
                assert member.acknowledge(acks[0]) == ErrorCode.INVALID_RECORD_STATE
            for offset, _, verdict in acks:
                self.jobs.pop(offset) if verdict == Verdict.ACCEPT else self.fail(offset, self.bench.wall_ms, verdict == Verdict.REJECT)
                if verdict == Verdict.ACCEPT:
                    self.succeeded_ms = self.bench.wall_ms

    def disconnect(self):
        member = self.members.pop(0)
        member.wire.close()
        self.members.append(self.connect())
        for offset in self.held(member):
            self.fail(offset, self.bench.wall_ms)
        self.bench.wait(300)

    def pause(self):
        self.bench.wait(2000)

    def expire(self):
        self.bench.wait(LOCK_MS + SLACK_MS)
        for offset in self.held(*self.members):
            self.fail(offset, self.jobs[offset].locked_ms + LOCK_MS)

    def elect(self):
        """The deliveries that are locked do not count."""
        bench, old = self.bench, self.bench.process
        if self.random.random() < 0.5:
            bench.restart()
        else:
            old.clock.run(lambda: bench.partition().group.transfer_leadership(old.id % 3 + 1))
        bench.wait(2000)
        bench.process = bench.leader("jobs")
        self.seen["leaders"] += bench.process is not old
        self.members = [self.connect() for _ in self.members]
        for job in self.jobs.values():
            job.holder = None

    def reset(self):
        first = self.random.randint(self.bench.partition().log_start_offset, len(self.times))
        partitions = [alter.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=first)]
        topics = [alter.AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=partitions)]
        response = self.bench.ask_coordinator(alter.AlterShareGroupOffsetsRequest(group_id="g", topics=topics))
        assert not response.responses[0].partitions[0].error_code
        self.jobs = {offset: Job(self.times[offset]) for offset in range(first, len(self.times)) if self.is_kept(offset)}
        self.given_up, self.lost, self.old_letters = set(), 0, len(self.bench.records("dlq.g"))

    def is_kept(self, offset):
        """Retention also deletes finished jobs above the log start."""
        return self.bench.partition().kept.count(offset, offset + 1)

    def notice_deletions(self):
        assert all(map(self.is_kept, self.jobs))
        start = self.bench.partition().log_start_offset
        for offset in [offset for offset in self.jobs if offset < start]:
            assert self.kind == "losing"
            if self.jobs[offset].holder is None:
                del self.jobs[offset]
                self.lost += 1
                self.seen["lost"] += 1

    def check(self):
        bench, start = self.bench, -1
        bench.until(lambda: not bench.jobs().dying)
        while start != bench.partition().log_start_offset:  # a report and the table are compared at one log start
            start = bench.partition().log_start_offset
            (report,), ((first, lag),) = bench.watched().partitions, bench.positions()
        self.notice_deletions()
        jobs, certain = report.jobs, self.jobs.keys() - self.replaced
        assert len(certain) <= lag == report.lag == jobs.unfinished <= len(self.jobs)
        while not self.is_kept(first):
            first += 1
        assert min(self.jobs, default=len(self.times)) <= first <= max(min(certain, default=len(self.times)), start)
        assert jobs.locked == len(self.held(*self.members))
        read = bench.partition().shares.writer.queues["g"].ledger.end_offset
        due = self.due(bench.wall_ms - 2 * SLACK_MS) - self.replaced
        assert len(due) <= jobs.due <= len(self.due(bench.wall_ms + SLACK_MS) | set(range(read, len(self.times))) | self.replaced)
        assert (report.status in ("ok", "failing")) == (jobs.unfinished == jobs.delayed), "nobody has joined the group"
        if report.status == "failing":
            assert jobs.failed
            assert bench.wall_ms - self.succeeded_ms >= FAILING_MS
        assert jobs.lost >= self.lost and jobs.dead + jobs.lost == len(self.given_up) + self.lost
        letters = {int(letter.value) for letter in bench.records("dlq.g")[self.old_letters :]}
        assert letters <= self.given_up and len(self.given_up - letters - self.replaced) <= jobs.lost - self.lost
        assert self.kind == "losing" or not jobs.lost
        self.seen["letters"] += bool(letters)

    def step(self, step):
        if any(self.bench.wall_ms - self.jobs[offset].locked_ms > LOCK_MS / 2 for offset in self.held(*self.members)):
            self.expire()
            self.check()
        step()
        self.check()


@pytest.mark.slow
@pytest.mark.parametrize("kind", TOPICS)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in some(range(1, 10)))])
def test_every_job_is_accounted_for(kind, seed, monkeypatch):
    monkeypatch.setattr("broker.partition.run_table.PAGE_RUNS", 8)
    model = Model(kind, seed)
    steps = [model.produce] * 14 + [model.fetch] * 24 + [model.acknowledge] * 14 + [model.pause] * 8
    steps += [model.disconnect] * 3 + [model.elect] * 4 + [model.reset] * 2 + [model.expire]
    for step in model.random.sample(steps, len(steps)):
        model.step(step)
    while model.bench.positions()[0][1]:
        model.step(model.fetch)
        model.step(model.acknowledge)
    assert not model.jobs.keys() - model.replaced and model.seen["letters"] and model.seen["leaders"]
    model.pause()  # the first job may have been the last to finish
    assert {"losing": model.seen["lost"], "holding": model.bench.partition().log_start_offset, "compacted": model.replaced}[kind]
