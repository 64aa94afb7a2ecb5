"""A whole simulated cluster and one run of it: faults for a while, then healing, then the final checks. One integer decides everything."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from random import Random
from typing import Any
from unittest.mock import patch

from crc32c import crc32c

from broker.partition.config import TopicConfig
from broker.partition.context import PartitionContext
from chronik._base.errors import DamageError, WalError, check
from raft.core.core import Role
from raft.core.message import Message
from raft.core.replica_id import node_of, replica_of
from tests.simulation.calls import Calls
from tests.simulation.cleaning.workload import KeyValues
from tests.simulation.faults import Faults
from tests.simulation.invariants import Broken, Fact, Invariants, check_range, entries_of, is_same
from tests.simulation.node import SimNode
from tests.simulation.scheduler import SECOND_US, Scheduler
from tests.simulation.workload import Replication, Workload
from tests.simulation.world import SimNetwork
from wal.entry import META_GROUP, META_TOPIC, Entry, GroupId
from wal.segments import rewriting
from wal.segments.segment import SegmentReader, read_entries, read_start_state, segment_name
from wal.settings import BLOCK_BYTES

FAULTS_US = 8 * SECOND_US
HEAL_US = 30 * SECOND_US
STEP_US = 200_000


class Cluster:
    """Owns the nodes, the clients, and what the checks remember about them.

    `only_fault`: name of the only fault, for those with several steps: other faults usually interrupt them.
    """

    def __init__(self, seed: int, clients: Callable[[Any], Workload] = Replication, only_fault: str = "") -> None:
        self.seed = seed
        self.only_fault = only_fault
        self.scheduler = Scheduler(seed)
        self.random: Random = self.scheduler.random
        self.counts: Counter[str] = Counter()
        nodes = self.random.choice((3, 3, 4))
        damage = self.random.random() < 0.4
        self.node_ids = list(range(1, nodes + 1))
        self.first_voters = self.node_ids[:3]
        self.workload: Workload = clients(self)
        self.topics: dict[GroupId, str] = self.workload.topics
        self.victim = self.random.choice(self.node_ids) if damage else 0  # nodes with damaged files; a minority, so that nothing is lost
        self.has_meta = self.workload.has_meta and not damage  # a damaged replica of `__meta` needs an administrator, who replaces the broker
        self.allocated: dict[int, tuple[int, int]] = {}  # first producer id of a block -> its owner
        self.allocated_end = 0
        self.generations: Counter[tuple[int, GroupId]] = Counter()
        self.group_names = {**self.workload.names, META_GROUP: META_TOPIC} if self.has_meta else self.workload.names
        self.wished: dict[GroupId, frozenset[int]] = {group: frozenset(self.first_voters) for group in self.group_names}
        self.holders = dict(self.wished)  # also the nodes that were assigned earlier: they keep their logs
        self.network = SimNetwork(self.scheduler, self.counts)
        self.calls = Calls(self)
        self.invariants = Invariants(self)
        self.nodes: dict[int, SimNode] = {}
        for node in self.node_ids:
            self.nodes[node] = SimNode(self, node, Random(self.random.getrandbits(32)))
        self.network.nodes = self.nodes
        self.traps: list[Callable[[SimNode, Any], bool]] = []  # faults that wait for an event; they return True when they have happened
        self.promise_traps: list[Callable[[SimNode], bool]] = []  # faults that wait for a response of a coordinator
        self.votes_given: defaultdict[tuple[GroupId, int], list[Message]] = defaultdict(list)  # by (group, candidate)
        self.pace_us = 20_000  # longest pause of a writer between two batches
        self.configs: dict[GroupId, TopicConfig] = {}  # of the topics that have their own settings
        self.adapt_context: Callable[[SimNode, PartitionContext], PartitionContext] = lambda node, context: context
        self.workload.open()

    def run(self) -> None:
        """Faults, healing, and the final checks. Raises Broken."""
        step_bytes = BLOCK_BYTES if isinstance(self.workload, KeyValues) else rewriting.STEP_BYTES  # so that a tiny segment takes several steps
        with patch.object(rewriting, "STEP_BYTES", step_bytes):
            _run(self)

    def is_compacted(self, group: GroupId) -> bool:
        return group in self.configs and self.configs[group].compacted

    def live_nodes(self) -> list[SimNode]:
        return [node for node in self.nodes.values() if node.up and not node.clock.stopped]

    def leader_of(self, group: GroupId) -> SimNode | None:
        """The leader with the highest term that serves requests."""
        serving = [node for node in self.live_nodes() if node.groups[group].serving]
        return max(serving, key=lambda node: node.groups[group].core.term, default=None)

    def believed_leader(self, group: GroupId) -> int:
        """The leader according to the metadata of a random node: usually right, sometimes a former leader."""
        if self.random.random() < 0.7:
            best = self.leader_of(group)
            if best is not None:
                return best.id
        claiming = [node.id for node in self.nodes.values() if node.up and node.groups[group].core.role == Role.LEADER]
        return self.random.choice(claiming or self.node_ids)

    def replica_id(self, node: int, group: GroupId) -> int:
        """The newest replica id of a node in a group."""
        return replica_of(node, self.generations[node, group])

    def wished_replicas(self, group: GroupId) -> frozenset[int]:
        return frozenset(self.replica_id(node, group) for node in self.wished[group])

    def on_moved(self, node: SimNode, group: Any) -> None:
        """The role, term or commit index of a replica has changed."""
        if self.traps:
            self.traps = [trap for trap in self.traps if not trap(node, group)]

    def on_promise(self, node: int) -> None:
        """A coordinator on the node sends a response to a client."""
        if self.promise_traps:
            self.promise_traps = [trap for trap in self.promise_traps if not trap(self.nodes[node])]

    def wished_learners(self, group: GroupId) -> frozenset[int]:
        """Every node applies `__meta`."""
        return frozenset(self.node_ids) - self.wished[group] if group == META_GROUP else frozenset()

    # Restarts and reassignment

    def on_fatal(self, node: SimNode, error: BaseException) -> None:
        if isinstance(error, Broken):
            raise error  # a check has run on the node's own loop
        if not node.expected_fatal:
            raise Broken(f"node {node.id} stopped by itself: {type(error).__name__}: {error}") from error
        self.counts["stopped_on_fault"] += 1
        node.expected_fatal = False
        node.crash()
        self.scheduler.at(SECOND_US, lambda: self.restart(node))

    def restart(self, node: SimNode) -> None:
        if node.up:
            return
        self.counts["restart"] += 1
        node.files.faults.sync_errors = node.files.faults.open_errors = node.files.faults.read_errors = 0
        node.expected_fatal = False
        try:
            node.start()
        except (WalError, OSError) as error:
            if node.files.faults.free_bytes is None:
                raise Broken(f"node {node.id} does not start: {type(error).__name__}: {error}") from error
            self.counts["not_started_disk_full"] += 1
            node.files.crash(node.random)
            self.scheduler.at(SECOND_US, lambda: self.restart(node))

    def reconcile(self) -> None:
        """Change the voters of a group to the assigned ones, one safe step at a time."""
        self.scheduler.at(STEP_US, self.reconcile)
        for group_id_ in self.wished:
            node = self.leader_of(group_id_)
            if node is None:
                continue
            if group_id_ != META_GROUP:
                self._rebuild_damaged(group_id_, node)
            wished = self.wished_replicas(group_id_)
            group = node.groups[group_id_]
            membership = group.core.membership
            learners = self.wished_learners(group_id_)
            if membership.voters == wished and membership.learners == learners and not membership.voters_outgoing:
                continue
            missing = (wished | learners) - membership.members
            if missing:
                group.change_membership(
                    sorted(membership.voters), sorted(membership.learners | missing), lambda ok: self._changed("learner_added", ok)
                )
            else:
                group.change_membership(sorted(wished), sorted(learners), lambda ok: self._changed("voters_changed", ok))

    def _rebuild_damaged(self, group_id_: GroupId, leader: SimNode) -> None:
        """Recreate a damaged replica under a new id, when a majority works without it."""
        for node in self.live_nodes():
            group = node.groups[group_id_]
            if group.log.quarantined and node is not leader and leader.groups[group_id_].lease_valid():
                self.counts["rebuilt"] += 1
                if self.replica_id(node.id, group_id_) <= group.core.replica:
                    self.generations[node.id, group_id_] += 1
                node.rebuild(group_id_, self.replica_id(node.id, group_id_))

    def _changed(self, what: str, ok: bool) -> None:
        self.counts[what if ok else f"{what}_not"] += 1


def _run(cluster: Cluster) -> None:
    scheduler = cluster.scheduler
    scheduler.after_event = cluster.invariants.after_event
    for node in cluster.nodes.values():
        node.start()
    cluster.workload.start()
    scheduler.at(STEP_US, cluster.reconcile)
    faults = Faults(cluster, cluster.only_fault)
    faults.start()
    scheduler.run_until(FAULTS_US)
    faults.heal()
    heal(cluster)
    check_at_rest(cluster)
    for node in cluster.nodes.values():
        cluster.counts.update({f"file_{name}": count for name, count in node.files.faults.counted.items()})


def heal(cluster: Cluster) -> None:
    """Wait until every client has succeeded once more and paused, and all replicas are equal."""
    scheduler = cluster.scheduler
    start_us = scheduler.now_us
    if cluster.victim:
        scrub(cluster.nodes[cluster.victim])
    cluster.workload.finish()
    trouble = "nothing"
    while scheduler.now_us < start_us + HEAL_US:
        scheduler.run_until(scheduler.now_us + STEP_US)
        trouble = cluster.workload.waiting() or why_not_equal(cluster)
        if not trouble:
            return
    raise Broken(f"NoProgress: {HEAL_US // SECOND_US} s after healing: {trouble}")


class Scrub:
    """Reads all segments of a log from the disk, to find damage that no read has found yet. A read job."""

    def __init__(self, log: Any) -> None:
        self.entries: list[Entry] = []
        self._access, self._key = log._owner.access, log.key
        self._files = [(f"{self._access.directory}/{log.topic}/{segment_name(log.partition, i.number)}", i) for i in log.durable.segments.all()]

    def run(self) -> None:
        for path, info in self._files:
            if not self._access.fs.exists(path):
                continue  # deleted meanwhile
            file = self._access.fs.open(path)
            if info.state_bytes:
                read_start_state(file, path, self._key)
            entries, _ = read_entries(SegmentReader(file, path, self._key), BLOCK_BYTES, info.end_position, info.first_index, 1 << 62, 1 << 40)
            if [index for entry in entries for index in range(entry.index - entry.merged, entry.index + 1)] != list(
                range(info.first_index, info.last_index + 1)
            ):
                raise DamageError(f"{path}: entries are missing")


def scrub(node: SimNode) -> None:
    for group in node.groups.values():
        group.read(Scrub(group.log), lambda error: None)


def why_not_equal(cluster: Cluster) -> str:
    """Why the replicas are not idle and equal yet, or ""."""
    for group_id_, topic in cluster.group_names.items():
        leader = cluster.leader_of(group_id_)
        if leader is None:
            return f"{topic} has no leader"
        core = leader.groups[group_id_].core
        wished = (cluster.wished_replicas(group_id_), cluster.wished_learners(group_id_))
        if (core.membership.voters, core.membership.learners) != wished or core.membership.voters_outgoing:
            return f"{topic} has members {core.membership}, wished are {sorted(cluster.wished[group_id_])}"
        for member in sorted(core.membership.members):
            group = cluster.nodes[node_of(member)].groups[group_id_]
            if group.log.quarantined:
                return f"{topic} on node {member} is quarantined: {group.log.quarantined}"
            if group.applied_index != core.log.last_index or group.log.flushed_index != core.log.last_index:
                return (
                    f"{topic} on node {member} is at {group.applied_index} applied, {group.log.flushed_index} flushed, {group.log.last_index} last; "
                    f"the leader, node {leader.id}, at {core.commit_index} committed, {core.log.last_index} last, {core.progress}"
                )
    return ""


def check_at_rest(cluster: Cluster) -> None:
    """Final check: all replicas are equal, and every acknowledged record has its offset."""
    for group_id_, name in cluster.group_names.items():
        leader = cluster.leader_of(group_id_)
        if leader is None:
            raise Broken(f"NoLeader: {name}")
        known = cluster.invariants.committed.entries[group_id_]
        for member in sorted(leader.groups[group_id_].core.membership.members):
            node = cluster.nodes[node_of(member)]
            group: Any = node.groups[group_id_]
            state = group.log.capture_state()
            check(state is not None and state.index == group.applied_index, f"{name}: nothing to capture")
            check_log(group, known, cluster.is_compacted(group_id_))
    cluster.workload.check_final()


def check_log(group: Any, known: list[Fact], compacted: bool) -> None:
    """Log matching (Raft 5.3) over a whole log."""
    index = group.log.first_index
    for entry in entries_of(group):
        if entry.merged and compacted and entry.index - entry.merged <= index <= entry.index:
            check_range(group, entry, known)
        elif entry.index != index or not is_same((entry.term, crc32c(entry.payload()), entry.base_offset), known[index - 1], compacted):
            raise Broken(f"LogMatching: {group.name} holds {entry!r} at index {index}, committed was {known[index - 1]}")
        index = entry.index + 1
