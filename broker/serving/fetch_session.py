"""The partitions that one client fetches, and which of them have changed since its last response. Loop thread only (docs/adr/0162).

A partition is either *due* or *quiet*. A fetch reads only the due ones. A partition is quiet if its last read had nothing to return, and
all of this has stayed the same since:

- the client's request for it, which `replace` and `update` compare;
- the replica, which calls its waiters at each change;
- the terms of the read, such as the client's rights, which `check_terms` compares.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from broker.network.request import ClientConnection
from broker.partition.api import Partition, ReadResult
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.fetch import FetchedPartition, FetchPartition
from chronik._kafka.protocol.produce import TopicKey

EPOCH_MAX: Final = 2**31 - 1
NAME_BYTES_MAX: Final = 249
"""Longest topic name. A session with a longer one is not kept, because it would store up to 32 KB for each name."""


class OpenFetch(Protocol):
    """A request that uses a session, until it has its response."""

    def wake(self) -> None:
        """Read the due partitions soon."""

    def refuse(self, error: ErrorCode) -> None:
        """Respond with this error now."""


class CachedPartition:
    """One partition of a session, and a waiter of its replica."""

    __slots__ = ("_session", "asked", "high_watermark", "log_start_offset", "request_number", "response", "watched")

    def __init__(self, session: FetchSession, asked: FetchPartition) -> None:
        self._session = session
        self.asked = asked
        self.watched: Partition | None = None
        """The replica, from a read until its next change."""
        self.high_watermark = -1
        self.log_start_offset = -1
        """The offsets in the last response."""
        self.response: FetchedPartition | bytes = b""
        """Its part of the response to a full request. That of a quiet partition is encoded, and stays for the next one."""
        self.request_number = 0
        """The last full request that has named it."""

    def __call__(self) -> None:
        self.watched = None
        session = self._session
        session.due[self] = None
        if session.fetch is not None:
            session.fetch.wake()

    def watch(self, partition: Partition) -> None:
        """Call this before the read, so that no change after the read is missed."""
        self.watched = partition
        partition.add_waiter(self)

    def stop_watching(self) -> None:
        if self.watched is not None:
            self.watched.remove_waiter(self)
            self.watched = None

    def note_result(self, result: ReadResult) -> bool:
        """Store the offsets of a response. Returns whether an incremental response must contain the result."""
        has_moved = result.high_watermark != self.high_watermark or result.log_start_offset != self.log_start_offset
        # After an error the next result is always sent, so that the client learns that the error is over.
        self.high_watermark = -1 if result.error else result.high_watermark
        self.log_start_offset = result.log_start_offset
        return has_moved or result.size > 0 or result.error != 0 or result.preferred_replica >= 0


class FetchSession:
    """The state of one client's fetches. Every request has one; `FetchSessions` decides whether it outlives the request.

    Invariant: each partition is in `due`, or is a waiter of its replica.
    """

    __slots__ = (
        "_request_number",
        "_terms",
        "checked_size",
        "connection",
        "counted_bytes",
        "due",
        "epoch",
        "fetch",
        "is_kept",
        "last_used_ms",
        "listed",
        "may_be_kept",
        "partitions",
        "session_id",
        "uses_ids",
    )

    def __init__(self, connection: ClientConnection, uses_ids: bool) -> None:
        self.connection = connection
        self.uses_ids = uses_ids
        self.session_id = 0
        """The id by which the client names it (KIP-227), or 0."""
        self.epoch = 1
        """The epoch of the next request."""
        self.partitions: dict[tuple[TopicKey, int], CachedPartition] = {}
        self.listed: list[CachedPartition] | None = None
        """The partitions of a full request, in its order. None for an incremental request."""
        self.due: dict[CachedPartition, None] = {}
        """In the order of reading."""
        self.fetch: OpenFetch | None = None
        self.may_be_kept = True
        self.is_kept = False
        self.last_used_ms = 0
        self.counted_bytes = 0
        """Its part of the memory budget."""
        self.checked_size = 0
        """The largest size that was compared with the cluster's partitions."""
        self._request_number = 0
        self._terms: tuple[object, ...] = ()

    @property
    def size(self) -> int:
        return len(self.partitions) if self.listed is None else len(self.listed)

    @property
    def is_unread(self) -> bool:
        """Whether no request has read its partitions yet, or `forget_terms` has made it begin again."""
        return not self._terms

    def replace(self, partitions: Sequence[FetchPartition]) -> None:
        """Apply a full request. A partition that it names twice is read twice."""
        self._request_number += 1
        number = self._request_number
        listed: list[CachedPartition] = []
        repeats = 0
        for asked in partitions:
            known = self.partitions.get((asked.topic, asked.partition))
            if known is not None and known.request_number == number:
                cached = CachedPartition(self, asked)
                self.due[cached] = None
                self.may_be_kept = False
                repeats += 1
            else:
                cached = self._ask(known, asked)
                cached.request_number = number
            listed.append(cached)
        self.listed = listed
        if len(self.partitions) > len(listed) - repeats:
            for key in [key for key, one in self.partitions.items() if one.request_number != number]:
                self._forget(key)

    def update(self, partitions: Sequence[FetchPartition], forgotten: Sequence[tuple[TopicKey, int]]) -> None:
        """Apply an incremental request."""
        self.listed = None
        self.epoch = self.epoch + 1 if self.epoch < EPOCH_MAX else 1
        for asked in partitions:
            self._ask(self.partitions.get((asked.topic, asked.partition)), asked)
        for key in forgotten:
            self._forget(key)

    def _ask(self, cached: CachedPartition | None, asked: FetchPartition) -> CachedPartition:
        """Store the client's request for a partition. It is due if it is new or different."""
        if cached is None:
            cached = CachedPartition(self, asked)
            self.partitions[asked.topic, asked.partition] = cached
            self.due[cached] = None
            self.may_be_kept &= len(asked.topic) <= NAME_BYTES_MAX
        elif not cached.asked.reads_like(asked):
            cached.asked = asked
            self.due[cached] = None
        return cached

    def _forget(self, key: tuple[TopicKey, int]) -> None:
        cached = self.partitions.pop(key, None)
        if cached is not None:
            cached.stop_watching()
            self.due.pop(cached, None)

    def check_terms(self, terms: tuple[object, ...]) -> None:
        """Make all partitions due if something has changed that decides their results, and that no replica reports."""
        if terms != self._terms:
            self._terms = terms
            for cached in self.partitions.values():
                self.due[cached] = None

    def forget_terms(self) -> None:
        """Make the next request read all partitions."""
        self._terms = ()

    def settle(self, cached: CachedPartition, result: ReadResult, read_committed: bool) -> bool:
        """Call this for each result of a response. Returns whether the partition is quiet now.

        One that has returned records goes behind all others that are due, so that a busy partition starves none.
        """
        if result.size:
            del self.due[cached]
            self.due[cached] = None
            return False
        end_offset = result.last_stable_offset if read_committed else result.high_watermark
        is_at_end = not result.error and result.preferred_replica < 0 and cached.asked.fetch_offset >= end_offset
        has_changed_since = cached.watched is None
        if is_at_end and not has_changed_since:
            del self.due[cached]
            return True
        return False

    def close(self) -> None:
        """Remove all waiters, and break the cycles of references."""
        everything: Iterable[CachedPartition] = self.partitions.values() if self.listed is None else self.listed
        for cached in everything:
            cached.stop_watching()
        self.partitions = {}
        self.listed = None
        self.due = {}
