"""One simulated node: real store, driver and partitions in a simulated process. The files survive a crash."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING, Any

from broker.metadata.replication.membership import first_membership, own_replica
from broker.metadata.replication.snapshots import SnapshotFiles
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition, PartitionContext
from broker.replicas.starts import LogStarts
from chronik._base.errors import DamageError, WalError
from chronik._kafka.records.batch import max_timestamp
from raft.api import Lane
from raft.core.core import CoreLimits
from raft.core.membership import encode
from raft.driver import Driver, DriverSettings, World
from raft.group import RaftGroup
from raft.peer import Timing
from raft.wire import NodeIdentity
from tests.simulation.files import SimFileSystem
from tests.simulation.meta import MetaReplica
from tests.simulation.scheduler import SECOND_US
from tests.simulation.snapshots import carry_snapshot
from tests.simulation.watching import WatchedStore, watch_post, watched_port
from tests.simulation.world import CLUSTER_ID, Port, SimClock, SimDisk
from tests.support.memory_filesystem import Keep
from wal.api import AppliedState
from wal.entry import META_GROUP, Buffer, GroupId
from wal.logs.store import WalStore
from wal.settings import WalSettings
from wal.snapshot import SnapshotStore

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster

SNAPSHOT_DIRECTORY = "snapshots"
TINY = WalSettings(
    checkpoint_segments_max=2,
    groups_per_step=1,
    journal_file_bytes=20 << 10,
    journal_files=3,
    segment_piece_bytes=4 << 10,
    segment_piece_bytes_max=8 << 10,
    segment_bytes=32 << 10,
    buffer_bytes=4 << 10,
    cache_bytes=16 << 10,
    entry_overhead_bytes=0,
    reserve_bytes=80 << 10,
)
"""60 KiB of journal, so that files are reused and checkpoints are written all the time."""
LARGE_PIECES = replace(TINY, segment_piece_bytes=20 << 10, segment_piece_bytes_max=20 << 10, memory_limit_bytes=12 << 10)
"""Memory is short before any partition has enough for a piece, as with hundreds of partitions."""
SEGMENT_BYTES = 12 << 10
"""Of topics, less than the node's largest size: partitions begin segments all the time."""
LIMITS = CoreLimits(max_message_bytes=8 << 10, max_in_flight_messages=8, max_in_flight_bytes=32 << 10, max_message_entries=4)
SETTINGS = DriverSettings(
    groups_per_step=1,
    timing=Timing(),
    limits=LIMITS,
    max_proposal_bytes=4 << 10,
    max_message_bytes=8 << 10,
    max_uncommitted_bytes=8 << 10,
    crowded_groups=2,
    max_waiting_bytes=16 << 10,
    max_catch_up_bytes=24 << 10,
)


def newest_timestamp(chunks: Sequence[Buffer]) -> int:
    """Like the broker's function: entries of `__meta` contain no record batches."""
    try:
        return max_timestamp(chunks)
    except DamageError:
        return -1


