"""Interface of a client library for the programs: readers that are members of a group, and transactional writers. One adapter per library.

A reader is used by one thread. It reports assignments, records and commits to its member in the journal.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from tests.integration.support.programs.journal import Member, Row

SESSION_TIMEOUT_MS = 12_000
STATIC_SESSION_TIMEOUT_MS = 240_000
"""A static member stays away until the slowest library has come to the kill, and must not expire meanwhile."""
HEARTBEAT_MS = 300
TRANSACTION_TIMEOUT_MS = 20_000
STUCK_SECONDS = 4.0
PATIENCE_SECONDS = 60.0
"""Limit for retries of one step, after which the program fails."""


class FencedError(Exception):
    """Another member or producer with the same name has taken over."""


class StuckError(Exception):
    """A step of the producer does not end. Its result is unknown, and only a new producer with the same transactional id can continue."""


class AbortableError(Exception):
    """The transaction can only be aborted."""


@dataclass(frozen=True, slots=True)
class Reading:
    """Settings of a member. `strategy`: range, roundrobin or cooperative-sticky; `instance`: a static member."""

    topic: str
    group: str
    strategy: str = "range"
    instance: str | None = None
    read_committed: bool = False

    @property
    def session_timeout_ms(self) -> int:
        return STATIC_SESSION_TIMEOUT_MS if self.instance else SESSION_TIMEOUT_MS


@dataclass(frozen=True, slots=True)
class Traits:
    """Differences between the libraries."""

    fences_members: bool = True
    """A replaced static member gets an error."""
    generation_in_transactions: bool = True
    """TxnOffsetCommit carries member and generation (KIP-447), so that several members may copy exactly once."""


class Reader(Protocol):
    def poll(self, seconds: float) -> list[Row]:
        """Return the next records, and report them to the member."""

    def step(self) -> int:
        """Poll, commit the records, and wait for the response. Returns their number. Raises FencedError."""

    def commit(self, offsets: Mapping[int, int]) -> bool:
        """Commit, with retries. Returns False if this member's generation has ended."""

    def committed(self) -> dict[int, int]:
        """The committed offsets of all partitions of the topic, 0 for none."""

    def seek(self, partition: int, offset: int) -> None: ...

    def offsets_for_time(self, timestamp_ms: int) -> dict[int, int | None]:
        """The first offset with this timestamp or a later one, None if there is none, for each owned partition."""

    def rewind(self) -> None:
        """Seek back to the committed offsets."""

    def close(self) -> None: ...


class Writer(Protocol):
    """A transactional producer. Every method raises AbortableError, FencedError or StuckError; `close` abandons the current transaction."""

    def begin(self) -> None: ...

    def send(self, topic: str, values: Sequence[tuple[int, bytes]]) -> None:
        """`values` with their partitions, in this order."""

    def flush(self) -> None: ...

    def send_offsets(self, reader: Reader, offsets: Mapping[int, int]) -> None: ...

    def commit(self) -> None: ...

    def abort(self) -> None: ...

    def close(self) -> None: ...


class Library(Protocol):
    name: str
    lacks: Mapping[str, str]
    """Capabilities that the library does not have, with the reason; `check_lacks` proves it."""
    traits: Traits

    def check_lacks(self) -> None:
        """Raise AssertionError if the library has one of these capabilities after all."""

    def reader(self, bootstrap: str, reading: Reading, member: Member) -> Reader: ...

    def writer(self, bootstrap: str, transactional_id: str) -> Writer: ...
