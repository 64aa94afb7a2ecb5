"""Random steps on a queue that keeps the order of keys, against a table of its unfinished records."""

from dataclasses import dataclass
from random import Random

import pytest

from chronik._kafka.sharing import Verdict
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_order import OFF, ON, delete_below, get, send
from tests.unit.shares.test_prefetching import Worker

GROUP = {"share.redelivery.backoff.ms": 400, "share.redelivery.backoff.max.ms": 400, "share.delivery.count.limit": 25}
BROKER = {
    "group.share.max.delivery.count.limit": "25",
    "group.share.record.lock.duration.ms": "3600000",
    "group.share.max.record.lock.duration.ms": "3600000",
}
SLACK_MS = 1500
VERDICTS = (*[Verdict.ACCEPT] * 5, Verdict.RELEASE, Verdict.RELEASE, Verdict.REJECT)


@dataclass
class Job:
    """`is_delayed`: its producer has delayed it, so it may be overtaken. `due_ms`: an upper bound.

    `is_deleted`: only its holder still has it, so the leader may not know its key.
    """

    key: str
    is_delayed: bool
    due_ms: int
    holder: Worker | None = None
    is_deleted: bool = False


class Model:
    def __init__(self, seed):
        self.random = Random(seed)
        self.bench = Bench(GROUP | ON, broker=BROKER)
        self.bench.beat("a")
        self.is_on = True
        self.jobs = {}
        self.workers = [Worker(self.bench, name) for name in "ab"]
        self.fetch()

    def produce(self):
        random, bench = self.random, self.bench
        keys, delay_ms = random.choices("aaabbcdefg-", k=random.choice((1, 3, 25))), random.choice((0, 0, 0, 700, 4000))
        self.jobs |= {offset: Job(key, delay_ms > 0, bench.wall_ms + delay_ms) for offset, key in enumerate(keys, bench.partition().high_watermark)}
        send(bench, keys, delay_ms, random.choice((0, 4)))

    def fetch(self):
        worker, before_ms = self.random.choice(self.workers), self.bench.wall_ms
        got = get(worker, max_records=self.random.choice((1, 4, 100)), max_wait_ms=2500)
        for offset in got:
            job = self.jobs[offset]
            same = {other: one for other, one in self.jobs.items() if one.key == job.key != "-" and self.is_on and not one.is_deleted}
            assert job.holder is None and not any(one.holder for one in same.values()), f"the key of {offset} is in use"
            assert not [other for other, one in same.items() if other < offset and not one.is_delayed], f"{offset} has overtaken"
            job.holder = worker
        if not got:
            idle = [job for job in self.jobs.values() if job.holder is None and job.due_ms + SLACK_MS < before_ms]
            busy = {job.key for job in self.jobs.values() if job not in idle and job.key != "-" and self.is_on}
            assert not [job for job in idle if job.key not in busy], "a free key is stuck"

    def acknowledge(self, share=0.7):
        for offset, job in list(self.jobs.items()):
            if job.holder is not None and self.random.random() < share:
                verdict = self.random.choice(VERDICTS)
                assert not job.holder.say(offset, verdict)
                job.holder, job.due_ms = None, self.bench.wall_ms
                if verdict != Verdict.RELEASE or offset < self.bench.partition().log_start_offset:
                    del self.jobs[offset]

    def switch(self):
        self.is_on = not self.is_on or self.random.random() < 0.3
        self.bench.configure(ON if self.is_on else OFF)

    def restart(self):
        """The workers reclaim most of their records."""
        self.bench.restart()
        self.workers = [Worker(self.bench, name) for name in "ab"]
        start = self.bench.partition().log_start_offset
        self.jobs = {offset: job for offset, job in self.jobs.items() if offset >= start}
        for offset, job in self.jobs.items():
            if job.holder is not None:
                job.holder = self.workers[job.holder.name == "b"] if self.random.random() < 0.7 else None
                assert job.holder is None or not job.holder.say(offset, Verdict.RENEW)

    def delete(self):
        start = min(min(self.jobs, default=0) + 5, self.bench.partition().high_watermark)
        delete_below(self.bench, start)
        self.jobs = {offset: job for offset, job in self.jobs.items() if offset >= start or job.holder is not None}
        for offset in [offset for offset in self.jobs if offset < start]:
            self.jobs[offset].is_deleted = True

    def check(self):
        jobs = self.bench.jobs()
        assert (jobs.unfinished - jobs.dying, jobs.locked) == (len(self.jobs), sum(job.holder is not None for job in self.jobs.values()))
        assert min(jobs.due, jobs.delayed, jobs.behind_key) >= 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(examples(20)))
def test_no_record_overtakes_and_no_key_is_stuck(seed, monkeypatch):
    monkeypatch.setattr("broker.partition.run_table.PAGE_RUNS", 8)
    for module in ("key_reader", "key_scheduler"):
        monkeypatch.setattr(f"broker.shares.keys.{module}.KEYS_PER_STEP", 7)
    model = Model(seed)
    steps = [model.produce] * 12 + [model.fetch] * 30 + [model.acknowledge] * 20 + [model.switch] * 4 + [model.restart] * 3 + [model.delete] * 2
    for step in model.random.sample(steps, len(steps)):
        step()
        model.check()
    for _ in range(500):
        if not model.jobs:
            break
        model.fetch()
        model.acknowledge(share=1)
    assert not model.jobs and model.bench.process.member.shares.context.key_queues_bytes == 0
