"""Invariants that are checked after every event, one small class each, and the facts about crashed processes that they need."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, NoReturn

from crc32c import crc32c

from raft.core.core import Role
from raft.core.message import Message, MessageType
from wal.api import AppliedState, HardState
from wal.entry import META_GROUP, Entry, GroupId

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import SimNode

Fact = tuple[int, int, int]
"""The parts of an entry that never change: (term, payload crc, base offset)."""


class Broken(AssertionError):
    """An invariant is broken. The text names it."""


def entries_of(group: Any) -> Iterator[Entry]:
    """The whole log of a replica, read from disk where it is no longer in memory."""
    index = group.log.first_index
    while index <= group.log.last_index:
        entries = group.log.memory_slice(index, 64 << 10)
        if entries is None:
            job = group.log.read_job(index, 64 << 10)
            job.run()
            entries = job.entries
        if not entries:
            raise Broken(f"LogMatching: {group.name} index {index} cannot be read")
        yield from entries
        index = entries[-1].index + 1


def is_same(found: Fact, known: Fact, compacted: bool) -> bool:
    """Compaction changes payloads; `tests.simulation.cleaning.ledger` checks those."""
    return found[::2] == known[::2] if compacted else found == known


def check_range(group: Any, entry: Entry, known: list[Fact]) -> None:
    """A range stands for committed entries of its term, and has their offsets."""
    facts = known[entry.index - entry.merged - 1 : entry.index]
    ends_right = entry.index >= len(known) or known[entry.index][2] == entry.base_offset + entry.record_count
    if len(facts) != entry.merged + 1 or {fact[0] for fact in facts} != {entry.term} or facts[0][2] != entry.base_offset or not ends_right:
        raise Broken(f"LogMatching: {group.name} holds {entry!r}, committed were {facts}")


class Invariant:
    """`look(node, group)` runs after every event that changed the group on that node."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def look(self, node: SimNode, group: Any) -> None:
        """Raise Broken."""

    def on_rebuilt(self, node: SimNode, group_id: GroupId) -> None:
        """The replica was recreated in the same process: forget what it had applied."""

    def fail(self, group: Any, text: str) -> NoReturn:
        raise Broken(f"{type(self).__name__}: {group.name}: {text}")


class OneLeaderPerTerm(Invariant):
    """Raft 5.2, election safety."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.leaders: dict[tuple[GroupId, int], int] = {}

    def look(self, node: SimNode, group: Any) -> None:
        if group.core.role == Role.LEADER:
            found = self.leaders.setdefault((group.group_id, group.core.term), node.id)
            if found != node.id:
                self.fail(group, f"nodes {found} and {node.id} both lead term {group.core.term}")


class ServesOnlyItsTerm(Invariant):
    """A request may arrive after any event, so a leader that learns of a new term must stop serving at once."""

    def look(self, node: SimNode, group: Any) -> None:
        if group.serving and group.core.term != group.known_term:
            self.fail(group, f"node {node.id} led term {group.known_term}, and still serves in term {group.core.term}")


class LeaseExcludesNewLeader(Invariant):
    """Raft thesis 6.4.1: once a leader has served, no lease of an earlier term is valid. `look` gets each serving group after each event.

    This does not hold if the port of a live node was closed. The workload `firewall` checks the answers of such nodes.
    """

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._newest: dict[GroupId, int] = {}

    def look(self, node: SimNode, group: Any) -> None:
        term, newest = group.core.term, self._newest.get(group.group_id, 0)
        if term > newest:
            self._newest[group.group_id] = term
            for other in self.cluster.nodes.values():
                old: Any = other.groups.get(group.group_id) if other.up else None
                if old is not None and old.serving:
                    self.look(other, old)
        elif term < newest and group.lease_valid() and not self.cluster.counts["port_closed"]:
            self.fail(group, f"a leader has served in term {newest}, and node {node.id} has a lease for term {term}")


class NewLeader(Invariant):
    """Calls `look_at_leader` once for each new leader."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._checked: set[tuple[GroupId, int]] = set()

    def look(self, node: SimNode, group: Any) -> None:
        leadership = group.group_id, group.core.term
        if group.core.role == Role.LEADER and leadership not in self._checked:
            self._checked.add(leadership)
            self.look_at_leader(node, group)

    def look_at_leader(self, node: SimNode, group: Any) -> None:
        """Raise Broken."""


