"""Interface of a partition for the rest of the broker.

Handlers call it on the loop thread. `append`, `propose` and `read` return at once and call back with the result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple, Protocol

import msgspec

from broker.partition.kept import Kept
from broker.partition.producers import ProducerDescription
from broker.partition.state import Command
from broker.partition.verification import Then
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.control import Marker
from raft.api import Leases
from wal.api import READ_ENTRIES_MAX
from wal.entry import Buffer, GroupId


class RecordProblem(NamedTuple):
    """Why one record is refused. `place`: its position in the request, from 0."""

    place: int
    message: str


class AppendResult(msgspec.Struct, frozen=True):
    """`problems`: the records that caused the error, if single records did (KIP-467)."""

    error: ErrorCode
    base_offset: int = -1
    log_start_offset: int = -1
    log_append_time_ms: int = -1
    message: str = ""
    problems: Sequence[RecordProblem] = ()


CHUNKS_MAX: Final = READ_ENTRIES_MAX
"""A read, and a whole Fetch response, ends after about this many buffers. Each takes microseconds to send and 200 bytes, however small it is."""
SLOW: Final = ErrorCode.REQUEST_TIMED_OUT
"""The error of a read whose records are still on their way from the bucket. The result has its offsets. Clients get no error, but no records."""


class ReadResult(NamedTuple):
    """The result of a fetch. `chunks` are whole record batches in order. The first batch may start before the requested offset; clients skip those
    records."""

    error: ErrorCode
    chunks: Sequence[Buffer] = ()
    size: int = 0
    high_watermark: int = -1
    last_stable_offset: int = -1
    log_start_offset: int = -1
    aborted_transactions: Sequence[tuple[int, int]] = ()
    preferred_replica: int = -1  # the broker that the client should read from instead


class CommandResult(Enum):
    """The outcome of `Partition.propose`. Only after UNKNOWN can the command still act."""

    APPLIED = auto()
    """It is committed and has acted on this replica. Later entries may have been applied too."""
    OBSOLETE = auto()
    """It has no effect: the state had changed, so all replicas ignore it, or its function returned None."""
    NOT_APPENDED = auto()
    """It is in no log: this replica does not lead, or lost its leadership while the command waited."""
    UNKNOWN = auto()
    """The leadership was lost, or the replica closed, after Raft had got the command. The next leader may commit it."""


CommandDone = Callable[[CommandResult], None]
MakeCommand = Callable[[], bytes | None]
"""Such a function makes a command when its turn has come. It returns the result of `encode_command`, or None if there is nothing left to do."""


class Partition(Protocol):
    """One replica of one partition on this node. All methods return NOT_LEADER_OR_FOLLOWER unless it leads."""

    topic: str
    index: int
    topic_id: bytes
    group_id: GroupId
    kept: Kept

    @property
    def high_watermark(self) -> int: ...

    @property
    def last_stable_offset(self) -> int: ...

    @property
    def log_start_offset(self) -> int: ...

    @property
    def intact_offset(self) -> int:
        """This offset follows the last one that retention has deleted. So a reader below it misses records.

        It is the log start, unless the partition is thinned.
        """

    @property
    def log_end_offset(self) -> int: ...

    @property
    def leader_epoch(self) -> int: ...

    def append(self, records: memoryview, acks: int, done: Callable[[AppendResult], None], connection: str = "", is_first: bool = False) -> None:
        """Append the batches of one Produce request. `records` must be writable and belongs to the partition from now on.

        acks: 1 = committed, -1 = committed and on min.insync.replicas, 0 = `done` is called at once. `done` is called
        exactly once, for errors possibly before `append` returns.

        `connection`: the client's address and port. `is_first`: this is its first Produce request. Call this
        for the requests of a connection in the order of their arrival.
        """

    def propose(self, command: Command | MakeCommand, done: CommandDone | None = None) -> None:
        """Replicate a change of the partition's state. Calls `done` once, and at once if this replica does not lead.

        Commands enter the log in the order of the calls, and take turns with waiting batches. In place of a command that could be stale by then,
        pass a function: it is called just before the append, and all callers that pass it while it waits share one entry.

        There is no timeout, and no callback once the node has stopped. A coroutine waits like this:

            result: asyncio.Future[CommandResult] = asyncio.get_running_loop().create_future()
            partition.propose(tier_state, result.set_result)
            await asyncio.wait([result], timeout=5)  # does not cancel the future, so a late result can still be set
            applied = result.done() and result.result() is CommandResult.APPLIED
        """

    def advance_log_start(self, offset: int, done: Callable[[ErrorCode, int], None]) -> None:
        """Delete the records below `offset` (-1: below the high watermark). Calls done(error, log start offset) when this is committed."""

    def note_intercepted(self, records: Buffer, connection: str) -> None:
        """Note that an injected fault refuses or delays these batches, so that later ones of their producer cannot overtake them."""

    def append_transactional(
        self,
        records: memoryview,
        acks: int,
        transactional_id: str,
        add: bool,
        done: Callable[[AppendResult], None],
        connection: str = "",
        is_first: bool = False,
    ) -> None:
        """Like `append`, after the transaction coordinator has confirmed that the partition belongs to the transaction (KIP-890). `add` adds it."""

    def enter_transaction(self, transactional_id: str, producer: tuple[int, int], add: bool, then: Then) -> None:
        """Call `then(error, message, …)` when it is known whether the partition belongs to the transaction of `producer` = (id, epoch)."""

    def append_marker(self, marker: Marker, done: Callable[[AppendResult], None]) -> None:
        """End a producer's transaction on this partition. Calls `done` once, with NONE when the marker is committed."""

    def describe_producers(self) -> Iterable[ProducerDescription] | ErrorCode:
        """Return all known producers, as committed."""

    def read(
        self, offset: int, max_bytes: int, current_leader_epoch: int, read_committed: bool, min_one: bool, done: Callable[[ReadResult], None]
    ) -> None:
        """Read batches from `offset` on, at most `max_bytes`; with `min_one` the first batch may be larger. Calls back at once (memory) or later
        (disk)."""

    def read_replica(
        self, offset: int, max_bytes: int, current_leader_epoch: int, read_committed: bool, min_one: bool, done: Callable[[ReadResult], None]
    ) -> None:
        """Like `read`, but a follower responds too, with what it has applied. It never returns OFFSET_OUT_OF_RANGE: only the leader knows that."""

    def redirect(self, offset: int, current_leader_epoch: int, brokers: Collection[int]) -> ReadResult | None:
        """Leader: a result that sends the client to one of `brokers`. None if none of them is current, or the request is wrong."""

    def available_bytes(self, offset: int) -> int:
        """Estimate the bytes between `offset` and the high watermark. Cheap; 0 = nothing to read."""

    def add_waiter(self, waiter: Callable[[], None]) -> None:
        """Call `waiter` once, when a read could have another result: its offsets, its leader or its name change, or the replica goes away.

        The end of a lease is the exception; see `Partitions.lease_version`.
        """

    def remove_waiter(self, waiter: Callable[[], None]) -> None: ...

    def list_offset(
        self, timestamp_ms: int, current_leader_epoch: int, read_committed: bool, done: Callable[[ErrorCode, int, int, int], None]
    ) -> None:
        """ListOffsets. `timestamp` ≥ 0, or -1 latest, -2 earliest, -3 max timestamp, -4 earliest local, -5 latest tiered, -6 next upload.

        Calls done(error, timestamp, offset, leader_epoch).
        """

    def end_of_epoch(self, current_leader_epoch: int, leader_epoch: int) -> tuple[ErrorCode, int, int]:
        """OffsetForLeaderEpoch. Returns (error, largest epoch ≤ leader_epoch, its end offset)."""


class Partitions(Protocol):
    @property
    def leases(self) -> Leases: ...

    def get(self, topic: str, partition: int) -> Partition | None: ...

    def get_by_id(self, topic_id: bytes, partition: int) -> Partition | None: ...

    def lease_version(self) -> int:
        """Return a number that differs from the last one if any replica may have stopped serving reads without calling its waiters."""
