"""The clients of the workload `consumers`. Each life of a client has one protocol, and ends when it leaves or dies."""

from functools import partial
from itertools import count

from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.coordinator.groups.consumer.heartbeat import Heartbeat, HeartbeatResult, heartbeat
from broker.coordinator.groups.members import JoinRequest, Protocol
from broker.coordinator.groups.offsets import CommitRequest
from broker.coordinator.groups.rebalance import SyncRequest
from broker.coordinator.groups.records import StoredOffset
from chronik._kafka.client.assignors import read_assignment
from chronik._kafka.errors import ErrorCode
from tests.simulation.clients import RETRY_US, Client, Refused, Rest
from tests.simulation.coordinating import PLAIN_PARTITIONS, PLAIN_TOPIC
from tests.simulation.members import JOIN_TIMEOUT_US, Membership
from tests.unit.coordinator.support import assignment, subscription

GROUP = "consumers"
SESSION_MS = 800
LEASE_US = 700_000
"""Shorter than the session and the rebalance timeout, because clocks drift."""
FENCED = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.FENCED_INSTANCE_ID, ErrorCode.GROUP_ID_NOT_FOUND)


def refusing(done):
    return lambda error: done(Refused(error.code))


class Consumer(Client):
    """`positions`: the next offset of each partition that it uses, by number."""

    def __init__(self, workload, number):
        super().__init__(workload.cluster, f"consumer-{number}")
        self.workload, self.counts = workload, workload.cluster.counts
        self.instance = self.name if number == 0 else None
        self.coordinator = Membership(self, GROUP, PLAIN_TOPIC, PLAIN_PARTITIONS)
        self.topic_id = workload.topic_id(PLAIN_TOPIC)
        self.positions = {}
        self.lease_us = 0

    def work(self):
        for life in count():
            yield from self._classic_life() if self.random.random() < self.workload.classic_share else self._life(f"{self.name}.{life}")
            self.positions = {}
            yield Rest(self.random.randrange(10_000, 600_000))

    def _happens(self, what, chance):
        happens = not self.workload.resting and self.random.random() < chance
        self.counts[what] += happens
        return happens

    def _take(self, numbers, sent_us):
        new = sorted(numbers - self.positions.keys())
        self.positions = {number: self.positions.get(number, 0) for number in sorted(numbers)}
        self.lease_us = sent_us + LEASE_US
        self.workload.check_owners()
        if new:
            self.counts["assignments"] += 1
            offsets = yield from self.coordinator.fetch([(PLAIN_TOPIC, number) for number in new], False)
            self.positions |= {number: max(offset, 0) for (_, number), offset in offsets.items()}

    def _consume(self, member_id, epoch):
        """After a long sleep it commits as if it had not slept."""
        yield Rest(self.random.randrange(500_000, 2_000_000) if self._happens("member_slept", 0.015) else self.random.randrange(5_000, 60_000))
        self.positions = {number: offset + 1 for number, offset in self.positions.items()}
        offsets = {(PLAIN_TOPIC, number): StoredOffset(offset, -1, "", -1, -1, self.topic_id) for number, offset in self.positions.items()}
        request = CommitRequest(GROUP, epoch, member_id, self.instance, offsets)
        answer = yield from self.coordinator.ask(lambda machine, done: machine.commit(request, done, refusing(done)))
        if isinstance(answer, Refused):
            self.counts[f"commit_{answer.error.name}"] += 1
        elif answer:
            self.counts["group_commits"] += 1
            for place, value in offsets.items():
                self.workload.group_offsets.acknowledge(GROUP, place, value.offset)

    def _beat(self, request):
        def run(machine, done):
            self.counts["upgrades"] += request.epoch == 0 and GROUP in machine.rebalancer.groups
            machine.managed.run(ConsumerGroup, GROUP, partial(heartbeat, request), done, refusing(done), request.epoch == 0)

        return self.coordinator.ask(run)

    def _life(self, member_id):
        wanted = self.random.choice(({"topics": frozenset([PLAIN_TOPIC])}, {"pattern": "pla.*"}))
        everything = {**wanted, "rebalance_timeout_ms": SESSION_MS, "assignor": self.random.choice((None, "range", "uniform"))}
        epoch, news, assigned = 0, everything, set()
        while not self._happens("member_died", 0.01):
            if self._happens("member_left", 0.03):
                self.positions = {}
                yield from self._beat(Heartbeat(member_id, -2 if self.instance else -1, instance_id=self.instance))
                return
            sent_us, owned = self.cluster.scheduler.now_us, frozenset((self.topic_id, number) for number in self.positions)
            answer = yield from self._beat(Heartbeat(member_id, epoch, instance_id=self.instance, owned=owned, **news))
            if not isinstance(answer, HeartbeatResult):
                news = everything
                if answer is not None and answer.error in FENCED:
                    self.counts["member_fenced"] += 1
                    epoch, self.positions = 0, {}
                yield Rest(RETRY_US)
                continue
            epoch, news = answer.epoch, {}
            if answer.assigned is not None:
                assigned = {number for _, number in answer.assigned}
            if self.positions.keys() <= assigned:
                yield from self._take(assigned, sent_us)
            elif not self._happens("revocation_late", 0.5):  # its rebalance timeout runs, so the lease is not extended
                self.positions = {number: offset for number, offset in self.positions.items() if number in assigned}
            yield from self._consume(member_id, epoch)

    def _classic_life(self):
        member_id, offers = "", [Protocol("range", subscription(PLAIN_TOPIC))]
        while True:
            self.positions = {}
            request = JoinRequest(GROUP, member_id, self.instance, self.name, "/client", SESSION_MS, SESSION_MS, "consumer", offers, True, True)
            joined = yield from self.coordinator.ask(lambda machine, done, request=request: machine.join(request, done), JOIN_TIMEOUT_US)
            if joined is not None and joined.error in FENCED:
                member_id = ""
            elif joined is not None and joined.error in (ErrorCode.NONE, ErrorCode.MEMBER_ID_REQUIRED):
                member_id = joined.member_id
            if joined is None or joined.error:
                yield Rest(RETRY_US)
            elif (yield from self._generation(joined)):
                return

    def _generation(self, joined):
        """Returns whether this life has ended."""
        ask, own = self.coordinator.ask, (GROUP, joined.generation_id, joined.member_id, self.instance)
        names = sorted(name for name, _, _ in joined.members)
        shares = {name: assignment(PLAIN_TOPIC, range(place, PLAIN_PARTITIONS, len(names))) for place, name in enumerate(names)}
        sent_us = self.cluster.scheduler.now_us
        synced = yield from ask(lambda machine, done: machine.sync(SyncRequest(*own, None, None, shares), done), JOIN_TIMEOUT_US)
        if synced is None or synced.error:
            return False
        self.counts["classic_in_consumer_group" if not joined.leader else "classic_generations"] += 1
        while not self._happens("member_left", 0.02):
            yield from self._take({number for _, number in read_assignment(synced.assignment)}, sent_us)
            yield from self._consume(joined.member_id, joined.generation_id)
            sent_us = self.cluster.scheduler.now_us
            if (yield from ask(lambda machine, done: machine.heartbeat(*own, done))) is not ErrorCode.NONE:
                return False
        self.positions = {}
        yield from ask(lambda machine, done: machine.leave(GROUP, [own[2:]], done, refusing(done)))
        return True
