"""Interface between a coordinator's state machine and the `Shard` that replicates it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Generic, NamedTuple, Protocol, TypeVar

from chronik._kafka.errors import KafkaError

OPERATION_BYTES_MAX = 15 * 1024 * 1024
"""Limit of one operation's records. They are written as one batch, which must fit into one Raft entry."""
NO_PRODUCER = (-1, -1)
WallTime = Callable[[], int]
"""Wall clock in ms, for record timestamps and retention only. Safety never depends on it."""

R = TypeVar("R")


class Write(NamedTuple):
    """A record to write. A `value` of None deletes the key."""

    key: bytes
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]] = ()

    @property
    def size_bytes(self) -> int:
        return len(self.key) + len(self.value or b"")


class Outcome(NamedTuple, Generic[R]):
    """The result of an operation: the records to write and the response to send once they are applied.

    `producer` = (id, epoch): the records belong to that producer's transaction. `exclusive`: no other operation runs on the key until the records are
    applied, even if this one is `shared`. `again`: this was one step of a long operation, which is not `shared`. It runs again when the records are
    applied, in a later turn of the event loop and before all others of its key; only its last response is sent.
    """

    response: R
    records: Sequence[Write] = ()
    producer: tuple[int, int] = NO_PRODUCER
    exclusive: bool = False
    again: bool = False
    growth_bytes: int = 0
    """How much the records add to the state; see `Shard.coming_bytes`."""
    chained: bool = False
    """It builds on the earlier chained outcomes of its key that are not applied yet. It ends after them, and fails if one of them does."""


class LostError(KafkaError):
    """The records were appended but not confirmed, because leadership was lost or too few replicas have them. They may still be committed."""


class Applied(NamedTuple):
    """A committed record. `producer_id` ≥ 0: the record belongs to a transaction that has not ended yet."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]]
    producer_id: int
    producer_epoch: int


class Machine(Protocol):
    """Replicated state of one partition. Pure: no clock, no randomness, no I/O. Operations run only between `lead` and `depose`."""

    @property
    def memory_bytes(self) -> int:
        """Approximate memory of the state. Cheap."""

    def replay(self, record: Applied) -> None: ...

    def replay_marker(self, producer_id: int, producer_epoch: int, committed: bool) -> None:
        """End the producer's transaction on this partition."""

    def stored_keys(self) -> list[str]:
        """Return a new list of the groups or transactional ids in the state."""

    def records_below(self, key: str, offset: int) -> Iterator[Write | None]:
        """For each live record of `key`, yield a copy if it may lie below `offset`, else None. Replaying a copy changes nothing that clients see.

        The result may be read in several turns of the event loop, between which only markers and the copies are replayed for `key`.
        """

    def capture(self) -> bytes:
        """Return the whole state for a snapshot. Cheap when little has changed."""

    def restore(self, data: bytes) -> None:
        """Replace the whole state. b"" is the empty state."""

    def lead(self, term: int) -> None:
        """Become the coordinator. All earlier committed records are applied."""

    def depose(self) -> None:
        """Stop being the coordinator: drop the leader's own state and answer waiting requests with NOT_COORDINATOR."""
