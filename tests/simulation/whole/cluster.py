"""A cluster of whole nodes and one run of it: events for a while, then healing, then the final checks. One integer decides everything."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import replace
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

from broker.partition.api import ReadResult
from chronik._kafka.errors import ErrorCode
from raft.group import RaftGroup
from tests.simulation.invariants import Broken, Invariants
from tests.simulation.scheduler import SECOND_US, Scheduler
from tests.simulation.whole.clients import Administrator, Producer
from tests.simulation.whole.disks import DiskFaults
from tests.simulation.whole.events import Events
from tests.simulation.whole.loop import Servers
from tests.simulation.whole.process import Process
from tests.simulation.whole.transport import NodeNetwork
from tests.simulation.workload import decode_values
from wal.entry import META_GROUP, GroupId

HEAL_US = 90 * SECOND_US
STEP_US = 200_000
TOPICS = ("moved", "remade", "both")


class NodeInvariants(Invariants):
    """The invariants of the workload `replication`, for groups that are created and deleted."""

    def __init__(self, cluster: Any) -> None:
        super().__init__(cluster)
        self.committed.entries = defaultdict(list)
        self._looked: defaultdict[int, dict[GroupId, tuple[Any, ...]]] = defaultdict(dict)  # by node: (group, its state at the last look)

    def after_event(self) -> None:
        touched = self.cluster.touched
        while touched:
            node = self.cluster.nodes.get(touched.pop())
            if node is not None and node.up:  # None: it was removed
                self._look(node)

    def on_crash(self, node: Any) -> None:
        super().on_crash(node)
        for group_id in list(self._looked[node.id]):
            self._forget(node, group_id)

    def _forget(self, node: Any, group_id: GroupId) -> RaftGroup:
        """The process has ended or deleted its replica. A replica that is opened there later is a new one."""
        self.on_rebuilt(node, group_id)
        return self._looked[node.id].pop(group_id)[0]

    def _look(self, node: Any) -> None:
        groups = node.groups
        looked = self._looked[node.id]
        if not looked.keys() <= groups.keys():
            for group_id in sorted(looked.keys() - groups.keys()):
                self.durability.on_closed(node, self._forget(node, group_id), group_id[:16] in node.image.deleting)
        for group_id, group in groups.items():
            if group.serving:
                self._leases.look(node, group)
            core = group.core
            mark = (group, core.term, core.role, core.commit_index, group.applied_index, group.serving, group.log.quarantined)
            before = looked.get(group_id)
            if before == mark:
                continue
            if before is not None and before[0] is not group:
                self.on_rebuilt(node, group_id)
            looked[group_id] = mark
            self.cluster.counts["throttled"] += bool(group.throttled)
            for invariant in self.all:
                invariant.look(node, group)


class WholeCluster:
    """Owns the nodes, the clients, and what the checks remember about them. `late`: a node that joins in the middle of the run, 0 = none."""

    def __init__(self, seed: int, nodes: int = 0, event_seconds: int = 25, only_fault: str = "") -> None:
        """`nodes` 0: the seed decides. `event_seconds`: simulated time with faults in `run`. `only_fault`: the only kind of `Events`."""
        self.only_fault = only_fault
        self.seed = seed
        self.event_seconds = event_seconds
        self.scheduler = Scheduler(seed)
        self.random: Random = self.scheduler.random
        self.counts: Counter[str] = Counter()
        count = nodes or self.random.choice((3, 4, 4, 5))
        self.seeds = self.random.choice(((1, 2, 3), (1, 2, 3), (1, 2)))
        self.late = count if count > 3 and self.random.random() < 0.5 else 0
        self.network = NodeNetwork(self.scheduler, self.counts)
        self.touched: set[int] = set()
        self.servers: Servers = {}
        self.nodes: dict[int, Process] = {node: Process(self, node) for node in range(1, count + 1)}
        self.network.nodes = self.nodes  # type: ignore[assignment]
        self.victim = 0
        self.workload: Any = SimpleNamespace(invariants=[])
        self.topics: dict[str, list[Producer]] = {}
        self.deleted: set[bytes] = set()
        self.invariants = NodeInvariants(self)
        self.administrator = Administrator(self)
        self.pace_us = self.random.choice((50_000, 400_000, 1_000_000))  # slow disks leave old checkpoints
        self._producers = 0

    @property
    def has_little_memory(self) -> bool:
        return self.seed % 5 == 1

    def run(self) -> None:
        """Run everything. Raises Broken."""
        scheduler = self.scheduler
        scheduler.after_event = self.invariants.after_event
        try:
            for process in self.nodes.values():
                if self.has_little_memory:
                    process.settings = replace(process.settings, memory_limit_bytes=12 << 10)
                    process.budget_bytes = 48 << 10  # limits the caches and catching up
                if process.id != self.late:
                    scheduler.at(self.random.randrange(1, 300_000), process.start)
            for name in TOPICS:
                scheduler.at(SECOND_US, partial(self.administrator.create, name, self.random.choice((1, 2))))
            if self.late:
                scheduler.at(self.random.randrange(4 * SECOND_US, 15 * SECOND_US), self._join_late)
            events, disks = Events(self), DiskFaults(self)
            self.events = events
            if self.seed % 8 in (0, 1, 2, 6):
                disks.start()
            events.start()
            scheduler.run_until(self.event_seconds * SECOND_US)
            disks.heal()
            events.heal()
            self._heal()
            self.counts["compactions"] += sum(process.member.cleaning.passes for process in self.nodes.values() if process.up)
            self.check_records()
        finally:
            for process in self.nodes.values():
                process.clock.alive = False  # their remaining callbacks do nothing

    def _join_late(self) -> None:
        late, self.late = self.late, 0
        self.counts["joined_late"] += 1
        self.nodes[late].start()

    def _heal(self) -> None:
        """Wait until every producer has another acknowledged batch and has paused, and until all replicas are as `__meta` assigns them."""
        start_us, trouble = self.scheduler.now_us, "nothing"
        wanted: dict[Producer, int] = {}
        limit_us = 3 * HEAL_US if self.has_little_memory else HEAL_US  # a rebuilt replica then gets about ten entries a second
        while trouble:
            if self.scheduler.now_us > start_us + limit_us:
                raise Broken(f"NoProgress: {limit_us // SECOND_US} s after healing: {trouble}")
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)
            if len(self.topics) < len(TOPICS):
                trouble = f"only {sorted(self.topics)} are made"
                continue
            wanted = wanted or {producer: producer.batches + 2 for producers in self.topics.values() for producer in producers}
            for producer, batches in wanted.items():
                producer.paused = producer.batches >= batches
            busy = [producer.history.name for producer in wanted if not producer.idle]
            trouble = f"producers of {busy} wait" if busy else self.why_not_settled()

    # -- facts ----------------------------------------------------------------------------------------------------

    def produce(self, name: str, topic_id: bytes, partitions: int) -> None:
        """The topic exists: start its producers."""
        self.topics[name] = []
        for partition in range(partitions):
            self._producers += 1
            self.topics[name].append(Producer(self, name, topic_id, partition, self._producers))

    def forget(self, name: str) -> bytes:
        """The topic is about to be deleted: its records are no longer checked."""
        producers = self.topics.pop(name)
        for producer in producers:
            producer.stopped = True
        return producers[0].topic_id

    def is_compacted(self, group: GroupId) -> bool:
        """Whether payloads may change. They do not, because every record has another key."""
        return False

    def key_of(self, value: bytes) -> bytes:
        return value[:12]

    def partition_count(self, name: str) -> int:
        return len(self.topics[name])

    def listening_at(self, address: str | None) -> Process | None:
        for process in self.nodes.values():
            if address == f"node{process.id}:9093" and process.clock.alive and process.transport is not None:
                return process
        return None

    def leader_for_clients(self, group: GroupId) -> Process | None:
        """According to the metadata of a random node."""
        serving = [process for process in self.nodes.values() if process.serving]
        if not serving:
            return None
        leader, _ = self.random.choice(serving).node.base.leaders.leader_of(group)  # type: ignore[union-attr]
        return self.nodes.get(leader)

    # -- from the processes ---------------------------------------------------------------------------------------

    def on_joined(self, process: Process) -> None:
        self.counts["joined"] += 1

    def on_crash(self, process: Process) -> None:
        self.invariants.on_crash(process)  # type: ignore[arg-type]

    def on_disk_lost(self, process: Process) -> None:
        dead = self.invariants.durability.dead
        for key in [key for key in dead if key[0] == process.id]:
            del dead[key]

    def fail(self, process: Process, error: BaseException) -> None:
        if isinstance(error, Broken):
            raise error
        raise Broken(f"node {process.id} stopped by itself: {type(error).__name__}: {error}") from error

    # -- at rest --------------------------------------------------------------------------------------------------

    def why_not_settled(self) -> str:
        """The first difference from what `__meta` assigns, or ""."""
        for process in self.nodes.values():
            if process.id != self.late and not process.serving:
                reasons = process.node.progress if process.node is not None else "never started"
                return f"node {process.id} does not serve: alive {process.clock.alive}, {reasons}"
        members = [process for process in self.nodes.values() if process.serving]
        image = members[0].image
        for process in members:
            if process.image != image:
                return f"nodes {members[0].id} and {process.id} have other metadata: versions {image.version}, {process.image.version}"
        if image.deleting or image.removals:
            return f"something is to be deleted still: {image.deleting}, {image.removals}"
        wanted: dict[int, set[GroupId]] = {process.id: {META_GROUP} for process in members}
        for topic in image.topics.values():
            for partition in topic.partitions:
                if partition.original or partition.leaving:
                    return f"{topic.name}-{partition.partition} moves still: {partition}"
                trouble = self._why_not_replicated(image, partition.group_id, partition.replicas)
                if trouble:
                    return f"{topic.name}-{partition.partition}: {trouble}"
                for node in partition.replicas:
                    wanted[node].add(partition.group_id)
        for process in members:
            held = set(process.store.groups)
            if held != wanted[process.id] or set(process.groups) != held:
                surplus, missing = held - wanted[process.id], wanted[process.id] - held
                return f"node {process.id} holds {len(surplus)} replicas too many and lacks {len(missing)}: {surplus} {missing}"
        return self._why_not_replicated(image, META_GROUP, tuple(process.id for process in members))

    def _why_not_replicated(self, image: Any, group_id: GroupId, replicas: tuple[int, ...]) -> str:
        leaders = [process for node in replicas if (process := self.nodes[node]).serving and group_id in process.groups]
        leaders = [process for process in leaders if process.groups[group_id].serving]
        if len(leaders) != 1:
            return f"{len(leaders)} leaders"
        core = leaders[0].groups[group_id].core
        wished = {image.replica_id(node, group_id) for node in replicas}
        members = core.membership.voters if group_id != META_GROUP else core.membership.members
        if members != wished or core.membership.voters_outgoing:
            return f"its members are {core.membership}, wished are {wished}"
        for node in replicas:
            group = self.nodes[node].groups.get(group_id)
            if group is None or group.log.quarantined or group.applied_index != core.log.last_index:
                return (
                    f"node {node} is behind: {group and (group.applied_index, group.log.last_index, group.log.quarantined)} of {core.log.last_index}"
                )
        return ""

    def check_records(self) -> None:
        """Check that every acknowledged record of every existing topic has its offset."""
        image = next(iter(self.nodes.values())).image
        for name, producers in self.topics.items():
            topic = image.topics.get(name)
            if topic is None or topic.topic_id != producers[0].topic_id:
                raise Broken(f"LostTopic: {name} was created as {producers[0].topic_id.hex()}, the metadata has {topic}")
            for producer in producers:
                producer.history.check_final(self._read(producer))

    def _read(self, producer: Producer) -> list[bytes]:
        values: list[bytes] = []
        while True:
            answer = self._read_at(producer, len(values))
            before = len(values)
            for offset, value in decode_values(answer.chunks):
                if offset == len(values):
                    values.append(value)
            if len(values) >= answer.high_watermark:
                return values
            if len(values) == before:
                raise Broken(f"Unreadable: {producer.history.name} offset {before}, high watermark {answer.high_watermark}")

    def _read_at(self, producer: Producer, offset: int) -> ReadResult:
        for _ in range(50):
            answers: list[ReadResult] = []
            process = self.leader_for_clients(producer.group)
            if process is not None and producer.group in process.partitions:
                partition = process.partitions[producer.group]
                process.clock.run(lambda p=partition, a=answers: p.read(offset, 64 << 10, -1, False, True, a.append))
                self.scheduler.run_until(self.scheduler.now_us + 50_000)
            if answers and answers[0].error == ErrorCode.NONE:
                return answers[0]
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)
        raise Broken(f"Unreadable: {producer.history.name} offset {offset}")
