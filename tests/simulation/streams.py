"""The workload of streams groups (KIP-1071): three threads in two processes come and go. Each task has one standby copy."""

from functools import partial

from broker.coordinator.groups.streams.group import StreamsGroup
from broker.coordinator.groups.streams.heartbeat import Caller, HeartbeatResult, copies_of, heartbeat
from broker.coordinator.groups.streams.member import Role
from tests.simulation.clients import RETRY_US, Rest
from tests.simulation.consumer_members import FENCED, GROUP, SESSION_MS, Consumer, refusing
from tests.simulation.consumers import Consuming
from tests.simulation.coordinating import PLAIN_PARTITIONS, PLAIN_TOPIC
from tests.simulation.invariants import Broken
from tests.unit.coordinator.topologies import heartbeat_request, part, topology

TOPOLOGY = topology(part([PLAIN_TOPIC], stores=[PLAIN_TOPIC]))
SETTINGS = {
    "group.streams.session.timeout.ms": SESSION_MS,
    "group.streams.assignment.interval.ms": 60,
    "group.streams.initial.rebalance.delay.ms": 100,
    "group.streams.num.standby.replicas": 1,
}


def active(copies):
    return {copy.task[1] for copy in copies if copy.role is Role.ACTIVE}


class Thread(Consumer):
    """`copies`: what it runs. Like Java's client, it reports them only after a change or an error."""

    def __init__(self, workload, number):
        super().__init__(workload, number)
        self.process_id, self.copies = f"process-{number % 2}", set()

    def _send(self, member_id, epoch, owned=None):
        body = heartbeat_request(
            member_id, epoch, TOPOLOGY, owned, instance_id=self.instance, process_id=self.process_id, rebalance_timeout_ms=SESSION_MS
        )
        action = partial(heartbeat, Caller(self.name, "/client", 1), body)
        return self.coordinator.ask(lambda machine, done: machine.managed.run(StreamsGroup, GROUP, action, done, refusing(done), epoch == 0))

    def _keep(self, copies):
        self.copies = self.copies & copies
        self.positions = {number: self.positions[number] for number in sorted(active(self.copies))}

    def _life(self, member_id):
        epoch, reported, assigned = 0, None, set()
        while not self._happens("member_died", 0.01):
            if self._happens("member_left", 0.03):
                self._keep(set())
                yield from self._send(member_id, -2 if self.instance else -1)
                return
            sent_us = self.cluster.scheduler.now_us
            answer = yield from self._send(member_id, epoch, None if reported == self.copies else self.copies)
            if not isinstance(answer, HeartbeatResult):
                reported = None
                if answer is not None and answer.error in FENCED:
                    self.counts["member_fenced"] += 1
                    self._keep(set())
                    epoch = 0
                yield Rest(RETRY_US)
                continue
            epoch, reported = answer.response.member_epoch, self.copies
            if answer.response.active_tasks is not None:
                assigned = copies_of(answer.response)
            if all(copy in assigned or copy.task[1] in active(assigned) for copy in self.copies):
                self.counts["promotions"] += len(self.copies - assigned)
                self.copies = assigned
                yield from self._take(active(assigned), sent_us)
            elif not self._happens("revocation_late", 0.5):  # its rebalance timeout runs, so the lease is not extended
                self._keep(assigned)
            yield from self._consume(member_id, epoch)
        self._keep(set())


class Streaming(Consuming):
    def host(self, node):
        hosted = super().host(node)
        hosted.settings.update(SETTINGS)
        return hosted

    def open(self):
        self.classic_share = 0
        self.members = [Thread(self, number) for number in range(3)]

    def check_owners(self):
        super().check_owners()
        running = [(one.process_id, copy.task) for one in self.members if one.lease_us > self.cluster.scheduler.now_us for copy in one.copies]
        if len(running) != len(set(running)):
            raise Broken(f"TwoCopiesInOneProcess: {sorted(running)}")

    def waiting(self):
        if not self.ended and sum(len(member.copies) for member in self.members) != 2 * PLAIN_PARTITIONS:
            return "copies of tasks are missing"
        return super().waiting()

    def has_remains(self, group, records):
        return len(records) != 3 or group.statics or group.memory_bytes() != group.application.memory_bytes()
