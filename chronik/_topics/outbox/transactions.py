"""Finds out whether the transaction in which `is_new` has stored an id is still open (docs/adr/0142).

A pool can lend the connection to someone else before the handler returns, so an open transaction alone proves nothing. Nothing here changes an
object of the application, and a handler that has ended its transaction causes no statement on a connection to PostgreSQL.

All I/O is in coroutines, so that the callers exist once. Those of a blocking driver never suspend.
"""

from __future__ import annotations

import sys
from contextlib import closing
from enum import Enum, auto
from pathlib import Path
from typing import Any

from chronik._topics.outbox.cursors import is_a, query_on_async_cursor, query_on_cursor
from chronik._topics.outbox.handled import FLAG, HAS_ID, READ_MARK, Entry
from chronik._topics.outbox.using import is_django, of_django

_ACTIVE, _IN_TRANSACTION, _IN_ERROR = 1, 2, 3
"""libpq's statuses of a connection."""
_FILE_LOCK_S = 0.2


class State(Enum):
    """The state of a transaction."""

    OPEN = auto()
    """Proof that it is the attempt's own, and not committed."""
    ENDED = auto()
    """A commit or a rollback."""
    ABORTED = auto()
    """A transaction after an error, in which PostgreSQL answers no question. It may be another user's."""
    BUSY = auto()
    """A statement that runs. It may be another user's."""
    UNKNOWN = auto()


class Transaction:
    """The transaction of one connection. Each kind of driver has a subclass."""

    is_async = False

    def __init__(self, connection: Any, entry: Entry) -> None:
        self.connection = connection
        self.entry = entry
        self.place = ""
        """The database that has the id; see `handled.place_of`."""
        self.django: Any = None
        """Django's connection around that of the driver."""
        self.was_open = False
        """The last word of the database, in case it now hangs."""

    def is_in_atomic_block(self) -> bool:
        """Return whether Django will end it. The block may be that of a test, around the worker."""
        return self.django is not None and bool(self.django.in_atomic_block)

    def is_in_any(self) -> bool:
        """Return whether the connection is in any transaction. It does no I/O."""
        raise NotImplementedError

    def may_be_open(self) -> bool:
        """Return False if the driver knows that it has ended. It does no I/O."""
        return self.is_in_any()

    def is_busy(self) -> bool:
        """Return whether `state` would wait for another statement."""
        return False

    def notice_statement(self) -> None:
        """Note what the statement of `is_new` has begun, also if it has failed."""

    async def state(self) -> State:
        """Ask the database. Call it only if the transaction may be open."""
        raise NotImplementedError

    async def roll_back(self) -> None:
        result = self.connection.rollback()
        if self.is_async:
            await result


class _Libpq(Transaction):
    """A transaction of psycopg or psycopg2."""

    def is_in_any(self) -> bool:
        return not self.connection.closed and self.connection.info.transaction_status in (_ACTIVE, _IN_TRANSACTION, _IN_ERROR)

    def may_be_open(self) -> bool:
        """A pipeline is another user's, because the handler has left its own. An error resets the flag, and a statement may be replacing it."""
        if not self.is_in_any() or getattr(self.connection.info, "pipeline_status", False):
            return False
        return self._is_aborted() or self.is_busy() or self.connection.info.parameter_status(FLAG) != "off"

    def is_busy(self) -> bool:
        return bool(self.connection.info.transaction_status == _ACTIVE)

    def _is_aborted(self) -> bool:
        return bool(self.connection.info.transaction_status == _IN_ERROR)

    async def state(self) -> State:
        if self._is_aborted():
            return State.ABORTED
        self.was_open = not self.is_busy() and self.connection.info.parameter_status(FLAG) == "on"
        try:
            rows = await query_on_async_cursor(self.connection, READ_MARK, ()) if self.is_async else query_on_cursor(self.connection, READ_MARK, ())
        except self.connection.InternalError:  # a statement of another call has failed meanwhile
            return State.ABORTED
        except self.connection.OperationalError:  # the connection is lost, and the flag was the database's last word
            return State.OPEN if self.was_open else State.UNKNOWN
        return State.OPEN if rows[0][0] in (self.entry.mark, self.entry.mark.encode()) else State.ENDED


class _AsyncPsycopg(_Libpq):
    is_async = True


class _Asyncpg(Transaction):
    is_async = True

    def is_in_any(self) -> bool:
        try:
            return not self.connection.is_closed() and bool(self.connection.is_in_transaction())
        except sys.modules["asyncpg"].InterfaceError:  # it is back in its pool
            return False

    def may_be_open(self) -> bool:
        return self.is_in_any() and getattr(self.connection.get_settings(), FLAG, None) != "off"

    async def state(self) -> State:
        self.was_open = getattr(self.connection.get_settings(), FLAG, None) == "on"
        try:
            mark = await self.connection.fetchval(READ_MARK)
        except sys.modules["asyncpg"].InFailedSQLTransactionError:
            return State.ABORTED
        return State.OPEN if mark == self.entry.mark else State.ENDED

    async def roll_back(self) -> None:
        await self.connection.execute("rollback")


