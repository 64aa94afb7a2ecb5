"""The replicated pointers to a partition's records in a bucket (docs/formats/remote.md), and the interface for reading them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

import msgspec

from broker.partition.transactions import AbortedIndex
from broker.remote.spans import Span
from chronik._kafka.errors import ErrorCode
from wal.entry import Entry


class TierState(msgspec.Struct, frozen=True, array_like=True):
    """Also the command that sets it, which acts only if its `version` is the next one.

    Invariants: `spans` cover all offsets from the log start to `end_offset`; local_start_offset ≤ end_offset; no offset decreases.
    Objects below `swept_offset` are deleted. `epochs` has (leader epoch, first offset) for the records that have left the disks.
    """

    version: int = 0
    end_offset: int = 0
    local_start_offset: int = 0
    swept_offset: int = 0
    spans: tuple[Span, ...] = ()
    epochs: tuple[tuple[int, int], ...] = ()

    def follows(self, before: TierState) -> bool:
        return self.version == before.version + 1


NOT_TIERED = TierState()


class Block(NamedTuple):
    """Batches in the form of one entry, and the aborted transactions that reach into them."""

    entry: Entry
    aborted: AbortedIndex


Blocks = Callable[[Sequence[Block] | ErrorCode], None]


class RemoteReads(Protocol):
    def read(self, tier: TierState, offset: int, max_bytes: int, done: Blocks) -> None:
        """Get the block with `offset`, and those after it that are at hand. The errors are `SLOW` and KAFKA_STORAGE_ERROR."""

    def search(self, spans: Sequence[Span], start: int, end: int, timestamp_ms: int, done: Callable[[ErrorCode, int, int, int], None]) -> None:
        """Answer ListOffsets for the offsets from `start` to before `end`. A negative timestamp asks for the largest one."""
