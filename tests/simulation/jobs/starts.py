"""The workload `starts`: the workload `queues`, with members that start their jobs, as Celery's workers do without `acks_late`.

A job whose start is committed is never delivered again. It is given up only if its member has crashed, or has not reached its leader for long.
"""

from __future__ import annotations

from functools import partial

from broker.shares.state.attempts import ORPHAN_MS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import PREFETCH, Verdict
from tests.simulation.invariants import Broken
from tests.simulation.jobs.cluster import QueueCluster
from tests.simulation.jobs.members import Deliveries, Member
from tests.simulation.jobs.wire import fetch_request

BEGUN = {"has_begun": True}


class _Starts(Deliveries):
    """`started`: the start is committed."""

    def __init__(self, producer):
        super().__init__(producer)
        self.started = set()

    def delivered(self, offset, *details):
        if offset in self.started:
            raise Broken(f"StartedJobIsDelivered: {self.producer.history.name} offset {offset}")
        super().delivered(offset, *details)


class _Starter(Member):
    """`running`: its started jobs, until their accept is confirmed or a verdict is refused. `ended`: those of them whose call has ended.

    `held`: for running jobs whose start is committed, the term and the time of the last request that has kept their lock.
    """

    def __init__(self, cluster, deliveries, name):
        super().__init__(cluster, deliveries, name)
        self.running = set()
        self.ended = set()
        self.held = {}

    def work(self, offsets):
        is_faulty = not self.cluster.healing
        self.running.update(offsets)
        if is_faulty and self.running and self.random.random() < 0.01:
            self.cluster.counts["member_crashed"] += 1
            self.forget(list(self.running))
            self.deliveries.let_go(self.name, list(self.deliveries.locks))
            self.name += "'"
            self.join()
            return
        may_acknowledge = self.epoch > 0
        offsets = sorted(self.running) if may_acknowledge else []
        self.ended.update(offset for offset in offsets if not is_faulty or self.random.random() < 0.2)
        verdicts = {offset: Verdict.ACCEPT if offset in self.ended else Verdict.START for offset in offsets}
        self.deliveries.let_go(self.name, verdicts)
        self.deliveries.accepted.update(self.ended)
        acks = [(offset, offset, verdict, BEGUN | self.report(offset, verdict)) for offset, verdict in verdicts.items()]
        fields = {"max_records": 10 if may_acknowledge else 0, "share_acquire_mode": PREFETCH, "counts_calls": True, "reports_calls": True}
        request = fetch_request(self.name, self.epoch, self.producer.topic_id, [self.producer.partition], acks, **fields)
        self.epoch += 1
        self.send(request, partial(self.judged, verdicts, self.cluster.scheduler.now_us))

    def forget(self, offsets):
        for offset in offsets:
            self.running.discard(offset)
            self.ended.discard(offset)
            self.held.pop(offset, None)

    def judged(self, verdicts, sent_us, response):
        """The commit of an accept has the starts of its request, too."""
        codes = [part.acknowledge_error_code for topic in response.responses for part in topic.partitions]
        started = [offset for offset, verdict in verdicts.items() if verdict == Verdict.START]
        if verdicts and codes == [ErrorCode.NONE]:
            self.note_held(started if len(started) < len(verdicts) else [one for one in started if one in self.held], sent_us)
            self.forget(verdicts.keys() - started)
        elif verdicts and codes == [ErrorCode.INVALID_RECORD_STATE]:
            self.check_refusal(response, verdicts)
        self.answered({offset: verdict for offset, verdict in verdicts.items() if verdict == Verdict.ACCEPT}, response)

    def note_held(self, offsets, sent_us):
        partition = self.wire.process.partitions.get(self.producer.group)
        term = partition and partition.leader_epoch
        self.deliveries.started.update(offsets)
        for offset in offsets:
            self.cluster.counts["started"] += offset not in self.held
            self.cluster.counts["kept_through_election"] += offset in self.held and self.held[offset][0] != term
            self.held[offset] = term, sent_us

    def check_refusal(self, response, offsets):
        """The message names the first job that the member does not hold."""
        message = response.responses[0].partitions[0].acknowledge_error_message
        refused = [offset for offset in offsets if f"offset {offset}:" in message]
        for offset in refused:
            if offset in self.held and self.cluster.scheduler.now_us - self.held[offset][1] < 900 * ORPHAN_MS and not self.is_shared(offset):
                raise Broken(f"RunningJobIsGivenUp: {self.producer.history.name} offset {offset}")
        self.forget(refused)

    def is_shared(self, offset):
        """The job may be finished, or another member has got it before its first start has arrived, and may have taken it back."""
        others = (one for one in self.cluster.members if one.deliveries is self.deliveries and one is not self)
        return offset in self.deliveries.accepted or any(offset in one.running for one in others)


class StartingCluster(QueueCluster):
    new_deliveries = _Starts
    new_member = _Starter