class ElectedByQuorum(NewLeader):
    """Raft 5.2: a leader has durable votes of its term from a quorum. Voters that have a later term by now also count."""

    def look_at_leader(self, node: SimNode, group: Any) -> None:
        core = group.core
        voters = []
        for other in self.cluster.nodes.values():
            found: Any = other.groups.get(group.group_id)
            dead = self.cluster.invariants.durability.dead.get((other.id, group.group_id))
            if other.up and found is not None:
                replica, state = found.core.replica, found.log.durable.hard_state
            elif dead is not None:
                replica, state = dead.replica, dead.hard_state
            else:
                continue
            if state.term > core.term or state == (core.term, core.replica):
                voters.append(replica)
        if not core.membership.is_quorum(voters):
            self.fail(group, f"node {node.id} leads term {core.term} with the votes of {voters}")


class CommittedNeverChanges(Invariant):
    """State machine safety (Raft 5.4.3): a committed index has the same entry on all replicas and never changes."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.entries: dict[GroupId, list[Fact]] = {group: [] for group in (*cluster.topics, META_GROUP)}  # by index - 1
        self.committed_in: dict[GroupId, list[int]] = {}  # the term in which each of them was committed
        self.seen: dict[tuple[int, int, GroupId], int] = {}

    def look(self, node: SimNode, group: Any) -> None:
        key = (node.id, node.incarnation, group.group_id)
        done, commit = self.seen.get(key, 0), group.core.commit_index
        if commit == done:
            return
        if commit < done:
            self.fail(group, f"commit index of node {node.id} went back from {done} to {commit}")
        known = self.entries[group.group_id]
        index = done + 1
        if index < group.log.first_index <= len(known) + 1:
            index = group.log.first_index  # trimmed here, or replaced by a snapshot
        while index <= commit:
            entries = group.log.memory_slice(index, 1 << 30)
            if not entries:
                if group.log.term(index) != (known[index - 1][0] if index <= len(known) else None):
                    self.fail(group, f"node {node.id} has another term at committed index {index}")
                index += 1
                continue
            for entry in entries:
                if entry.index > commit:
                    index = commit + 1  # it may be inside a range
                    break
                self._check(node, group, entry, known)
                index = entry.index + 1
        self.seen[key] = commit

    def on_rebuilt(self, node: SimNode, group_id: GroupId) -> None:
        self.seen.pop((node.id, node.incarnation, group_id), None)

    def _check(self, node: SimNode, group: Any, entry: Entry, known: list[Fact]) -> None:
        fact = (entry.term, entry.payload_crc, entry.base_offset)
        if entry.merged:
            check_range(group, entry, known)
            self.cluster.counts["ranges_received"] += 1
        elif entry.index <= len(known):
            if known[entry.index - 1] != fact:
                if not is_same(fact, known[entry.index - 1], self.cluster.is_compacted(group.group_id)):
                    self.fail(group, f"index {entry.index} was committed as {known[entry.index - 1]}, node {node.id} has {fact}")
                self.cluster.counts["compacted_entries_received"] += 1
        elif entry.index == len(known) + 1:
            self.cluster.invariants.durability.newly_committed(group, entry)
            known.append(fact)
            self.committed_in.setdefault(group.group_id, []).append(group.core.term)
        else:
            self.fail(group, f"index {entry.index} is committed before {len(known) + 1}")


class LeaderCompleteness(NewLeader):
    """Raft 5.4: a leader has every committed entry."""

    def look_at_leader(self, node: SimNode, group: Any) -> None:
        core = group.core
        # Late votes may elect a leader after its successor. It may lack what that one has committed, also entries of earlier terms.
        committed = self.cluster.invariants.committed
        known = committed.entries[group.group_id][: sum(term < core.term for term in committed.committed_in.get(group.group_id, ()))]
        if group.log.last_index < len(known):
            self.fail(group, f"node {node.id} leads term {core.term} with last index {group.log.last_index}, {len(known)} are committed")
        for index in range(max(1, group.log.first_index, len(known) - 30), len(known) + 1):
            if group.log.term(index) != known[index - 1][0]:
                self.fail(group, f"node {node.id} leads term {core.term} with term {group.log.term(index)} at committed index {index}")


class HighWatermarkMonotonic(Invariant):
    """The high watermark of a process never decreases, and never exceeds what is committed."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.marks: dict[tuple[int, int, GroupId], int] = {}

    def look(self, node: SimNode, group: Any) -> None:
        if group.group_id == META_GROUP:
            return
        key = (node.id, node.incarnation, group.group_id)
        mark = node.partitions[group.group_id].high_watermark
        if mark < self.marks.get(key, 0):
            self.fail(group, f"high watermark of node {node.id} went back from {self.marks[key]} to {mark}")
        self.marks[key] = mark
        if group.applied_index > group.core.commit_index:
            self.fail(group, f"node {node.id} applied {group.applied_index}, committed are {group.core.commit_index}")

    def on_rebuilt(self, node: SimNode, group_id: GroupId) -> None:
        self.marks.pop((node.id, node.incarnation, group_id), None)


