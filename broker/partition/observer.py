"""Observers follow the log that a partition applies: the coordinators of the internal topics.

An observer's state is a function of the log, like the partition's own, and is stored with it in checkpoints and snapshots. Layout: C1 (a byte that
msgpack never uses), length of the partition's state (u32, big endian), the partition's state, the observer's state.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from broker.partition.api import AppendResult
from chronik._base.errors import DamageError
from wal.entry import Buffer

APPLY_BYTES = 128 << 10
"""Observers process each record. Entries of this size take them some 10 ms."""
_MARK = b"\xc1"
_PREFIX_BYTES = 5


class ObservedLog(Protocol):
    """The methods of a partition that its observer calls. Implemented by `broker.partition.partition.Partition`."""

    @property
    def leader_epoch(self) -> int: ...

    def leadership(self) -> tuple[bool, bool]:
        """Return (this broker leads the partition, it may respond without asking others: its no-op is applied and its lease is valid)."""

    def read_index(self, done: Callable[[int], None]) -> None:
        """See `raft.api.Group.read_index`."""

    def append_prepared(self, batches: Sequence[bytearray], done: Callable[[AppendResult], None]) -> None:
        """Append whole batches (base offset 0, with CRC), without the checks for client batches. Calls `done` once: NONE = committed and applied,
        REQUEST_TIMED_OUT = unknown, NOT_ENOUGH_REPLICAS_AFTER_APPEND after `stop_waiting_for_replicas`, any other code = not appended."""

    def check_transaction(self, producer_id: int, epoch: int) -> None:
        """Raise KafkaError if `append_prepared` would refuse a batch of this producer's transaction now. One refused batch fails the whole append."""

    def stop_waiting_for_replicas(self) -> None:
        """Fail appends that are committed and applied, but still wait for min.insync.replicas."""


class Observer(Protocol):
    """One per replica of an observed partition. Called on the loop thread; must not block."""

    def attach(self, log: ObservedLog) -> None:
        """Receives the partition, before all other calls."""

    def on_data(self, chunks: Sequence[Buffer]) -> None:
        """Receives the payload of each committed data entry, in log order, once since `restore`."""

    def on_leadership(self, leading: bool) -> None:
        """True: everything earlier is applied and appends are possible. False: called before waiting appends fail."""

    def renew(self, offset: int, done: Callable[[bool], None]) -> None:
        """On the leader: append the live records below `offset` again, so that readers find them after a deletion. Calls done(success) once."""

    def may_trim(self) -> bool:
        """Whether as much was written since the last `renew` as that has copied. Until then, no further segments are deleted."""

    def capture(self) -> bytes: ...

    def restore(self, data: bytes) -> None:
        """Replace the state. b"" is the empty state."""


Observe = Callable[[str, int], Observer | None]
"""(topic, partition) -> its observer, None for ordinary partitions."""


def join_state(partition: bytes, observer: bytes) -> bytes:
    return b"".join((_MARK, len(partition).to_bytes(4, "big"), partition, observer))


def split_state(data: bytes) -> tuple[bytes, bytes]:
    """Return (partition's state, observer's state). Raises DamageError."""
    if data[:1] != _MARK:
        return data, b""
    end = _PREFIX_BYTES + int.from_bytes(data[1:_PREFIX_BYTES], "big")
    if len(data) < _PREFIX_BYTES or end > len(data):
        raise DamageError(f"the state of a partition and its observer is truncated: {len(data)} bytes")
    return data[_PREFIX_BYTES:end], data[end:]
