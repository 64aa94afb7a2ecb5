"""Services that a node passes to its partitions, and the watermarks shared by the parts of a partition."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

from broker.partition.observer import Observe
from broker.partition.read_cache import ReadCache
from broker.partition.resends import Resends
from broker.partition.schemas import SchemaChecks
from broker.partition.tier_state import NOT_TIERED, RemoteReads, TierState
from broker.partition.verification import Verify
from chronik._kafka.errors import KafkaError
from chronik._kafka.records.expansion import ExpansionLimit
from chronik._kafka.records.reader import DEFAULT_MAX_DECOMPRESSED_BYTES
from raft.api import Clock
from wal.entry import GroupId


def _ignore(delta: int) -> None: ...


def _ignore_group(group_id: GroupId) -> None: ...


def _no_error(size_bytes: int) -> KafkaError | None:
    return None


def _never() -> bool:
    return False


def _no_outage() -> int:
    return 0


class Job(Protocol):
    def run(self) -> None: ...


def _run_now(job: Job, done: Callable[[BaseException | None], None]) -> None:
    job.run()
    done(None)


class PartitionContext(NamedTuple):
    """Services of the node. `wall_time_ms` is only for timestamps that clients see; everything else uses `clock`.

    `pending_bytes_changed(delta)` counts the bytes that wait to be proposed over all partitions, so that the node can stop reading from connections.
    `max_pending_bytes` limits this partition alone. `node_id`: our broker id. `read_cache` is shared by all partitions; None = every fetch of old
    records reads the disk. `observe` connects internal topics to their coordinators. `verify` asks a transaction's coordinator whether a partition
    belongs to it; None = transactions are refused. `run_on_thread(job, done)` runs long work on a thread and then calls `done(error)` on the loop.
    `check_retention(group_id)`: a segment has begun or settings have changed, so records may have to be deleted. `journal_full`: the disk is full,
    and there is no room for the records of coordinators either. `apply_bytes_max`: see `raft.api.StateMachine`. `overfull`: far more bytes wait to
    be proposed than producers could have sent.
    """

    clock: Clock
    wall_time_ms: Callable[[], int]
    disk_full: Callable[[], bool]
    pending_bytes_changed: Callable[[int], None] = _ignore
    node_id: int = -1
    max_pending_bytes: int = 128 * 1024 * 1024
    max_decompressed_bytes: int = DEFAULT_MAX_DECOMPRESSED_BYTES
    read_cache: ReadCache | None = None
    observe: Observe | None = None
    verify: Verify | None = None
    run_on_thread: Callable[[Job, Callable[[BaseException | None], None]], None] = _run_now
    check_retention: Callable[[GroupId], None] = _ignore_group
    journal_full: Callable[[], bool] = _never
    apply_bytes_max: int = 1 << 20  # may be 15,000 batches
    expansion: ExpansionLimit | None = None
    overfull: Callable[[], bool] = _never
    large_batch_error: Callable[[int], KafkaError | None] = _no_error  # why a size above 16 MiB cannot be one entry now
    schemas: SchemaChecks | None = None
    remote: RemoteReads | None = None
    resends: Resends | None = None  # shared by all partitions; None = each has its own
    outage_number: Callable[[], int] = _no_outage  # lower producer ids have outlived an outage, which may have erased their last batches


class Watermarks:
    """Invariant: log_start_offset ≤ high_watermark; neither decreases. Only `Partition.apply`, `restore` and `install` change them."""

    __slots__ = ("high_watermark", "log_start_offset", "tier")

    def __init__(self) -> None:
        self.high_watermark = 0
        self.log_start_offset = 0
        self.tier: TierState = NOT_TIERED

    @property
    def local_start_offset(self) -> int:
        """Records from the log start to here are only in the bucket."""
        return max(self.log_start_offset, self.tier.local_start_offset)
