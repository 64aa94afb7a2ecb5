"""Keeps the share sessions: the partitions that a member fetches from this node. When a session or its connection ends, its locks end."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from broker.coordinator.groups.share.member import check_ids
from broker.network.request import ClientConnection
from broker.settings import int_setting
from broker.shares.base.context import ShareContext
from broker.shares.delivery.fetched_partitions import FetchedPartitions
from broker.shares.delivery.table import QueueTable
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.sharing import CLOSE, EPOCH_MAX, CallRules
from wal.entry import GroupId

WATCH_MS = 250
RECONNECT_MS = 1_000
"""A worker that prefetches keeps its locks for this long after its connection has ended."""
SILENT_MS = 1_000
"""A worker whose fetch is idle probes its connection more often than this."""
PARTITIONS_MAX = 100_000
"""All sessions of a node may have so many partitions together."""
IN_TURN_EVERY_MS = 1_000
"""So often a fetch keeps the order of the partitions, although a large batch is unfinished. Otherwise the others would wait for all its records."""


class Session:
    """The state of one member on this node."""

    __slots__ = (
        "_in_turn_at_ms",
        "away_ms",
        "calls",
        "connection",
        "ended",
        "epoch",
        "group",
        "holding",
        "member",
        "on_change",
        "partitions",
        "prefetches",
        "unfinished",
    )

    def __init__(self, group: str, member: str, connection: ClientConnection) -> None:
        self.group = group
        self.member = member
        self.connection = connection
        self.epoch = 1
        """The next request must have this epoch."""
        self.ended = False
        self.prefetches = False
        """The last fetch had the mode PREFETCH."""
        self.calls = CallRules()
        self.away_ms = 0
        """The connection has been closed for this long."""
        self.partitions = FetchedPartitions()
        self.holding: dict[GroupId, None] = {}
        """The member may have locks in these partitions."""
        self.unfinished: GroupId | None = None
        """The last records came from a large batch of this partition, which has more."""
        self.on_change: Callable[[], None] | None = None
        """The next request of the session calls it, and so does its end."""
        self._in_turn_at_ms = 0

    def note_change(self) -> None:
        if self.on_change is not None:
            self.on_change()

    def take_first(self, now_ms: int) -> GroupId | None:
        """Return the partition where a new fetch begins out of turn, if there is one."""
        if now_ms < self._in_turn_at_ms:
            return self.unfinished
        self._in_turn_at_ms = now_ms + IN_TURN_EVERY_MS
        return None


class Sessions:
    """Opens and ends the share sessions of one node."""

    def __init__(self, context: ShareContext, table: QueueTable) -> None:
        self._context = context
        self._table = table
        self._sessions: dict[tuple[str, str], Session] = {}
        self._partition_count = 0
        self._watching = False
        self._heard_ms: dict[ClientConnection, int] = {}
        """The time of the last request on each connection that has had one lately."""
        self.allows_idle_waits = True

    def __len__(self) -> int:
        return len(self._sessions)

    def end_idle_waits(self) -> None:
        """Call it when the node stops, which waits for all responses."""
        self.allows_idle_waits = False
        for session in self._sessions.values():
            session.note_change()

    def wake_all(self) -> None:
        """Let the fetches look at all their partitions again. Call it when rights have changed."""
        for session in self._sessions.values():
            session.partitions.wake_all()

    def note_request(self, connection: ClientConnection) -> None:
        """Note a sign of life, which counts for all sessions of the connection."""
        if self._sessions and connection.any_order:
            self._heard_ms[connection] = self._context.clock.now_ms()

    def is_silent(self, connection: ClientConnection) -> bool:
        heard_ms = self._heard_ms.get(connection)
        return heard_ms is None or self._context.clock.now_ms() - heard_ms > SILENT_MS

    def open(self, group: str, member: str, connection: ClientConnection) -> Session:
        """Open a session. On the same connection, or for a worker that prefetches, it keeps the locks of the one that it replaces. Raises
        KafkaError.
        """
        check_ids(group, member)
        session = Session(group, member, connection)
        if (old := self._sessions.get((group, member))) is not None:
            if old.connection is connection or old.prefetches:
                session.holding, old.holding = old.holding, {}
            self.end(old)
        elif len(self) >= int_setting(self._context.broker_settings, "group.share.max.share.sessions"):
            self._context.note_refused_session(group)
            raise KafkaError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, "This broker has reached group.share.max.share.sessions.")
        self._sessions[group, member] = session
        self._watch()
        return session

    def resume(self, group: str, member: str, epoch: int, connection: ClientConnection) -> Session:
        """Return the session of a further request, and advance its epoch. Raises KafkaError."""
        check_ids(group, member)
        session = self._sessions.get((group, member))
        if session is None:
            raise KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND, "The share session has ended; open a new one.")
        if epoch not in (session.epoch, CLOSE):
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, f"The share session expects epoch {session.epoch}; open a new one.")
        session.epoch = session.epoch % EPOCH_MAX + 1
        session.note_change()
        self.note_request(connection)
        if session.connection.closed:
            session.connection = connection
            session.away_ms = 0
        return session

    def update(self, session: Session, added: Iterable[GroupId], forgotten: Iterable[GroupId]) -> None:
        """Change the partitions of a session. Raises KafkaError, after which the session is gone."""
        before = session.partitions.size
        for partition_id in added:
            session.partitions.add(partition_id)
        for partition_id in forgotten:
            session.partitions.remove(partition_id)
        self._partition_count += session.partitions.size - before
        if self._partition_count > PARTITIONS_MAX:
            self.end(session)
            self._context.note_refused_session(session.group)
            raise KafkaError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, f"The share sessions of this broker have {PARTITIONS_MAX} partitions.")

    def end(self, session: Session) -> None:
        if not session.ended:
            session.ended = True
            session.note_change()
            del self._sessions[session.group, session.member]
            self._partition_count -= session.partitions.size
            session.partitions.clear()
            for partition_id in session.holding:
                self._table.abandon(partition_id, session.group, session.member)

    def _watch(self) -> None:
        if self._sessions and not self._watching:
            self._watching = True
            self._context.wheel.add(WATCH_MS, self._end_disconnected)

    def _end_disconnected(self) -> None:
        self._watching = False
        self._watch()
        self._heard_ms = {one: at_ms for one, at_ms in self._heard_ms.items() if self._sessions and not self.is_silent(one)}
        for session in [one for one in self._sessions.values() if one.connection.closed]:
            if session.prefetches and session.away_ms < RECONNECT_MS:
                session.away_ms += WATCH_MS
            else:
                self.end(session)
