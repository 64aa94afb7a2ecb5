"""Finds the session of each Fetch request, and decides which sessions are kept for the next one. Loop thread only.

The session epoch of a request (KIP-227):

- -1: no session; end the named one. The node uses the session of the connection, of which the client does not know;
- 0: create a session; end the named one;
- above 0: the next request of an existing session, which contains only changes.

A session that cannot be kept serves one request. Its client then sends full requests, and each reads all partitions.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from broker.io.timer_wheel import TimerWheel
from broker.memory import MemoryBudget
from broker.network.request import ClientConnection
from broker.serving.fetch_session import FetchSession
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.fetch import FetchRequest

FINAL_EPOCH: Final = -1
INITIAL_EPOCH: Final = 0
PARTITION_BYTES: Final = 500
"""Memory for each partition of a session."""
FEW_PARTITIONS: Final = 40
"""A session with no more partitions is small, like the state of its connection, and is not counted."""
OPEN_BYTES: Final = 1024 * 1024 * 1024
"""Limit of all other sessions. The real one is usually smaller: a part of the memory budget. Those that are kept or wait may use half."""
EVICTION_MS: Final = 120_000
"""When all slots are taken, a new session replaces one that has been unused for this time."""
IDLE_MS: Final = 10_000
"""When memory is short, a session makes room after it has been unused for this time. Some clients create one with each request, and end none."""
LINGER_MS: Final = 2_000
"""A session outlives its connection by this time, or up to twice that, because the client may go on with it on a new connection."""


class FetchSessions:
    """All sessions of the node. At most `slots` have an id, and each connection has at most one without.

    Invariant: `_named` is in the order of last use.
    """

    __slots__ = ("_account", "_admitted", "_budget", "_is_sweeping", "_named", "_new_id", "_now_ms", "_slots", "_unnamed", "_wheel")

    def __init__(self, now_ms: Callable[[], int], new_id: Callable[[], int], slots: int, budget: MemoryBudget, wheel: TimerWheel) -> None:
        """`new_id()` returns an unpredictable number from 1 to 2^31-1."""
        self._now_ms = now_ms
        self._new_id = new_id
        self._slots = slots
        self._budget = budget
        self._account = budget.account("open fetches")
        self._wheel = wheel
        self._named: OrderedDict[int, FetchSession] = OrderedDict()
        self._unnamed: dict[ClientConnection, FetchSession] = {}
        self._admitted: dict[FetchSession, None] = {}
        """The sessions that serve only their open request."""
        self._is_sweeping = False

    def kept(self) -> list[FetchSession]:
        return [*self._named.values(), *self._unnamed.values()]

    def open(self, request: FetchRequest, uses_ids: bool, connection: ClientConnection) -> FetchSession | ErrorCode:
        """Return the session with the partitions of `request`. Call `release` when the request has ended."""
        if request.session_epoch not in (FINAL_EPOCH, INITIAL_EPOCH):
            return self._resume(request, uses_ids, connection)
        if request.session_id in self._named:
            self.end(self._named[request.session_id])
        if request.session_epoch == INITIAL_EPOCH:
            session = FetchSession(connection, uses_ids)
            session.replace(request.partitions)
            if self._find_room(session) and self._find_slot():
                self._name(session)
                return session
            session.close()
        return self._open_unnamed(request, uses_ids, connection)

    def _resume(self, request: FetchRequest, uses_ids: bool, connection: ClientConnection) -> FetchSession | ErrorCode:
        session = self._named.get(request.session_id)
        if session is None:
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        if request.session_epoch != session.epoch:
            return ErrorCode.INVALID_FETCH_SESSION_EPOCH
        if uses_ids != session.uses_ids:
            return ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR
        if session.fetch is not None:  # Kafka answers a request that has been overtaken in the same way
            session.fetch.refuse(ErrorCode.INVALID_FETCH_SESSION_EPOCH)
        session.connection = connection
        session.update(request.partitions, request.forgotten)
        if not session.size:
            self._forget(session)
        elif self._find_room(session):
            self._named.move_to_end(session.session_id)
            self._keep(session)
        else:
            self.end(session)
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        return session

    def _open_unnamed(self, request: FetchRequest, uses_ids: bool, connection: ClientConnection) -> FetchSession:
        own = self._unnamed.get(connection)
        is_taken = own is not None and own.fetch is not None
        session = FetchSession(connection, uses_ids) if own is None or is_taken else own
        session.replace(request.partitions)
        if not is_taken and self._find_room(session):
            self._unnamed[connection] = session
            self._keep(session)
        else:
            self._forget(session)
        return session

    def _find_slot(self) -> bool:
        if len(self._named) < self._slots:
            return True
        oldest = next(iter(self._named.values()), None)
        if oldest is None or self._now_ms() - oldest.last_used_ms < EVICTION_MS:
            return False
        self.end(oldest)
        return True

    def _name(self, session: FetchSession) -> None:
        session.session_id = self._new_id()
        while session.session_id in self._named:
            session.session_id = self._new_id()
        self._named[session.session_id] = session
        self._keep(session)

    def _keep(self, session: FetchSession) -> None:
        session.is_kept = True
        session.last_used_ms = self._now_ms()
        self._count(session, _bytes_of(session))
        if not self._is_sweeping:
            self._is_sweeping = True
            self._wheel.add(LINGER_MS, self._sweep)

    def _forget(self, session: FetchSession) -> None:
        """Let the session serve no further request."""
        if session.session_id:
            del self._named[session.session_id]
        elif session.is_kept:
            del self._unnamed[session.connection]
        session.session_id = 0
        session.is_kept = False
        self._count(session, 0)

    def release(self, session: FetchSession) -> None:
        """Note that the request of a session has ended."""
        session.fetch = None
        if session.is_kept:
            session.last_used_ms = self._now_ms()
        else:
            self.end(session)

    def end(self, session: FetchSession) -> None:
        self._forget(session)
        self._admitted.pop(session, None)
        if session.fetch is not None:
            session.fetch.refuse(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        session.close()

    def _sweep(self) -> None:
        """End the sessions of closed connections. One without an id also ends when it is unused, because its client cannot end it."""
        now_ms = self._now_ms()
        for session in self.kept():
            is_unused = session.fetch is None and now_ms - session.last_used_ms >= LINGER_MS
            if is_unused and (session.connection.closed or not session.session_id):
                self.end(session)
        self._is_sweeping = bool(self._named or self._unnamed)
        if self._is_sweeping:
            self._wheel.add(LINGER_MS, self._sweep)

    def wake_all(self) -> None:
        """Let each waiting fetch check the terms of its session."""
        for session in (*self.kept(), *self._admitted):
            if session.fetch is not None:
                session.fetch.wake()

    # Memory

    def _count(self, session: FetchSession, size_bytes: int) -> None:
        if size_bytes != session.counted_bytes:
            self._account.add(size_bytes - session.counted_bytes)
            session.counted_bytes = size_bytes

    def _find_room(self, session: FetchSession) -> bool:
        """Return whether the session can be kept. Idle sessions end if that makes enough room."""
        if not session.may_be_kept:
            return False
        growth_bytes = _bytes_of(session) - session.counted_bytes
        missing_bytes = self._account.used_bytes + growth_bytes - self._budget.part(OPEN_BYTES) // 2
        if growth_bytes <= 0 or missing_bytes <= 0:
            return True
        idle_since_ms = self._now_ms() - IDLE_MS
        evicted: list[FetchSession] = []
        for other in self._named.values():
            is_idle = other is not session and other.fetch is None and other.last_used_ms <= idle_since_ms
            if is_idle and other.counted_bytes:
                evicted.append(other)
                missing_bytes -= other.counted_bytes
                if missing_bytes <= 0:
                    break
        if missing_bytes > 0:
            return False
        for other in evicted:
            self.end(other)
        return True

    def admit(self, session: FetchSession, connections: int) -> bool:
        """Count a session that is not kept, or return False.

        Beyond the limit, each connection may still use an equal part of it, so that large requests exclude no others.
        """
        size_bytes = _bytes_of(session)
        limit_bytes = self._budget.part(OPEN_BYTES)
        is_modest = size_bytes * connections <= limit_bytes and not self._budget.nearly_used_up
        if size_bytes and self._account.used_bytes >= limit_bytes and not is_modest:
            return False
        self._count(session, size_bytes)
        self._admitted[session] = None
        return True

    def may_wait(self, session: FetchSession) -> bool:
        """Return False if the memory of this session is needed for requests that find records."""
        return session.is_kept or not session.counted_bytes or self._account.used_bytes <= self._budget.part(OPEN_BYTES) // 2


def _bytes_of(session: FetchSession) -> int:
    return PARTITION_BYTES * session.size if session.size > FEW_PARTITIONS else 0
