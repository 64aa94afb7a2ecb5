"""Parts of a node that exist before it joins its cluster: recovered logs, disk, clock, settings, network, and the metadata image."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from crc32c import crc32c

from broker.config import NodeConfig
from broker.io.cluster_time import ClusterTime
from broker.io.environment import Environment
from broker.io.failure import Failure
from broker.io.links import Links
from broker.io.machine import memory_budget_bytes
from broker.io.recent import RecentMaximum
from broker.io.tasks import Tasks
from broker.io.watchdog import LoopWatchdog
from broker.memory import MemoryBudget
from broker.metadata.image import MetadataImage
from broker.metadata.joining.identity import IdentityStore
from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.controller import Controller
from broker.metadata.operations.machine import MetadataMachine
from broker.network.phases import Sampler
from broker.network.pressure import Pressure
from broker.network.stats import NetworkStats
from broker.node.parts.clock_file import ClockFile
from broker.partition.schemas import SchemaChecks
from broker.settings import int_setting
from broker.settings.live import LiveSettings, static_settings
from broker.settings.published import publish
from broker.settings.sameness import BACKUP_INTERVAL, BACKUP_KEEP
from chronik._base.errors import DataDirectoryError
from chronik._kafka.records.reader import newest_timestamp
from wal.disks import beside_segments
from wal.filesystem import write_durably
from wal.logs.store import WalStore
from wal.metrics import Histogram
from wal.segments.rewriting import WORK_DIRECTORY
from wal.settings import profile_limits
from wal.system import raise_descriptor_limit
from wal.troubles import Troubles
from wal.twofold import copy_of, read_twofold

INCARNATION_FILE = "incarnation"
SMALL_BUFFER_BYTES = 256 << 10
"""For writes to the disk, in place of a huge page."""
FLUSH_BUCKETS_MS = (0, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000)


class NodeBase:
    """The constructor recovers the logs and blocks meanwhile. Its errors are explained to the user by `cli.exits`."""

    def __init__(self, config: NodeConfig, environment: Environment) -> None:
        self.descriptors = raise_descriptor_limit()
        self.config = config
        self.troubles = Troubles()
        self.node_id = config.node_id
        static = static_settings(config)
        self.settings = LiveSettings(static, config.node_id, publish(config, static))
        self.remote = config.remote  # with the times of backups that count; see `follow`
        self.clock = environment.clock
        self.time = ClusterTime(config.node_id, environment.wall_time_ms, self.clock.now_ms)
        self.wall_time_ms = self.time.now_ms
        self.started_ms = self.clock.now_ms()
        self.files = environment.files
        self.directory = str(config.data_dir)
        self.provenance = environment.read_provenance(self.directory)  # before recovery writes there
        self.write_seal = partial(environment.write_seal, self.directory)
        self.identities = IdentityStore(self.files, self.directory)
        self.memory = MemoryBudget(memory_budget_bytes(int_setting(self.settings, "queued.max.request.bytes"), environment.wal.memory_limit))
        entries, size = profile_limits(config.storage.profile)
        entries = config.storage.commit_batch_entries or entries
        settings = replace(environment.wal, segment_bytes=config.storage.segment_size_bytes, flush_entries_max=entries, flush_bytes_max=size)
        settings = replace(settings, cache_bytes=self.memory.part(config.storage.log_cache_bytes), write_once_bytes=config.storage.write_once_bytes)
        settings = replace(settings, overhead_bytes_max=min(settings.overhead_bytes_max, self.memory.limit_bytes // 16))
        if config.low_memory_mode:
            settings = replace(settings, buffer_bytes=SMALL_BUFFER_BYTES)
        self.store = WalStore.open(self.files, self.directory, settings, newest_timestamp, self.wall_time_ms)
        self.store.access.now_ms = self.clock.now_ms
        self.clock_file = ClockFile(self.files, self.directory, self.time.history)
        self.clock_file.open(self.clock.now_ms())
        self.quarantine = beside_segments(self.files, self.directory, "quarantine")
        self.incarnation = self._last_incarnation() + 1  # stored by `begin_incarnation`
        self.disk = environment.open_disk()
        self.portion = environment.portion
        start = environment.start_helper
        self.start_helper = partial(start, beside_segments(self.files, self.directory, WORK_DIRECTORY)) if start is not None else None
        self.random = environment.random
        self.buckets = environment.buckets
        self.stats = NetworkStats(self.troubles)
        self.schemas = SchemaChecks(self.clock.now_ms, self.troubles)
        self.sampler = Sampler()
        self.flush_ms = Histogram(FLUSH_BUCKETS_MS)
        self.slowest_flush = RecentMaximum(self.clock)
        self.pressure = Pressure()
        self.cpu = environment.cpu
        self.watchdog = LoopWatchdog(
            self.clock, self.stats.take_busiest, lambda: self.stats.busiest_ns // 1_000_000, environment.thread_time, self.cpu.process_time
        )
        self.leaders = LeaderTable(config.node_id)
        self.failure = Failure(environment.loop)
        self.tasks = Tasks(self.failure.fail)
        self.machine = MetadataMachine()
        self.links = Links(config, self.random, self.failure.fail, environment.connect)
        self.controller = Controller(self.node_id, self.machine, self.links.call, self.clock, self.random_id)

    def is_starved(self) -> bool:
        """See `Pressure.starved`."""
        return self.pressure.starved

    def image(self) -> MetadataImage:
        return self.machine.image

    def follow(self, image: MetadataImage) -> bool:
        """Apply the brokers of an image, and their settings. Returns whether a setting of this node has changed."""
        self.time.set_brokers(image.brokers)
        changed = self.settings.update(image.broker_configs, image.published())
        if self.remote.url:
            interval_ms = number(self.settings, BACKUP_INTERVAL, 0)
            self.remote = replace(self.remote, backup_interval_ms=interval_ms, backup_keep_ms=number(self.settings, BACKUP_KEEP, 0))
        return bool(changed)

    def random_id(self) -> bytes:
        return self.random.randbytes(16)

    def flush_now(self) -> None:
        """Write and fsync all staged entries. Blocks; only for the start of the node."""
        while (job := self.store.next_flush()) is not None:
            job.run()
            job.complete()

    def _last_incarnation(self) -> int:
        """Read the number of starts, which is stored in separate files. It never decreases, or the cluster would take this process for an old one."""
        found, problem = read_twofold(self.files, f"{self.directory}/{INCARNATION_FILE}", _decode_incarnation)
        if problem and not found:
            raise DataDirectoryError(f"{problem}; restore it, or remove this node from the cluster and start it with an empty data directory")
        return max(found, default=0)

    def begin_incarnation(self, incarnation: int) -> None:
        """Store the number of this start. Call it before the node writes to a log or sends the number to another node. Blocks.

        A start that ends before leaves no trace, so an older copy of the directory does not pass for a newer one at its next start.
        """
        path, number = f"{self.directory}/{INCARNATION_FILE}", str(incarnation).encode()
        write_durably(self.files, copy_of(path), number + b" %08x\n" % crc32c(number))
        write_durably(self.files, path, number)  # without a checksum, so that earlier versions can read it
        self.incarnation = incarnation
        self.links.set_incarnation(incarnation)

    def continue_incarnations(self, generation: int) -> None:
        """Put the data directory's generation into the upper 32 bits, so that a replaced directory does not repeat the lost one's incarnations."""
        if self.incarnation >> 32 < generation:
            self.begin_incarnation((generation << 32) + (self.incarnation & 0xFFFFFFFF))


def _decode_incarnation(data: bytes) -> int:
    """The number, followed by its checksum in the copy."""
    number, _, checksum = data.decode("ascii").partition(" ")
    if checksum and checksum != f"{crc32c(number.encode()):08x}\n":
        raise ValueError("its checksum is wrong")
    return int(number)


def number(settings: LiveSettings, name: str, default: int) -> int:
    """An integer setting."""
    value = settings.get(name)
    return value if isinstance(value, int) else default