class SimNode:
    """`up`: a process runs; it may be paused. A fatal error ends the process."""

    def __init__(self, cluster: Cluster, node: int, random: Random) -> None:
        self.cluster = cluster
        self.id = node
        self.random = random
        self.files = SimFileSystem(Random(random.getrandbits(32)))
        self.settings = LARGE_PIECES if cluster.seed % 4 == 3 else TINY
        self.writes_once = cluster.seed % 5 < 3
        if self.writes_once:
            self.settings = replace(self.settings, write_once_bytes=256, journal_file_bytes=32 << 10, reserve_bytes=128 << 10)
        self.incarnation = 0
        self.up = False
        self.clock = SimClock(cluster.scheduler)
        self.disk = SimDisk(cluster.scheduler, self.clock, self.files, cluster.counts)
        self.store: Any = None
        self.driver: Any = None
        self.partitions: dict[GroupId, Partition] = {}
        self.groups: dict[GroupId, RaftGroup] = {}
        self.meta: MetaReplica | None = None
        self.hosted: Any = None
        self.expected_fatal = False
        self.producers_wait = False

    def accepts_producers(self) -> bool:
        """Whether producers may send. The broker stops reading their connections at the memory limit, until memory is no longer short."""
        store = self.store
        self.producers_wait = store.memory_is_short() if self.producers_wait else store.memory_bytes > store.memory_limit_bytes
        self.cluster.counts["producers_waited"] += self.producers_wait
        return not self.producers_wait

    def start(self) -> None:
        """Start a new process. If the disk fails meanwhile, the process ends, and the cluster starts it again later."""
        cluster = self.cluster
        self.incarnation += 1
        self.clock = SimClock(cluster.scheduler, self.random.randrange(1, 1_000_000))
        slow_us = self.disk.slow_us
        self.disk = SimDisk(cluster.scheduler, self.clock, self.files, cluster.counts)
        self.disk.slow_us = slow_us
        self.store = WalStore.open(self.files, "data", self.settings, newest_timestamp, self.wall_time_ms)
        self.store.access.ranges = self.writes_once
        self.producers_wait = False
        port = watched_port(self, Port(cluster.network, self.id))
        world = World(self.clock, self.disk, port, Random(self.random.getrandbits(32)))
        identity = NodeIdentity(CLUSTER_ID, self.id, self.incarnation)
        self.watched = WatchedStore(self.store, cluster.counts)
        self.driver = Driver(identity, self.watched, world, SETTINGS, self)
        watch_post(self)
        late = self._meet_peers()
        self.snapshots = SnapshotFiles(self.files, SnapshotStore(self.files, SNAPSHOT_DIRECTORY, "none"))
        self.starts = LogStarts(self.driver, self.snapshots, self.send_snapshot)
        self.partitions, self.groups = {}, {}
        self.up = True
        self.hosted = cluster.workload.host(self)
        for group_id, topic in cluster.topics.items():
            group_log = self.store.groups.get(group_id)
            if group_log is None:
                payload = encode(first_membership(cluster.first_voters, cluster.replica_id(self.id, group_id)))
                group_log = self.store.create_group(group_id, topic, payload)
            cluster.invariants.on_recovered(self, group_log)
            self._open(group_id, group_log, own_replica(group_log, self.id))
        self.meta = None
        if cluster.has_meta:
            self.meta = MetaReplica(self)
            self.groups[META_GROUP] = self.meta.open()
            self._watch_states(self.groups[META_GROUP])
        if unknown := sorted(self.store.groups.keys() - self.groups.keys()):
            raise AssertionError(f"node {self.id} recovered groups that nobody made: {unknown}")
        self.driver.start()
        if self.hosted is not None:
            self.hosted.transactions.start()
        for peer in cluster.node_ids:
            if peer not in (self.id, late):
                self._dial(peer)

    def _meet_peers(self) -> int:
        """Set the peers. Sometimes one is left out at first, as if the node's metadata were older than that peer. Returns it, or 0."""
        cluster, clock, driver = self.cluster, self.clock, self.driver
        random = Random(f"{cluster.seed}/{self.id}/{self.incarnation}")
        late = random.choice(cluster.node_ids) if random.random() < 0.3 else 0
        driver.set_peers(set(cluster.node_ids) - {late})
        if late in (0, self.id):
            return 0
        cluster.counts["late_peer"] += 1

        def learn() -> None:
            driver.set_peers(set(cluster.node_ids))
            self._dial(late)

        cluster.scheduler.at(random.randrange(1000, 3 * SECOND_US), lambda: clock.run(learn))
        return late

    def _dial(self, peer: int) -> None:
        for lane in Lane:
            self.cluster.network.dial(self, peer, lane)

    def _open(self, group_id: GroupId, group_log: Any, replica: int) -> None:
        cluster = self.cluster
        if group_log.quarantined:
            cluster.counts["recovered_damaged"] += 1
        partition = Partition(cluster.topics[group_id], group_log.partition, group_id[:16], cluster.adapt_context(self, self._context()))
        partition.configure(cluster.configs.get(group_id, TopicConfig(segment_bytes=SEGMENT_BYTES)))
        group = self.driver.open_group(group_log, partition, replica, self)
        partition.attach(group)
        self.partitions[group_id], self.groups[group_id] = partition, group
        self._watch_states(group)

    def _watch_states(self, group: Any) -> None:
        capture = group.log.capture_state

        def captured() -> AppliedState | None:
            state: AppliedState | None = capture()
            # After an installed start, the aborted transactions below it are missing before the new log start is applied.
            whole = not isinstance(group.machine, Partition) or group.log.start_offset <= group.machine.log_start_offset
            if state is not None and whole and not self.cluster.is_compacted(group.group_id):  # compacted: depends on what is left
                self.cluster.invariants.states.see(group, state)
            return state

        group.log.capture_state = captured

    def rebuild(self, group_id: GroupId, replica: int) -> None:
        """Like `broker.replicas.repair`: replace a damaged replica by an empty one with a new replica id."""
        group_log: Any = self.groups[group_id].log
        payload = encode(first_membership(self.cluster.first_voters, replica))
        self.driver.close_group(group_id)
        if group_log.topic == self.cluster.topics[group_id]:
            group_log.install_snapshot(0, 0, 0, payload)
            group_log.quarantine("")
        else:
            self.store.delete_group(group_id)
            group_log = self.store.create_group(group_id, self.cluster.topics[group_id], payload)
        self._open(group_id, group_log, replica)
        self.cluster.invariants.on_rebuilt(self, group_id)
        self.driver.schedule_turn()

    def _context(self) -> PartitionContext:
        store, clock = self.store, self.clock
        return PartitionContext(
            clock=clock,
            wall_time_ms=self.wall_time_ms,
            disk_full=lambda: bool(store.disk_full),
            node_id=self.id,
            max_pending_bytes=64 << 10,
            observe=self.hosted.coordination.observe if self.hosted is not None else None,
            verify=self.hosted.transactions.verifier.verify if self.hosted is not None else None,
            apply_bytes_max=1 if self.cluster.seed % 5 == 2 else 8 << 20,  # one entry in each turn of the event loop
        )

    def wall_time_ms(self) -> int:
        return 1_700_000_000_000 + self.cluster.scheduler.now_us // 1000

    def crash(self, keep: Keep = "random") -> None:
        """kill -9 and power loss at once: the process ends, and any part of what was not fsynced may be lost."""
        if not self.up:
            return
        self.cluster.invariants.on_crash(self)
        self.up = False
        self.clock.alive = False
        self.driver.stop()
        self.disk.lose_power(self.random, keep)
        self.cluster.network.node_died(self.id)
        self.cluster.calls.node_died(self.id)

    # raft.driver.DriverEvents

    def on_fatal(self, error: BaseException) -> None:
        self.cluster.on_fatal(self, error)

    def on_news(self, sender: int, news: Any) -> None:
        self.cluster.counts["news"] += 1
        if self.hosted is not None:
            self.hosted.on_news(sender, news)

    def on_flush(self, milliseconds: int, size_bytes: int) -> None:
        self.cluster.counts["flushes"] += 1

    def on_snapshot_needed(self, group: RaftGroup, replica: int, index: int, term: int) -> None:
        if group.group_id == META_GROUP:
            self.cluster.counts["snapshot_needed"] += 1
            self.meta.meta.on_snapshot_needed(group, replica, index, term)  # type: ignore[union-attr]
        else:
            self.cluster.counts["start_needed"] += 1
            self.starts.send(group, replica)

    def on_snapshot_received(self, group: RaftGroup, index: int, term: int, path: str) -> None:
        if group.group_id == META_GROUP:
            self.meta.meta.on_snapshot_received(group, index, term, path)  # type: ignore[union-attr]
            return
        before = group.log.first_index
        self.starts.install(group, index)
        self.cluster.counts["start_installed"] += group.log.first_index != before

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        cluster, receiver = self.cluster, self.cluster.nodes[peer]
        try:
            reader = self.starts.source.open(group, index, term)
            writer = receiver.starts.receiver.open(group, index, term, reader.size) if receiver.up and group in receiver.groups else None
        except OSError, WalError:
            writer = None
        if writer is None:
            cluster.scheduler.at(1000, lambda: self.clock.run(lambda: done(False)))
            return
        carry_snapshot(cluster, self, receiver, (group, index, term), reader, writer, done)

    def on_peer_lost(self, peer: int) -> None:
        self.cluster.counts["refused"] += 1
        if self.hosted is not None:
            self.hosted.leaders.node_gone(peer)

    def on_peer_silent(self, peer: int, silent: bool) -> None:
        self.cluster.counts["suspected" if silent else "heard_again"] += 1
        if self.hosted is not None:
            (self.hosted.leaders.node_silent if silent else self.hosted.leaders.node_heard)(peer)

    def on_leader(self, group: RaftGroup) -> None:
        self.cluster.scheduler.trace(f"n{self.id} {group.name} term {group.term} leader {group.leader} serving {group.serving}")
        if self.hosted is not None:
            self.hosted.on_leader(group)
