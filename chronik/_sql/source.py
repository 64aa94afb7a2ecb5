"""The interface through which queries read a cluster and its schema registry.

All arguments and results can be encoded by msgspec, so a source may be in another process.
"""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from chronik._formats.schemas import Schema
from chronik._kafka.gaps import Retained


class Range(Struct, frozen=True):
    """The offsets of one partition that a read_committed consumer can read. Those up to `high_watermark` wait for an open transaction."""

    partition: int
    log_start_offset: int
    last_stable_offset: int
    high_watermark: int = 0
    intact_offset: int = 0
    """Thinning has deleted records below this offset."""

    @property
    def retained(self) -> Retained:
        return Retained(self.log_start_offset, max(self.log_start_offset, self.intact_offset))


class Topic(Struct, frozen=True):
    """A topic at one moment. `id` tells it from a later topic of the same name."""

    name: str
    id: bytes
    ranges: tuple[Range, ...]
    cluster_id: str = ""


class Piece(Struct, frozen=True):
    """Whole record batches of one partition, without control batches and aborted transactions. The first may begin before the requested offset."""

    partition: int
    next_offset: int
    batches: bytes
    retained: Retained | None = None
    """The fetch has passed offsets without records, and retention had left this much afterwards."""


class Fetched(Struct, frozen=True):
    """`throttled`: a quota delays this client, so a response without records is no fault."""

    pieces: tuple[Piece, ...]
    throttled: bool = False


class Source(Protocol):
    """The methods block, and raise SqlError. An engine calls one at a time, but from any thread."""

    def topics(self) -> list[str]:
        """The names of the topics that the user may see."""

    def describe(self, topic: str) -> Topic:
        """The current ranges of all partitions."""

    def offsets_at(self, topic: str, partitions: list[int], time_ms: int) -> dict[int, int]:
        """By partition, the first offset with a timestamp of at least `time_ms`; -1 if there is none."""

    def fetch(self, topic: str, topic_id: bytes, offsets: dict[int, int], bytes_max: int) -> Fetched:
        """Batches from these offsets, of some of the partitions; the first partition has precedence. `bytes_max` is per partition.

        One attempt: the caller repeats it after an error of the kind "unreachable". Records that were deleted are an error.
        """

    def schema(self, name: int | str) -> Schema | None:
        """The schema of an id or guid; None if the registry has none."""

    def versions(self, subject: str) -> list[int]:
        """The versions of a subject, also soft-deleted ones. Empty if there is no such subject."""

    def version(self, subject: str, version: int) -> Schema | None:
        """One version, also if it is soft-deleted."""
