"""The workload `later`: an operator replaces a topic and keeps its later records, while transactions run, markers are late and nodes are killed.

The model is what the jobs were told: each confirmed transaction is in all partitions, unless it was skipped, and no other is in only some.
"""

from broker.coordinator.transactions.wire import METHOD_MARKERS
from broker.metadata.tasks import DONE, RUNNING
from tests.simulation.backup.ledger_job import LEDGER, LedgerJob
from tests.simulation.backup.topic_restores import TopicRestores
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US

STEPS = 6
RESTS_US = (50_000, 3 * SECOND_US, 6 * SECOND_US)
ANSWER_MS = 3_000
"""A job waits this long for the confirmation of a commit."""


class LaterRecords(TopicRestores):
    """`spans`: the skipped times, each with the last transaction that each job had begun before it."""

    def __init__(self, seed, scene="steps"):
        super().__init__(seed, scene, keep_ms=3_600_000)
        self.spans = []

    def steps(self):
        self._keep(0)
        self.jobs = [LedgerJob(self.cluster, number, rest_us) for number, rest_us in enumerate(RESTS_US)]
        self._wait("commits", lambda: all(job.committed for job in self.jobs))
        self.cluster.network.call_delay_us = self._delay_us
        self._kill_for(1_000)
        for _ in range(STEPS):
            self._replace()
        self._end_faults()
        for job in self.jobs:
            job.finish()
        self._wait("the jobs", lambda: all(job.finished for job in self.jobs))
        self._pass(10)
        self._check()

    def _delay_us(self, method, _node):
        """Markers are late, and so is the call between a partition's last read and its promotion."""
        if method == "later.writers":
            return 2 * SECOND_US
        return self.random.choice((0, 0, 0, SECOND_US // 3, 2 * SECOND_US)) if method == METHOD_MARKERS else 0

    def _watch(self):
        if LEDGER in self._image().topics:
            for job in self.jobs:
                job.follow(self._image().topics)

    def _replace(self):
        self._pass(1)
        self._wait_saved()
        from_ms, begun = self.now_ms, [job.count for job in self.jobs]
        self._pass(3 * self.random.random())
        skips = self.counts["skipped_span"] <= self.counts["kept_all"]  # so that each run has both
        span = range(from_ms, self.now_ms) if skips else range(0)
        skipping = {"skip_from_ms": span.start, "skip_until_ms": span.stop} if span else {}
        known = set(self._image().tasks)
        answer = self._call(lambda node: node._operations.restores.start(topic=LEDGER, at_ms=from_ms, replace=True, keep_later=True, **skipping))
        self._pass(0.5 if isinstance(answer, dict) else 6)
        for task_id in self._image().tasks.keys() - known:
            self._wait("the restore", lambda task_id=task_id: self._image().tasks[task_id].state != RUNNING)
            if self._image().tasks[task_id].state != DONE:
                raise Broken(f"WrongEnd: {self._image().tasks[task_id]}")
            self.spans += [(span, begun)] if span else []
            self.counts["skipped_span" if span else "kept_all"] += 1

    def _check(self):
        partitions = [list(self._read_committed(one.group_id)[1].values()) for one in self._image().topics[LEDGER].partitions]
        for span, begun in self.spans:
            for job, last_before in zip(self.jobs, begun, strict=True):
                near = {count: time_ms for count, time_ms in job.committed.items() if span.start <= time_ms <= span.stop + ANSWER_MS}
                inside = {count for count, time_ms in near.items() if count > last_before and time_ms < span.stop}
                job.committed = {count: time_ms for count, time_ms in job.committed.items() if count not in near}
                job.asked -= inside
                self.counts["skipped_transactions"] += len(inside)
        for job in self.jobs:
            job.check_records(partitions, self.now_ms, LEDGER)