class LeaderCommitsItsOwnTerm(Invariant):
    """Raft 5.4.2, figure 8: a leader commits by counting only entries of its own term."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.elected: dict[tuple[int, GroupId, int], int] = {}  # (node, group, term) -> commit index when it was elected

    def look(self, node: SimNode, group: Any) -> None:
        core = group.core
        if core.role == Role.LEADER:
            before = self.elected.setdefault((node.id, group.group_id, core.term), core.commit_index)
            if core.commit_index > before and group.log.term(core.commit_index) != core.term:
                self.fail(group, f"leader {node.id} of term {core.term} committed {core.commit_index} of term {group.log.term(core.commit_index)}")


class PromisesAreDurable(Invariant):
    """Votes, terms and acknowledged entries are fsynced before the message about them is sent (Raft 5.1: persistent state)."""

    def said(self, node: SimNode, group: Any, message: Message) -> None:
        if message.reject or group.log.quarantined:
            return
        if message.type == MessageType.APPEND_RESPONSE:
            self._acknowledged(node, group, message.index)
        durable = group.log.durable.hard_state
        if message.type == MessageType.VOTE_RESPONSE and (durable.term, durable.vote) != (message.term, message.receiver):
            self.fail(group, f"node {node.id} promised its vote of term {message.term} to {message.receiver}, on disk is {durable}")
        if message.type in (MessageType.VOTE, MessageType.APPEND_RESPONSE) and durable.term < message.term:
            self.fail(group, f"node {node.id} speaks in term {message.term}, on disk is {durable}")

    def _acknowledged(self, node: SimNode, group: Any, index: int) -> None:
        # While a snapshot is being installed, flushed_index does not rise, although entries are flushed.
        flushed = max(group.log.flushed_index, group.log.durable.last_index if group.log.reset_pending else 0)
        if index > flushed:
            self.fail(group, f"node {node.id} acknowledged {index}, flushed is {flushed}")
        flush = node.store._flushes.running
        waiting = (
            [group.log.staged, *(frames.items for frames in flush.groups if frames.log is group.log)] if flush is not None else [group.log.staged]
        )
        for items in waiting:
            for item in items:
                if type(item) is Entry and item.index <= index:
                    self.fail(group, f"node {node.id} acknowledged {index}, but entry {item!r} is not flushed yet")


class QuarantinedIsSilent(Invariant):
    """A quarantined replica neither leads nor serves."""

    def look(self, node: SimNode, group: Any) -> None:
        if group.log.quarantined and group.serving:
            self.fail(group, f"node {node.id} serves while it is quarantined: {group.log.quarantined}")


class StatesEqual(Invariant):
    """A partition's state (watermarks, producers) is a function of its log: equal bytes at an equal index, on every replica, after every restart."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.states: dict[tuple[GroupId, int], bytes] = {}

    def see(self, group: Any, state: AppliedState) -> None:
        digest = blake2b(state.data, digest_size=8).digest()
        if self.states.setdefault((group.group_id, state.index), digest) != digest:
            self.fail(group, f"the state at index {state.index} differs between replicas")


class Durable:
    """What one process considered fsynced of one group when the process died or closed its replica.

    `topic_deleted`: the replica was deleted with its whole topic. What it had fsynced still counts: the leader may learn of the deletion
    later, and still commit what this replica had acknowledged.
    """

    __slots__ = ("flushed_index", "hard_state", "replica", "runs")

    def __init__(self, group: Any, topic_deleted: bool = False) -> None:
        self.replica: int = group.core.replica
        # While a snapshot is being installed, or after the log is deleted, memory and disk differ: claim nothing.
        self.flushed_index: int = 0 if group.log.reset_pending and not topic_deleted else group.log.flushed_index
        self.runs: Sequence[tuple[int, int, int]] = tuple(group.log.term_runs())
        self.hard_state: HardState = group.log.durable.hard_state

    def term(self, index: int) -> int:
        if index > self.flushed_index:
            return -1
        at = bisect_right(self.runs, index, key=lambda run: run[1])
        return self.runs[at - 1][0] if at else 0


