"""One simulated machine that runs a whole node, `broker.node.node.Node`, composed as `chronik-server` does it. The files survive a crash."""

from __future__ import annotations

import asyncio
from collections import ChainMap
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

from broker.config import ListenerConfig, NodeConfig, RaftConfig, Seed, StorageConfig
from broker.io.cpu import Cpu
from broker.io.environment import Environment
from broker.io.seal import Provenance
from broker.metadata.image import MetadataImage
from broker.node.node import Node
from broker.remote.access import BucketAccess
from chronik._base.errors import DataDirectoryError
from raft.group import RaftGroup
from tests.simulation.files import SimFileSystem
from tests.simulation.whole.loop import ProcessClock
from tests.simulation.whole.transport import DelayedCalls, SimTransport
from tests.simulation.world import SimDisk
from tests.support.memory_filesystem import Keep
from wal.entry import GroupId
from wal.settings import WalSettings

if TYPE_CHECKING:
    from tests.simulation.whole.cluster import WholeCluster

TINY = WalSettings(
    checkpoint_segments_max=2,
    groups_per_step=2,
    journal_file_bytes=48 << 10,
    journal_files=3,
    segment_piece_bytes=8 << 10,
    segment_piece_bytes_max=16 << 10,
    buffer_bytes=4 << 10,
    cache_bytes=16 << 10,
    entry_overhead_bytes=0,
    reserve_bytes=192 << 10,
)
"""The journal is reused every few seconds, so that processes start from checkpoints of different ages."""
SETTINGS = {
    "default.replication.factor": "3",
    "leader.replication.throttled.rate": "100000",
    "follower.replication.throttled.rate": "100000",
}
COMPACTED = {"log.cleanup.policy": "compact", "log.cleaner.backoff.ms": "500", "log.cleaner.min.cleanable.ratio": "0"}
"""Every record has another key, so compaction removes none. It writes the segments again, also while nodes crash and replicas catch up."""
WALL_MS = 1_700_000_000_000