class _Sqlite(Transaction):
    """A transaction of sqlite3. It is open if its connection sees the id, and a second connection to the file does not."""

    def is_in_any(self) -> bool:
        try:
            return bool(self.connection.in_transaction)
        except ValueError, sys.modules["sqlite3"].ProgrammingError:  # it is closed
            return False

    async def state(self) -> State:
        try:
            if not self.place:  # a database in memory
                is_always_in_transaction = getattr(self.connection, "autocommit", None) is False
                return State.ENDED if is_always_in_transaction else State.UNKNOWN
            return State.OPEN if not self._is_in_file() and await self._sees_id() else State.ENDED
        except sys.modules["sqlite3"].Error:  # the file is locked, or the connection belongs to another thread
            return State.UNKNOWN

    def _is_in_file(self) -> bool:
        uri = Path(self.place).as_uri() + "?mode=ro"
        with closing(sys.modules["sqlite3"].connect(uri, timeout=_FILE_LOCK_S, uri=True)) as reader:
            return bool(query_on_cursor(reader, HAS_ID, self.entry.key))

    async def _sees_id(self) -> bool:
        if self.is_async:
            return bool(await query_on_async_cursor(self.connection, HAS_ID, self.entry.key))
        return bool(query_on_cursor(self.connection, HAS_ID, self.entry.key))


class _Aiosqlite(_Sqlite):
    is_async = True


class _Sqlalchemy(Transaction):
    """The transaction of a session or connection, which is an object of its own. A session that is bound to a connection has only a part of it."""

    def __init__(self, user: Any, entry: Entry) -> None:
        self.is_async = is_a(user, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection")
        self._user = user
        blocking = getattr(user, "sync_session", None) or getattr(user, "sync_connection", user)
        bind = getattr(blocking, "bind", None)
        super().__init__(bind if is_a(bind, "sqlalchemy", "Connection") else blocking, entry)
        self._root: Any = None

    def is_in_any(self) -> bool:
        return self.connection.get_transaction() is not None

    def may_be_open(self) -> bool:
        return self._root is not None and self.connection.get_transaction() is self._root

    def notice_statement(self) -> None:
        self._root = self.connection.get_transaction()

    async def state(self) -> State:
        """SQLAlchemy does not notice a `commit` in plain SQL, but its driver does."""
        from chronik._topics.outbox.sessions import last_chosen

        chosen = last_chosen.get(self.connection, self.connection)
        is_usable = self._root.is_active and is_a(chosen, "sqlalchemy", "Connection") and not chosen.closed and not chosen.invalidated
        driver = transaction_for(chosen.connection.driver_connection, self.entry) if is_usable else None
        return State.OPEN if driver is None or driver.is_in_any() else State.ENDED

    async def roll_back(self) -> None:
        if self.is_async:
            await self._user.run_sync(self._roll_back)
        else:
            self._roll_back(self._user)

    def _roll_back(self, blocking: Any) -> None:
        blocking.rollback()
        self.connection.rollback()


_KINDS: tuple[tuple[type[Transaction], tuple[str, ...]], ...] = (
    (_Libpq, ("psycopg", "Connection")),
    (_AsyncPsycopg, ("psycopg", "AsyncConnection")),
    (_Libpq, ("psycopg2.extensions", "connection")),
    (_Asyncpg, ("asyncpg", "Connection")),
    (_Sqlite, ("sqlite3", "Connection")),
    (_Aiosqlite, ("aiosqlite", "Connection")),
    (_Sqlalchemy, ("sqlalchemy", "Connection")),
    (_Sqlalchemy, ("sqlalchemy.orm", "Session")),
    (_Sqlalchemy, ("sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection")),
)


def transaction_for(using: Any, entry: Entry) -> Transaction | None:
    """Return None for an unknown `using`, which is refused later."""
    if is_a(using, "sqlalchemy.orm", "scoped_session") or is_a(using, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        using = using()
    elif is_django(using):
        return _transaction_of_django(of_django(using.alias if is_a(using, "django.utils.connection", "ConnectionProxy") else using), entry)
    return next((kind(using, entry) for kind, classes in _KINDS if is_a(using, *classes)), None)


def _transaction_of_django(django: Any, entry: Entry) -> Transaction | None:
    django.ensure_connection()
    transaction = transaction_for(django.connection, entry)
    if transaction is not None:
        transaction.django = django
    return transaction