class CommittedIsFlushedOnQuorum(Invariant):
    """When an entry is committed, a quorum has fsynced it. What a process considered fsynced is still there after its crash."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.dead: dict[tuple[int, GroupId], Durable] = {}

    def newly_committed(self, group: Any, entry: Entry) -> None:
        holders = set()
        for node in self.cluster.nodes.values():
            other = node.groups.get(group.group_id)
            if node.up and other is not None:
                if other.log.flushed_index >= entry.index and other.log.term(entry.index) == entry.term:
                    holders.add(other.core.replica)
                if not other.log.quarantined:
                    continue
            # A replica that was damaged after it had acknowledged the entry counts too: the acknowledgement may arrive later.
            dead = self.dead.get((node.id, group.group_id))
            if dead is not None and dead.term(entry.index) == entry.term:
                holders.add(dead.replica)
        if not group.core.membership.is_quorum(holders):
            self.fail(group, f"entry {entry.term}/{entry.index} is committed, but only on the disks of nodes {sorted(holders)}")

    def on_crash(self, node: SimNode) -> None:
        for group_id, group in node.groups.items():
            self.dead[node.id, group_id] = Durable(group)

    def on_closed(self, node: SimNode, group: Any, topic_deleted: bool) -> None:
        """The process has deleted this replica. Its votes still count; its entries count only if the whole topic was deleted."""
        self.dead[node.id, group.group_id] = Durable(group, topic_deleted)

    def on_recovered(self, node: SimNode, group_log: Any) -> None:
        dead = self.dead.get((node.id, group_log.group_id))
        if group_log.quarantined and node.id != self.cluster.victim:
            raise Broken(f"DamageInvented: node {node.id} {group_log.topic} is quarantined, nothing was damaged: {group_log.quarantined}")
        applied = group_log.applied_state.index if group_log.applied_state is not None else 0
        if group_log.first_index > applied + 1 and group_log.group_id != META_GROUP and not group_log.quarantined:
            raise Broken(f"StateSurvives: node {node.id} {group_log.topic} begins at {group_log.first_index}, its state is at {applied}")
        for entry in group_log.memory_entries:
            self.cluster.counts["ranges_recovered"] += entry.merged > 0
            if crc32c(entry.payload()) != entry.payload_crc:
                raise Broken(f"RecoveredWhole: node {node.id} {group_log.topic} recovered {entry!r} with another payload")
        if dead is None or group_log.quarantined:
            return
        index = dead.flushed_index
        if group_log.last_index < index or (index and dead.term(index) not in (0, group_log.term(index))):  # 0: trimmed
            raise Broken(
                f"FlushedSurvives: node {node.id} {group_log.topic} had flushed {dead.term(index)}/{index}, after the crash it has "
                f"{group_log.term(index)}/{group_log.last_index}"
            )
        found, known = group_log.hard_state, dead.hard_state
        if found.term < known.term or (found.term == known.term and known.vote not in (0, found.vote)):
            raise Broken(f"HardStateSurvives: node {node.id} {group_log.topic} had {known} on disk, after the crash it has {found}")


class Invariants:
    """All invariants, and the facts that outlive a process."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.committed = CommittedNeverChanges(cluster)
        self.durability = CommittedIsFlushedOnQuorum(cluster)
        self.states = StatesEqual(cluster)
        self.promises = PromisesAreDurable(cluster)
        self.watermarks = HighWatermarkMonotonic(cluster)
        self.all: list[Invariant] = [
            OneLeaderPerTerm(cluster),
            ServesOnlyItsTerm(cluster),
            ElectedByQuorum(cluster),
            self.committed,
            LeaderCompleteness(cluster),
            LeaderCommitsItsOwnTerm(cluster),
            self.watermarks,
            QuarantinedIsSilent(cluster),
            *cluster.workload.invariants,
        ]
        self._leases = LeaseExcludesNewLeader(cluster)
        self._marks: defaultdict[int, dict[GroupId, tuple[object, ...]]] = defaultdict(dict)  # by node

    def after_event(self) -> None:
        for node in self.cluster.nodes.values():
            if not node.up:
                continue
            marks = self._marks[node.id]
            for group_id, group in node.groups.items():
                core = group.core
                mark = (core.term, core.role, core.commit_index, group.applied_index, group.serving, group.log.quarantined)
                if marks.get(group_id) != mark:
                    marks[group_id] = mark
                    for invariant in self.all:
                        invariant.look(node, group)
                    self.cluster.on_moved(node, group)
                if group.serving:
                    self._leases.look(node, group)

    def on_crash(self, node: SimNode) -> None:
        self.durability.on_crash(node)

    def on_rebuilt(self, node: SimNode, group_id: GroupId) -> None:
        for invariant in self.all:
            invariant.on_rebuilt(node, group_id)

    def on_recovered(self, node: SimNode, group_log: Any) -> None:
        self.durability.on_recovered(node, group_log)
