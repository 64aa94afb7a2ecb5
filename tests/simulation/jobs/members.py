"""Members of a share group that accept, release, reject, forget and crash, and the checks of what they see."""

from __future__ import annotations

from functools import partial

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest
from chronik._kafka.sharing import PREFETCH, Ending, Verdict
from tests.simulation.invariants import Broken
from tests.simulation.jobs.wire import Wire, acknowledge_request, acquired, fetch_request
from tests.simulation.scheduler import SECOND_US
from tests.simulation.workload import decode_values

LOCK_MS = 1_000
POSTPONED_MS = 1_500
FAULTY = (Verdict.ACCEPT,) * 6 + (Verdict.RELEASE,) * 4 + (Verdict.REJECT, None)
FAILURE = "KeyError in pay"


def fails(offset):
    return offset % 5 == 0


class Deliveries:
    """Of one partition. `accepted`: sent, `finished`: confirmed. `locks`: (member, term, end of the lock) by offset."""

    def __init__(self, producer):
        self.producer = producer
        self.accepted, self.finished, self.locks = set(), set(), {}
        self.failed = set()

    def delivered(self, offset, value, member, term, now_us):
        name = f"{self.producer.history.name} offset {offset}"
        if offset in self.finished:
            raise Broken(f"DeliveredAfterAcknowledgement: {name}")
        if self.is_locked(offset, term, now_us):
            holder, held_in, _ = self.locks[offset]
            raise Broken(f"LockedTwice: {name} by {holder} in term {held_in} and {member} in term {term}")
        self.locks[offset] = member, term, now_us + 1000 * (LOCK_MS - 5)

    def is_locked(self, offset, term, now_us):
        """Locks end with their leader."""
        _, held_in, until_us = self.locks.get(offset, (None, 0, 0))
        return held_in >= term and now_us < until_us

    def surely_failed(self):
        """The jobs that the counts of failures must have."""
        return self.failed

    def rest_us(self):
        """A member without jobs waits so much longer before its next fetch."""
        return 0

    def let_go(self, member, offsets):
        for offset in offsets:
            if self.locks.get(offset, (None,))[0] == member:
                del self.locks[offset]


class Member:
    """Reads one partition. After any trouble it connects and joins again. The first of each partition counts calls, as a handler does."""

    def __init__(self, cluster, deliveries, name):
        self.cluster, self.deliveries, self.name = cluster, deliveries, name
        self.producer, self.random = deliveries.producer, cluster.random
        self.wire, self.attempt, self.epoch = None, 0, 0
        self.counts_calls = name.endswith(".0")
        self.later(1, self.join)

    def later(self, delay_us, work):
        """Replaces what was planned before."""
        self.attempt += 1
        self.cluster.scheduler.at(delay_us, lambda attempt=self.attempt: work() if attempt == self.attempt else None)

    def connect(self, group):
        if self.wire is not None:
            self.wire.close()
            self.deliveries.let_go(self.name, list(self.deliveries.locks))
        process = self.cluster.leader_for_clients(group) if group else None
        self.wire = Wire(process) if process is not None and process.serving else None
        self.later(200_000, self.join)
        return self.wire is not None

    def send(self, request, then):
        self.later(2 * SECOND_US, self.join)
        self.wire.send(request, then)

    def join(self):
        if not self.producer.stopped and self.connect(self.cluster.coordinator):
            self.send(self.heartbeat(), lambda response: self.later(50_000, self.join if response.error_code else self.open))

    def heartbeat(self):
        return ShareGroupHeartbeatRequest(group_id="g", member_id=self.name, subscribed_topic_names=[self.producer.name])

    def beat(self):
        """Real members do so every few seconds. Only then does a coordinator with stale metadata store a topic that was made again."""
        process = self.cluster.leader_for_clients(self.cluster.coordinator)
        if not self.producer.stopped and process is not None and process.serving:
            Wire(process).send(self.heartbeat(), lambda _: None)
            self.cluster.scheduler.at(self.random.randrange(2 * SECOND_US, 8 * SECOND_US), self.beat)

    def open(self):
        self.epoch = 0
        if self.connect(self.producer.group):
            self.work([])

    def work(self, offsets):
        faulty, producer = not self.cluster.healing, self.producer
        if faulty and offsets and self.random.random() < 0.03:
            self.cluster.counts["member_crashed"] += 1
            self.join()
            return
        verdicts = {offset: verdict for offset in offsets if (verdict := self.random.choice(FAULTY) if faulty else Verdict.ACCEPT)}
        self.deliveries.let_go(self.name, verdicts)
        self.deliveries.accepted.update(offset for offset, verdict in verdicts.items() if verdict == Verdict.ACCEPT)
        postpones = self.counts_calls and self.random.random() < 0.5
        note = {"is_postponed": True, "delay_ms": POSTPONED_MS} if postpones else {}
        acks = [(offset, offset, verdict, note | self.report(offset, verdict)) for offset, verdict in verdicts.items()]
        if acks and self.random.random() < 0.5:
            request = acknowledge_request(self.name, self.epoch, producer.topic_id, producer.partition, acks)
        else:
            limits = {"max_records": self.random.choice((1, 2, 50)), "share_acquire_mode": self.random.randrange(2), "max_wait_ms": 900}
            if self.counts_calls:
                limits |= {"share_acquire_mode": PREFETCH, "counts_calls": True}
            request = fetch_request(self.name, self.epoch, producer.topic_id, [producer.partition], acks, **limits)
        self.epoch += 1
        self.send(request, partial(self.answered, verdicts))

    def report(self, offset, verdict):
        """One task fails whenever it is accepted, as in Celery."""
        if verdict != Verdict.ACCEPT or not fails(offset):
            return {}
        return {"task": "pay", "reason": f"{FAILURE}: {offset}"}

    def answered(self, verdicts, response):
        failed, offsets = response.error_code, []
        for part in (part for topic in response.responses for part in topic.partitions):
            failed = part.error_code not in (ErrorCode.NONE, ErrorCode.INVALID_RECORD_STATE)
            if not getattr(part, "acknowledge_error_code", part.error_code):
                self.deliveries.finished.update(offset for offset, verdict in verdicts.items() if verdict != Verdict.RELEASE)
                self.deliveries.failed.update(offset for offset, verdict in verdicts.items() if self.report(offset, verdict))
                self.cluster.counts["confirmed"] += len(verdicts)
            if getattr(part, "acquired_records", ()):
                offsets = self.received(part)
        rest_us = 0 if offsets else self.deliveries.rest_us()
        self.later(rest_us + self.random.randrange(200, 60_000), self.join if failed else partial(self.work, offsets))

    def received(self, part):
        values = dict(decode_values([part.records]))
        term = self.wire.process.partitions[self.producer.group].leader_epoch
        for offset, count in acquired(part):
            if values.get(offset) not in self.producer.history.sent:
                raise Broken(f"MissingRecord: {self.producer.history.name} offset {offset} is locked, but not in the response")
            self.deliveries.delivered(offset, values[offset], self.name, term, self.cluster.scheduler.now_us)
            self.cluster.counts["redelivered"] += count > 1
        self.cluster.counts.update(f"ending_{Ending(one.ending).name.lower()}" for one in part.acquired_records)
        return [offset for offset, _ in acquired(part)]