class MachineDisk(SimDisk):
    """Implements `broker.io.environment.LocalDisk`."""

    def submit_records(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        self.submit_read(job, done)

    def stop(self, timeout_s: float) -> None:
        """Finish the running jobs."""
        for job in self.out.values():
            job.run()
        self.out.clear()


def address_of(node: int) -> str:
    return f"node{node}:9093"


def config_of(node: int, seeds: tuple[int, ...], compacted: bool, budget_bytes: int) -> NodeConfig:
    directory = Path("data")
    return NodeConfig(
        node,
        directory,
        StorageConfig(
            directory / "wal",
            directory / "snapshots",
            segment_size_bytes=64 << 10,
            snapshot_compression="none",
            scrub_interval_s=5,
            log_cache_bytes=TINY.cache_bytes,
            write_once_bytes=256,
        ),
        listeners=(ListenerConfig(advertised_host=f"node{node}"),),
        advertised_host=f"node{node}",
        advertised_raft_address=address_of(node),
        cluster_enabled=True,
        seeds=tuple(Seed(seed, address_of(seed)) for seed in seeds),
        raft=RaftConfig(snapshot_log_size_threshold=20, log_compaction_threshold=5, peer_wait_ms=2_000),
        kafka=SETTINGS | (COMPACTED if compacted else {}) | {"queued.max.request.bytes": str(budget_bytes)},
    )


class Process:
    """`up`: the process runs. `retired`: its broker was removed, so the process must end by itself. `settings`: sizes in its log. `configure`:
    changes the configuration of the node."""

    def __init__(self, cluster: WholeCluster, node: int) -> None:
        self.cluster = cluster
        self.id = node
        self.random = Random(f"{cluster.seed}/{node}")
        self.settings = TINY
        self.budget_bytes = 256 << 20
        self.time_shift_ms = 0  # time that has passed without being simulated
        self.clock_ahead_ms = 0  # the error of its wall clock
        self.provenance = Provenance()  # as its next start finds it
        self.configure: Callable[[NodeConfig], NodeConfig] = lambda config: config
        self.buckets = BucketAccess()  # unused without a remote.url
        self.files = SimFileSystem(Random(self.random.getrandbits(32)))
        self.node: Node | None = None
        self.clock = ProcessClock(cluster.scheduler, 0, self._ran, cluster.servers)
        self.clock.alive = False
        self.transport: SimTransport | None = None
        self.disk: MachineDisk | None = None
        self.up = False
        self.retired = False
        self.waiting: list[Callable[[], None]] = []  # callers that are notified when this process ends

    # State for the network and the invariants

    @property
    def running(self) -> bool:
        return self.clock.alive and not self.clock.stopped

    @property
    def serving(self) -> bool:
        """Whether clients can reach the node."""
        return self.running and self.node is not None and self.node.progress.stage == "ready"

    @property
    def driver(self) -> Any:
        return self.member.driver

    @property
    def member(self) -> Any:
        return self.node.progress.member if self.node is not None else None

    @property
    def incarnation(self) -> int:
        return self.node.base.incarnation if self.node is not None else 0

    @property
    def store(self) -> Any:
        return self.node.base.store if self.node is not None else None

    @property
    def groups(self) -> Mapping[GroupId, RaftGroup]:
        return self.node.progress.member.driver.groups if self.up else {}

    @property
    def partitions(self) -> Mapping[GroupId, Any]:
        return ChainMap(self.member.replicas.by_id, self.member.replicas.hidden) if self.up else {}

    @property
    def image(self) -> MetadataImage:
        return self.node.base.image() if self.node is not None else MetadataImage()

    # Start and stop

    def start(self) -> None:
        if self.clock.alive:
            return
        self.mend_disk()
        scheduler = self.cluster.scheduler
        self.clock = ProcessClock(scheduler, self.random.randrange(1, 1_000_000), self._ran, self.cluster.servers)
        self.clock.run(self._begin)

    def _begin(self) -> None:
        cluster, clock = self.cluster, self.clock
        self.node = None

        def open_disk() -> MachineDisk:
            self.disk = MachineDisk(cluster.scheduler, clock, self.files, cluster.counts)
            return self.disk

        environment = Environment(
            clock.loop,
            clock,
            lambda: WALL_MS + cluster.scheduler.now_us // 1000 + self.time_shift_ms + self.clock_ahead_ms,
            Random(self.random.getrandbits(64)),
            self.files,
            open_disk,
            lambda config, incarnation, random, fatal: SimTransport(cluster, self, incarnation, fatal),
            self.settings,
            buckets=self.buckets,
            cpu=Cpu(clock.process_time, lambda duration_ms: asyncio.sleep(duration_ms / 1000)),
            read_provenance=lambda directory: self.provenance,
        )
        self.node = Node(self.configure(config_of(self.id, cluster.seeds, cluster.seed % 2 == 1, self.budget_bytes)), environment)
        failure = self.node.base.failure.error
        failure.add_done_callback(lambda done: self._ended(clock, done.result()))
        starting = clock.loop.create_task(self.node.start())
        starting.add_done_callback(lambda done: self._ended(clock, done.exception()))

    def joined(self) -> None:
        """Allow sessions with peers."""
        if not self.up:
            self.up = True
            self.member.transactions._calls = DelayedCalls(self)
            self.cluster.on_joined(self)

    def begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` on this process's loop."""
        task: asyncio.Task[None] = self.clock.loop.create_task(work)
        task.add_done_callback(lambda done: self._ended(self.clock, done.exception()))
        return task

    def _ran(self) -> None:
        if self.clock.loop.unexpected is not None:
            self.cluster.fail(self, self.clock.loop.unexpected)
        self.cluster.touched.add(self.id)

    def _ended(self, clock: ProcessClock, error: BaseException | None) -> None:
        if error is None or not clock.alive:
            return
        if self.retired and isinstance(error, DataDirectoryError):
            self.cluster.counts["refused_for_good"] += 1
            self.crash("all")
        else:
            self.cluster.fail(self, error)

    def crash(self, keep: Keep = "random") -> None:
        """kill -9 and power loss at once: any part of what was not fsynced may be lost."""
        if not self.clock.alive:
            return
        self.cluster.on_crash(self)
        self.up = False
        self.clock.alive = False
        if self.member is not None:
            self.member.driver.stop()
        if self.disk is not None:
            self.disk.lose_power(self.random, keep)
        else:
            self.files.crash(self.random, keep)
        self.cluster.network.node_died(self.id)
        waiting, self.waiting = self.waiting, []
        for hear in waiting:
            self.cluster.scheduler.at(1000, hear)

    def mend_disk(self) -> None:
        faults = self.files.faults
        faults.free_bytes, faults.open_errors, faults.read_errors = None, 0, 0

    def replace_disk(self) -> None:
        """Replace the disk by an empty one."""
        self.files = SimFileSystem(Random(self.random.getrandbits(32)))
        self.retired = False
