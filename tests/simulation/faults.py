"""Faults. The seed chooses them, and each kind is counted.

A majority may be down at any time: even then, nothing acknowledged may be lost. Files are damaged on only one node of a run, because Raft needs
a majority with intact files.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from broker.coordinator.transactions.state import DECIDED
from raft.core.core import Role
from raft.core.replica_id import node_of
from tests.simulation.scheduler import SECOND_US
from tests.unit.wal.helpers import damage_flush
from wal.entry import GroupId
from wal.settings import BLOCK_BYTES

if TYPE_CHECKING:
    from random import Random

    from tests.simulation.cluster import Cluster
    from tests.simulation.node import SimNode
    from tests.simulation.watching import WatchedStore
    from tests.simulation.world import Session


class Faults:
    """Starts one random fault after the other until `heal`. `kinds` by name, with their weights."""

    def __init__(self, cluster: Cluster, only: str = "") -> None:
        """`only`: name of the only kind. It then has the time to complete before it happens again."""
        self.cluster = cluster
        self.random: Random = cluster.random
        self.active = True
        self.before_move: dict[GroupId, frozenset[int]] = {}
        kinds: dict[Callable[[], None], int] = {
            self.crash_one: 2,
            self.crash_leader: 2,
            self.crash_voter: 2,
            self.crash_new_leader: 2,
            self.crash_installing: 2,
            self.old_votes: 2,
            self.crash_majority: 1,
            self.crash_all: 1,
            self.power_loss_keeps_nothing: 1,
            self.stop_process: 2,
            self.stop_leader: 3,
            self.cut_one_way: 2,
            self.isolate: 2,
            self.isolate_leader: 2,
            self.reset_sessions: 1,
            self.delay: 1,
            self.slow_answers: 2,
            self.loss: 1,
            self.duplication: 2,
            self.slow_disk: 1,
            self.fsync_error: 1,
            self.disk_full: 1,
            self.disk_stays_full: 1,
            self.no_descriptors: 1,
            self.read_errors: 1,
            self.crash_twice: 2,
            self.transfer: 2,
            self.load: 1,
        }
        if len(cluster.node_ids) > len(cluster.first_voters):
            kinds[self.move_replica] = 4
        if cluster.victim:
            kinds |= {self.flip_bits: 4, self.damage_after_recovery: 3, self.damage_replacement: 3}
        if cluster.configs:
            kinds |= {self.follower_away: 5, self.cancelled_move: 0 if cluster.victim else 5}
            if not only:
                cluster.traps.append(self._crash_copying)
        if cluster.workload.coordinators:
            kinds |= {
                self.crash_coordinator: 3,
                self.crash_after_decision: 4,
                self.crash_after_answer: 3,
                self.isolate_coordinator: 3,
                self.transfer_coordinator: 2,
            }
        self.kinds = [kind for kind, weight in kinds.items() for _ in range(weight) if only in ("", kind.__name__)]
        self._rest_us = (2 * SECOND_US, 4 * SECOND_US) if only else cluster.workload.fault_rest_us

    def start(self) -> None:
        self.cluster.scheduler.at(self.random.randrange(100_000, SECOND_US), self._next)

    def _next(self) -> None:
        if not self.active or not self.kinds:
            return
        kind = self.random.choice(self.kinds)
        name = getattr(kind, "__name__", "")
        self.cluster.counts[f"fault_{name}"] += 1
        self.cluster.scheduler.trace(name)
        kind()
        self.cluster.scheduler.at(self.random.randrange(*self._rest_us), self._next)

    def _later(self, low_us: int, high_us: int, callback: Callable[[], None]) -> None:
        self.cluster.scheduler.at(self.random.randrange(low_us, high_us), callback)

    def _any(self) -> SimNode:
        return self.cluster.nodes[self.random.choice(self.cluster.node_ids)]

    # Processes

    def _crash(self, node: SimNode, nothing_kept: bool = False, down_us: int = 3 * SECOND_US) -> None:
        if node.up:
            node.crash("none" if nothing_kept else "random")
            self._later(10_000, down_us, lambda: self.cluster.restart(node))

    def crash_one(self) -> None:
        self._crash(self._any())

    def crash_leader(self) -> None:
        self._crash_leader_of(self.random.choice(list(self.cluster.topics)))

    def _crash_leader_of(self, group: GroupId) -> None:
        for node in self.cluster.live_nodes():
            if node.groups[group].serving:
                self._crash(node)
                return

    def crash_voter(self) -> None:
        """At the next election, a voter loses power while it votes, and with it everything that was not fsynced. It restarts within the same term."""

        def trap(node: SimNode, group: Any) -> bool:
            if group.core.role != Role.CANDIDATE or not self.active:
                return not self.active
            others = [other for other in self.cluster.live_nodes() if other is not node]
            for other in others[: self.random.choice((1, 1, 2))]:
                self._later(50, 4000, lambda other=other: self._crash(other, True, 20_000))  # type: ignore[misc]
            return True

        self.cluster.traps.append(trap)

    def crash_new_leader(self) -> None:
        """The next few leaders are killed shortly before or after their first entries are committed."""
        left = self.random.choice((1, 2, 4))

        def trap(node: SimNode, group: Any) -> bool:
            nonlocal left
            if group.core.role == Role.LEADER and not group.serving and self.active:
                left -= 1
                self._later(50, 8000, lambda: self._crash(node, False, 400_000))
            return left <= 0 or not self.active

        self.cluster.traps.append(trap)

    def crash_installing(self) -> None:
        """The next replica that installs a snapshot or the start of a log is killed shortly afterwards."""

        def trap(node: SimNode, group: Any) -> bool:
            installing = group.log.reset_pending and self.active
            if installing:
                self._later(50, 8000, lambda: self._crash(node, False, 400_000))
            return installing or not self.active

        self.cluster.traps.append(trap)

    def old_votes(self) -> None:
        """Votes of earlier elections arrive during the next ones."""
        left = 4

        def trap(node: SimNode, group: Any) -> bool:
            nonlocal left
            if group.core.role == Role.CANDIDATE and self.active:
                left -= 1
                for vote in self.cluster.votes_given[group.group_id, group.core.replica]:
                    if vote.term < group.core.term:
                        sender = self.cluster.nodes[node_of(vote.sender)]
                        self.cluster.network.deliver_again(sender, node, group.group_id, vote)
            return left <= 0 or not self.active

        self.cluster.traps.append(trap)

    def crash_majority(self) -> None:
        for node in self.random.sample(self.cluster.node_ids, len(self.cluster.node_ids) // 2 + 1):
            self._crash(self.cluster.nodes[node])

    def crash_all(self) -> None:
        for node in self.cluster.nodes.values():
            self._crash(node)

    def power_loss_keeps_nothing(self) -> None:
        """All nodes lose power, and with it everything that was not fsynced. Acknowledged records must not depend on a cache."""
        for node in self.cluster.nodes.values():
            self._crash(node, nothing_kept=True)

    def stop_process(self) -> None:
        self._stop(self._any(), 50_000)

    def stop_leader(self) -> None:
        """It continues when the others have a new leader, and only its lease shows that."""
        leader = self.cluster.leader_of(self.random.choice(list(self.cluster.topics)))
        if leader is not None:
            self._stop(leader, 2 * SECOND_US)

    def _stop(self, node: SimNode, at_least_us: int) -> None:
        if node.up and not node.clock.stopped:
            clock = node.clock
            clock.stopped = True
            self._later(at_least_us, 4 * SECOND_US, clock.resume)

    # Network

    def cut_one_way(self) -> None:
        one, other = self.random.sample(self.cluster.node_ids, 2)
        self._cut([(one, other)])

    def isolate(self) -> None:
        self._isolate(self.random.choice(self.cluster.node_ids))

    def isolate_leader(self) -> None:
        """A leader is cut off. Its last entries reach no other node, and are truncated when it is connected again."""
        leader = self.cluster.leader_of(self.random.choice(list(self.cluster.topics)))
        if leader is not None:
            self._isolate(leader.id)

    def _isolate(self, alone: int) -> None:
        others = [other for other in self.cluster.node_ids if other != alone]
        self._cut([(alone, other) for other in others] + [(other, alone) for other in others])

    def _cut(self, pairs: list[tuple[int, int]]) -> None:
        cuts = self.cluster.network.cuts
        cuts.update(pairs)
        self._later(100_000, 5 * SECOND_US, lambda: cuts.subtract(pairs) if self.active else None)

    def reset_sessions(self) -> None:
        sessions: list[Session] = list(self.cluster.network.sessions.values())
        for session in sessions:
            if self.random.random() < 0.5:
                self.cluster.network.close(session, "reset")

    def delay(self) -> None:
        self.cluster.network.delay_us = self.random.choice(((100, 1500), (1000, 30_000), (10_000, 300_000)))
        self._later(100_000, 3 * SECOND_US, lambda: setattr(self.cluster.network, "delay_us", (100, 1500)))

    def slow_answers(self) -> None:
        """Responses take longer than an election: votes arrive in a later term, and heartbeats are confirmed after the lease has expired."""
        network = self.cluster.network
        network.answer_delay_us = self.random.choice((300_000, 1_200_000))
        self._later(SECOND_US, 4 * SECOND_US, lambda: setattr(network, "answer_delay_us", 0))

    def loss(self) -> None:
        self.cluster.network.loss = self.random.choice((0.0, 0.01, 0.1))

    def duplication(self) -> None:
        self.cluster.network.duplication = self.random.choice((0.0, 0.1, 0.5))

    # Disk

    def slow_disk(self) -> None:
        node = self._any()
        node.disk.slow_us = self.random.choice((50_000, 400_000))
        self._later(100_000, 3 * SECOND_US, lambda: setattr(node.disk, "slow_us", 0))

    def fsync_error(self) -> None:
        node = self._any()
        if node.up:
            node.expected_fatal = True
            node.files.faults.sync_errors = 1

    def disk_full(self) -> None:
        files = self._any().files
        files.faults.free_bytes = self.random.randrange(0, 16 << 10)
        self._later(100_000, 2 * SECOND_US, lambda: setattr(files.faults, "free_bytes", None))

    def disk_stays_full(self) -> None:
        """The disks of all nodes are full until healing, as if the nodes shared one. Only the reserve is left."""
        for node in self.cluster.nodes.values():
            if node.files.faults.free_bytes is None:
                node.files.faults.free_bytes = self.random.randrange(node.settings.reserve_bytes, 3 * node.settings.reserve_bytes)

    def no_descriptors(self) -> None:
        """Files cannot be opened. This is no damage, and the node must continue."""
        self._any().files.faults.open_errors = self.random.choice((1, 5, 20))

    def read_errors(self) -> None:
        """The disk is unavailable for a moment."""
        self._any().files.faults.read_errors = self.random.choice((1, 3))

    def crash_twice(self) -> None:
        """Power fails again immediately or shortly after a restart."""
        node = self._any()
        if node.up:
            node.crash("random")
            self._later(10_000, SECOND_US, lambda: self._start_and_crash(node, self.random.choice((0, 0, 500, 5_000))))

    def damage_after_recovery(self) -> None:
        """Data that recovery has just accepted is damaged, and power fails again. The next recovery must not treat this as a torn tail."""
        node = self.cluster.nodes[self.cluster.victim]
        if node.up:
            node.crash("random")
            self._later(10_000, SECOND_US, lambda: self._start_and_crash(node, 0, damage=True))

    def _start_and_crash(self, node: SimNode, after_us: int, damage: bool = False) -> None:
        self.cluster.restart(node)
        if not node.up or not self.active:
            return
        if damage and self.random.random() < 0.5:
            with suppress(AssertionError, OSError):  # it is in no journal file any more, or another fault makes reads fail
                damage_flush(node.files, node.store.flushed_number)
        elif damage:
            self._damage(node, [path for path in node.files.paths() if path.startswith("data/journal/")])
        if after_us:
            self._later(1, after_us, lambda: self._crash(node))
        else:
            self._crash(node)

    def _damage(self, node: SimNode, paths: list[str]) -> None:
        """Damage one file: flip bits, or overwrite a block with zeros or with data from another place."""
        path = self.random.choice(paths)
        size = max(1, node.files.size(path))
        if self.random.random() < 0.5:
            for _ in range(self.random.choice((1, 1, 8))):
                node.files.flip_bit(path, self.random.randrange(size), self.random.randrange(8))
        else:
            source = self.random.choice((-1, self.random.randrange(0, size, BLOCK_BYTES)))
            node.files.lose_block(path, self.random.randrange(0, size, BLOCK_BYTES), source)

    def flip_bits(self) -> None:
        """Damage a segment or a complete journal file. Later flushes exist, so recovery can tell this from a torn tail."""
        node = self.cluster.nodes[self.cluster.victim]
        journal = node.store._journal
        if node.store._flushes.generation != journal.generation:
            return  # no flush is known to follow the last full file
        current = journal.current.path
        paths = [path for path in node.files.paths() if path.startswith(("data/wal/", "data/journal/")) and path != current]
        if not paths:
            return
        self._damage(node, paths)
        if self.random.random() < 0.5:
            self._crash(node)

    def damage_replacement(self) -> None:
        """The no-op of a new leader is replaced by that of the next one. The flush that did it is damaged as soon as a checkpoint covers it.

        Both entries have the same index and no records, so only their terms show which one recovery has found.
        """
        cluster, cuts = self.cluster, self.cluster.network.cuts
        victim, group_id = cluster.nodes[cluster.victim], self.random.choice(list(cluster.topics))
        leader, pairs = cluster.leader_of(group_id), [(victim.id, other) for other in cluster.node_ids if other != victim.id]
        if leader is None or leader is victim:
            return
        term = leader.groups[group_id].core.term
        cut = False

        def trap(node: SimNode, group: Any) -> bool:
            nonlocal cut
            if not self.active or group.group_id != group_id or group.core.role != Role.LEADER or group.core.term <= term:
                return not self.active
            if node is victim and not cut:
                cut = True
                cuts.update(pairs)
                return False
            if cut:
                cuts.subtract(pairs)
                self._damage_truncation(victim, victim.watched, victim.watched.truncating_flush, 300)
            return True

        cluster.traps.append(trap)
        leader.clock.run(lambda: leader.groups[group_id].transfer_leadership(victim.id))

    def _damage_truncation(self, node: SimNode, watched: WatchedStore, earlier: int, tries: int) -> None:
        """Wait for a truncation after flush `earlier`, and for a checkpoint after the flush that follows it."""
        if not (self.active and tries and node.up and node.watched is watched):
            return
        number = watched.truncating_flush
        if earlier < number < watched.checkpointed_flush:
            with suppress(AssertionError, OSError):  # its journal file was used again, or another fault makes reads fail
                damage_flush(node.files, number)
                self.cluster.counts["truncation_damaged"] += 1
            self._crash(node)
            return
        if earlier < number < node.store.flushed_number:
            node.store._checkpoints.wanted = True
        self._later(1000, 3000, lambda: self._damage_truncation(node, watched, earlier, tries - 1))

    # Membership and leadership

    def transfer(self) -> None:
        for node in self.cluster.live_nodes():
            for group in node.groups.values():
                if group.serving and self.random.random() < 0.5:
                    group.transfer_leadership(self.random.choice(self.cluster.node_ids))

    def load(self) -> None:
        self.cluster.pace_us = self.random.choice((2_000, 20_000, 200_000))

    def move_replica(self) -> None:
        """Assign other voters to a group; `Cluster.reconcile` moves it there step by step."""
        group = self.random.choice(list(self.cluster.topics))
        count = self.random.choice((3, 4) if self.cluster.victim else (2, 3, 3, 4))
        self.cluster.wished[group] = frozenset(self.random.sample(self.cluster.node_ids, count))
        self.cluster.holders[group] |= self.cluster.wished[group]

    def cancelled_move(self) -> None:
        """Replicas leave their group, and return later with their old logs."""
        wished = self.cluster.wished
        if not self.before_move:
            self.before_move = dict(wished)
            wished.update({group: frozenset(self.random.sample(sorted(nodes), self.random.choice((1, 2, 2)))) for group, nodes in wished.items()})
            self._later(2 * SECOND_US, 6 * SECOND_US, self._cancel_move)

    def _cancel_move(self) -> None:
        self.cluster.wished.update(self.before_move)
        self.before_move = {}

    def follower_away(self) -> None:
        """The others go on at once, and compact or delete what this node will need."""
        group = self.random.choice(list(self.cluster.topics))
        if followers := [node for node in self.cluster.live_nodes() if not node.groups[group].serving]:
            self._crash(self.random.choice(followers), down_us=5 * SECOND_US)

    def _crash_copying(self, node: SimNode, group: Any) -> bool:
        """A trap: a replica has received a range of emptied entries. It is killed before the range is in a segment, or its leader is."""
        entries, written = group.log.memory_entries, group.log.durable.segments.written_index
        if self.active and any(entry.merged and entry.index > written for entry in entries[-4:]) and self.random.random() < 0.3:
            self.cluster.counts["crashes_while_copying"] += 1
            victim = self.random.choice((node, node, self.cluster.leader_of(group.group_id) or node))
            self._later(50, 8000, lambda: self._crash(victim, False, 400_000))
        return not self.active

    # Coordinators

    def _coordinator(self) -> GroupId:
        """A partition whose leader coordinates something."""
        return self.random.choice(self.cluster.workload.coordinators)

    def crash_coordinator(self) -> None:
        self._crash_leader_of(self._coordinator())

    def crash_after_decision(self) -> None:
        """Kill the coordinator, or a leader of the written partitions, while the next transactions are being completed."""
        left = self.random.choice((1, 2, 3))

        def trap(node: SimNode, group: Any) -> bool:
            nonlocal left
            machine = node.hosted.transaction_machine(group.group_id)
            if self.active and machine is not None and machine.shard.leading and any(t.state in DECIDED for t in machine.transactions.values()):
                left -= 1
                places = [place for t in machine.transactions.values() if t.state in DECIDED for place in sorted(t.partitions)]
                victim = node
                if places and self.random.random() < 0.5:
                    victim = self.cluster.leader_of(self.cluster.workload.groups[self.random.choice(places)]) or node
                self._later(20, 4000, lambda: self._crash(victim, self.random.random() < 0.5, 400_000))
            return left <= 0 or not self.active

        self.cluster.traps.append(trap)

    def crash_after_answer(self) -> None:
        """Nodes lose power, and everything not fsynced, directly after their coordinators have sent a response."""
        left = self.random.choice((1, 2, 4))

        def trap(node: SimNode) -> bool:
            nonlocal left
            if self.active:
                left -= 1
                self._later(1, 300, lambda: self._crash(node, True, 400_000))
            return left <= 0 or not self.active

        self.cluster.promise_traps.append(trap)

    def isolate_coordinator(self) -> None:
        leader = self.cluster.leader_of(self._coordinator())
        if leader is not None:
            self._isolate(leader.id)

    def transfer_coordinator(self) -> None:
        group = self._coordinator()
        leader = self.cluster.leader_of(group)
        if leader is not None:
            leader.groups[group].transfer_leadership(self.random.choice(self.cluster.node_ids))

    # Healing

    def heal(self) -> None:
        self.active = False
        self._cancel_move()
        cluster = self.cluster
        network = cluster.network
        network.cuts.clear()
        network.loss = network.duplication = 0.0
        network.delay_us = (100, 1500)
        network.answer_delay_us = 0
        cluster.pace_us = 20_000
        for node in cluster.nodes.values():
            node.files.faults.sync_errors = node.files.faults.open_errors = node.files.faults.read_errors = 0
            node.files.faults.free_bytes = None
            node.expected_fatal = False
            node.disk.slow_us = 0
            if node.clock.stopped:
                node.clock.resume()
            cluster.restart(node)
