"""The workload of consumer groups (KIP-848): members of both protocols come and go, so that the group is converted again and again."""

from dataclasses import replace

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.levels import GROUP_KINDS
from tests.simulation.consumer_members import GROUP, SESSION_MS, Consumer
from tests.simulation.coordinating import Coordinating
from tests.simulation.coordinator_invariants import CoordinatorStatesEqual, GroupOffsetsMonotonic
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US

SETTINGS = {"group.consumer.session.timeout.ms": SESSION_MS, "group.consumer.assignment.interval.ms": 60}


class OffsetsMonotonic(GroupOffsetsMonotonic):
    def see(self, group, key, found):
        found.pop(GROUP, None)  # the classic generation ends with a conversion
        super().see(group, key, found)


class Consuming(Coordinating):
    """After the faults, the members must share all partitions. Then they die, and nothing of them may remain."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.coordinator = self.group_of(GROUPS_TOPIC, GROUP)
        self.coordinators = [self.coordinator]
        self.image = replace(self.image, feature_level=GROUP_KINDS)
        self.resting = self.ended = False

    @property
    def invariants(self):
        return [CoordinatorStatesEqual(self.cluster), OffsetsMonotonic(self.cluster)]

    def host(self, node):
        hosted = super().host(node)
        hosted.settings.update(SETTINGS)
        return hosted

    def open(self):
        self.classic_share = self.cluster.random.choice((0, 0.3, 0.7))
        self.members = [Consumer(self, number) for number in range(3)]

    def start(self):
        for member in self.members:
            member.begin(member.work(), self.cluster.random.randrange(SECOND_US))

    def check_owners(self):
        """A member may use its partitions until its session may have expired."""
        users = {member.name: member.positions for member in self.members if member.lease_us > self.cluster.scheduler.now_us}
        if sum(map(len, users.values())) != len(set().union(*users.values())):
            raise Broken(f"TwoOwners: {users}")

    def finish(self):
        self.client_loss, self.resting = 0.0, True

    def _machine(self):
        leader = self.cluster.leader_of(self.coordinator)
        return leader.hosted.groups_machine(self.coordinator) if leader is not None else None

    def waiting(self):
        machine = self._machine()
        group = machine.find(GROUP) if machine is not None else None
        if group is None:
            return "the group has no coordinator"
        if not self.ended:
            shares = sorted(len(member.positions) for member in self.members)
            if shares != [1, 1, 2] or not group.is_stable():
                return f"the group is {group.state_name()}, with shares of {shares}"
            self.ended = True
            for member in self.members:
                member.kill()
        return "" if group.is_empty() and not machine.shard._locks else "dead members remain"

    def has_remains(self, group, records):
        return len(records) != 2 or group.memory_bytes()

    def check_final(self):
        machine = self._machine()
        entry, group = machine.state.entries[GROUP], machine.managed.groups.get(GROUP)
        records = entry.managed.values if entry.managed is not None else {}
        if len(machine.managed._timers) or (records if group is None else self.has_remains(group, records)):
            raise Broken(f"StateGrows: the empty group has the records {list(records)}, timers or memory")
        for (_, place), offset in self.group_offsets.acknowledged.items():
            if offset >= 0:
                self.group_offsets.fetched(GROUP, place, entry.offset(*place).offset, offset)
