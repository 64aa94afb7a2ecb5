"""Fetch sessions (KIP-227): the broker stores the partitions that a client fetches; requests and responses then contain only changes.

Session epoch of a request: -1 = no session, end the named one; 0 = create a session, end the named one; above 0 = next request of an existing
session. Time (ms) and session ids are passed in. Runs on the loop thread.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.fetch import FetchedPartition, FetchPartition, FetchRequest
from chronik._kafka.protocol.produce import TopicKey

FINAL_EPOCH: Final = -1
INITIAL_EPOCH: Final = 0
EPOCH_MAX: Final = 2**31 - 1
NAME_BYTES_MAX: Final = 249
"""Longest topic name. A request with a longer one gets no session, which would store up to 32 KB per name."""


class CachedPartition:
    """One partition of a session: the client's last request for it, and the offsets of the last response."""

    __slots__ = ("asked", "high_watermark", "log_start_offset")

    def __init__(self, asked: FetchPartition) -> None:
        self.asked = asked
        self.high_watermark = -1
        self.log_start_offset = -1

    def update(self, result: FetchedPartition) -> bool:
        """Store the offsets of a result. Returns whether an incremental response must contain it, because the client does not know it yet."""
        changed = bool(result.size) or result.error != 0 or result.preferred_replica >= 0
        if result.high_watermark != self.high_watermark:
            changed = True
        if result.log_start_offset != self.log_start_offset:
            changed = True
        # After an error the next result is always sent, so that the client learns that the error is over.
        self.high_watermark = -1 if result.error else result.high_watermark
        self.log_start_offset = result.log_start_offset
        return changed


class FetchSession:
    """`epoch`: expected in the next request. `partitions`: in the order of reading; a partition that returned data moves to the end."""

    __slots__ = ("epoch", "last_used_ms", "partitions", "session_id", "uses_ids")

    def __init__(self, session_id: int, uses_ids: bool, now_ms: int) -> None:
        self.session_id = session_id
        self.uses_ids = uses_ids
        self.epoch = 1
        self.last_used_ms = now_ms
        self.partitions: OrderedDict[tuple[TopicKey, int], CachedPartition] = OrderedDict()

    def advance(self) -> None:
        self.epoch = self.epoch + 1 if self.epoch < EPOCH_MAX else 1

    def update(self, request: FetchRequest) -> None:
        """Apply the partitions that the request adds, changes and removes."""
        for asked in request.partitions:
            key = (asked.topic, asked.partition)
            cached = self.partitions.get(key)
            if cached is None:
                self.partitions[key] = CachedPartition(asked)
            else:
                cached.asked = asked
        for key in request.forgotten:
            self.partitions.pop(key, None)


class FetchContext:
    """Partitions of one Fetch request, and the selection of results for its response. `session` None = without a session."""

    __slots__ = ("error", "incremental", "partitions", "session", "session_id")

    def __init__(
        self, error: ErrorCode, partitions: Sequence[FetchPartition], session: FetchSession | None = None, incremental: bool = False
    ) -> None:
        self.error = error
        self.partitions = partitions
        self.session = session
        self.session_id = session.session_id if session is not None else 0
        self.incremental = incremental

    def select(self, results: Sequence[FetchedPartition]) -> list[tuple[TopicKey, list[FetchedPartition]]]:
        """Select the results (in the order of `partitions`) for the response, grouped by topic, and store their offsets in the session."""
        session = self.session
        topics: list[tuple[TopicKey, list[FetchedPartition]]] = []
        last: TopicKey | None = None
        for asked, result in zip(self.partitions, results, strict=True):
            if session is not None:
                key = (asked.topic, asked.partition)
                cached = session.partitions.get(key)
                if cached is not None:
                    changed = cached.update(result)
                    if result.size:
                        session.partitions.move_to_end(key)
                    if self.incremental and not changed:
                        continue
            if asked.topic != last:
                last = asked.topic
                topics.append((last, []))
            topics[-1][1].append(result)
        return topics


class FetchSessionCache:
    """All sessions of the node: at most `slots`, with at most `partitions_max` partitions in total.

    A full cache evicts the least recently used session if it was idle for `eviction_ms`. Otherwise it creates none, and the client sends full
    requests. Invariant: `_sessions` is in the order of last use; `_partitions` is the sum over all sessions.
    """

    __slots__ = ("_eviction_ms", "_new_id", "_now_ms", "_partitions", "_partitions_max", "_sessions", "_slots")

    def __init__(
        self, now_ms: Callable[[], int], new_id: Callable[[], int], slots: int = 1000, eviction_ms: int = 120_000, partitions_max: int = 200_000
    ) -> None:
        """`new_id()` returns an unpredictable number from 1 to 2^31-1."""
        self._now_ms = now_ms
        self._new_id = new_id
        self._slots = slots
        self._eviction_ms = eviction_ms
        self._partitions_max = partitions_max
        self._partitions = 0
        self._sessions: OrderedDict[int, FetchSession] = OrderedDict()

    def __len__(self) -> int:
        return len(self._sessions)

    def __bool__(self) -> bool:
        return bool(self._sessions)

    @property
    def partitions(self) -> int:
        return self._partitions

    def open(self, request: FetchRequest, uses_ids: bool) -> FetchContext:
        """Find or create the session of `request`; the context has an error if the session is unknown."""
        session_id, epoch = request.session_id, request.session_epoch
        if epoch in (FINAL_EPOCH, INITIAL_EPOCH):
            if session_id:
                self.remove(session_id)
            if epoch == FINAL_EPOCH:
                return FetchContext(ErrorCode.NONE, request.partitions)
            return FetchContext(ErrorCode.NONE, request.partitions, self._make(request, uses_ids))
        session = self._sessions.get(session_id)
        if session is None:
            return FetchContext(ErrorCode.FETCH_SESSION_ID_NOT_FOUND, ())
        if epoch != session.epoch:
            return FetchContext(ErrorCode.INVALID_FETCH_SESSION_EPOCH, ())
        if uses_ids != session.uses_ids:
            return FetchContext(ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR, ())
        before = len(session.partitions)
        session.update(request)
        self._partitions += len(session.partitions) - before
        if not session.partitions or self._partitions > self._partitions_max or _has_long_name(request):
            empty = not session.partitions
            self.remove(session_id)
            return FetchContext(ErrorCode.NONE if empty else ErrorCode.FETCH_SESSION_ID_NOT_FOUND, ())
        session.advance()
        session.last_used_ms = self._now_ms()
        self._sessions.move_to_end(session_id)
        return FetchContext(ErrorCode.NONE, [cached.asked for cached in session.partitions.values()], session, incremental=True)

    def _make(self, request: FetchRequest, uses_ids: bool) -> FetchSession | None:
        now_ms = self._now_ms()
        if self._slots <= 0 or self._partitions + len(request.partitions) > self._partitions_max or _has_long_name(request):
            return None
        if len(self._sessions) >= self._slots:
            oldest = next(iter(self._sessions.values()))
            if now_ms - oldest.last_used_ms < self._eviction_ms:
                return None
            self.remove(oldest.session_id)
        session_id = self._new_id()
        while session_id in self._sessions:
            session_id = self._new_id()
        session = FetchSession(session_id, uses_ids, now_ms)
        session.update(request)
        self._partitions += len(session.partitions)
        self._sessions[session_id] = session
        return session

    def remove(self, session_id: int) -> None:
        session = self._sessions.pop(session_id, None)
        if session is not None:
            self._partitions -= len(session.partitions)


def _has_long_name(request: FetchRequest) -> bool:
    return any(len(asked.topic) > NAME_BYTES_MAX for asked in request.partitions)
