"""Follows the application's transaction in which `is_new` has stored an id, with one class for each kind of driver (docs/adr/0142).

The driver usually knows that the transaction has ended, so a correct handler causes no further statement. But a pool can lend the connection
to someone else before the handler returns. So an open transaction counts only if the database confirms that it has the id.

All I/O is in coroutines, so that the callers exist once. Those of a blocking driver never suspend.
"""

from __future__ import annotations

import os
import sys
import traceback
from contextlib import closing
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Any

from chronik._topics.outbox.cursors import is_a, query_on_async_cursor, query_on_cursor
from chronik._topics.outbox.handled import HAS_ID, READ_MARK, Entry
from chronik._topics.outbox.using import is_django, of_django
from chronik._topics.outbox.watching import Watches

_ACTIVE, _IN_TRANSACTION, _IN_ERROR = 1, 2, 3
"""libpq's statuses of a connection."""
_FILE_LOCK_S = 1.0


class State(Enum):
    """What has become of a transaction."""

    OPEN = auto()
    BUSY = auto()
    """The connection is running another statement, so it must be asked again."""
    ENDED = auto()
    """The application has committed it, or has rolled it back."""
    DISCARDED = auto()
    """It was rolled back although the application has not asked for that: by a close, by a pool, or in place of a commit after an error."""
    UNDONE = auto()
    """It was rolled back or discarded, and the driver does not say which."""


class Transaction:
    """The transaction of one connection. From `watch` until `stop_watching`, it notices the calls that discard it."""

    is_async = False

    def __init__(self, connection: Any, entry: Entry) -> None:
        self.connection = connection
        self.entry = entry
        self.database_file: str | bytes | None = None
        """SQLite reports it when the id is stored. It is empty for a database in memory."""
        self._watches = Watches()
        self._is_watching = False
        self._is_discarded = False
        self._has_ended = False
        """Further calls on the connection belong to other transactions."""

    def may_be_open(self) -> bool:
        """Return whether the connection is in any transaction. It does no I/O."""
        raise NotImplementedError

    @property
    def is_discarded(self) -> bool:
        return self._is_discarded

    def needs_check(self) -> bool:
        """Return False if the driver knows that the application has ended it."""
        return self.is_discarded or self.may_be_open()

    async def state(self) -> State:
        state = await self._confirmed_state() if self.may_be_open() else State.ENDED
        return State.DISCARDED if state is State.ENDED and self.is_discarded else state

    async def _confirmed_state(self) -> State:
        raise NotImplementedError

    async def roll_back(self) -> None:
        result = self.connection.rollback()
        if self.is_async:
            await result

    def watch(self) -> None:
        """Call it after the statement."""
        if not self._is_watching:
            self._is_watching = True
            self._add_watches()

    def _add_watches(self) -> None:
        self._watches.before_call(self.connection, "close", self._notice_close)

    def stop_watching(self) -> None:
        self._watches.stop()

    def _notice_end(self, is_discarded: bool) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._is_discarded = is_discarded

    def _notice_close(self) -> None:
        """A close because of an exception is a rollback on purpose."""
        if not self._has_ended and self._close_would_discard():
            self._notice_end(is_discarded=not self._watches.is_handling_error)

    def _close_would_discard(self) -> bool:
        return self.may_be_open()


class _Libpq(Transaction):
    """A transaction of psycopg or psycopg2."""

    def may_be_open(self) -> bool:
        return not self.connection.closed and self.connection.info.transaction_status in (_ACTIVE, _IN_TRANSACTION, _IN_ERROR)

    async def _confirmed_state(self) -> State:
        info = self.connection.info
        if getattr(info, "pipeline_status", 0):  # the handler has left its own pipeline
            return State.ENDED
        if info.transaction_status == _IN_ERROR:
            return State.OPEN
        return await self._state_by_mark()

    async def _state_by_mark(self) -> State:
        raise NotImplementedError


class _Psycopg3(_Libpq):
    """A transaction of psycopg. PostgreSQL answers a commit after an error with a rollback, and the driver does not raise."""

    def _add_watches(self) -> None:
        super()._add_watches()
        self._watches.before_call(self.connection, "commit", self._notice_commit)
        self._watches.before_call(self.connection, "rollback", self._notice_rollback)
        self._watches.before_call(self.connection, "wait", self._notice_command)

    def _notice_commit(self) -> None:
        if self.may_be_open():
            self._notice_end(is_discarded=_is_aborted(self.connection))

    def _notice_rollback(self) -> None:
        if self.may_be_open():
            self._notice_end(is_discarded=not self._watches.is_handling_error and _is_called_by_pool())

    def _notice_command(self) -> None:
        """A `transaction()` block calls neither `commit` nor `rollback`, so any command may be its end."""
        if not self.may_be_open():
            self._has_ended = True
        elif not self._has_ended:
            self._is_discarded = _is_aborted(self.connection) and not self._watches.is_handling_error


def _is_aborted(connection: Any) -> bool:
    """It is false for a connection that is not libpq's."""
    return getattr(getattr(connection, "info", None), "transaction_status", None) == _IN_ERROR


def _is_called_by_pool() -> bool:
    return any(frame.f_globals.get("__package__") == "psycopg_pool" for frame, _ in traceback.walk_stack(None))


class _Psycopg(_Psycopg3):
    """It asks under the driver's lock, because a statement just after another thread's commit would begin a transaction."""

    async def _state_by_mark(self) -> State:
        if not self.connection.lock.acquire(blocking=False):
            return State.BUSY
        try:
            status = self.connection.info.transaction_status
            if status != _IN_TRANSACTION:
                return State.DISCARDED if status == _ACTIVE else State.BUSY  # an interrupted statement has left it unusable
            result = self.connection.pgconn.exec_(READ_MARK.encode())
        finally:
            self.connection.lock.release()
        if not result.ntuples:
            return State.DISCARDED
        return State.OPEN if result.get_value(0, 0) == self.entry.mark.encode() else State.ENDED


class _AsyncPsycopg(_Psycopg3):
    is_async = True

    async def _state_by_mark(self) -> State:
        if self.connection.lock.locked():
            return State.BUSY
        if self.connection.info.transaction_status == _ACTIVE:  # a cancelled statement has left it unusable
            return State.DISCARDED
        ((mark,),) = await query_on_async_cursor(self.connection, READ_MARK, ())
        return State.OPEN if mark == self.entry.mark else State.ENDED


class _Psycopg2(_Libpq):
    """Its connection keeps its last `status` when it is closed."""

    @property
    def is_discarded(self) -> bool:
        return bool(self.connection.closed) and self.connection.status == sys.modules["psycopg2.extensions"].STATUS_BEGIN

    async def _state_by_mark(self) -> State:
        if self.connection.info.transaction_status != _IN_TRANSACTION:
            return State.BUSY
        ((mark,),) = query_on_cursor(self.connection, READ_MARK, ())
        return State.OPEN if mark == self.entry.mark else State.ENDED


class _Asyncpg(Transaction):
    """Its connection keeps its last status when it is closed."""

    is_async = True
    _has_statement_failed = False

    def may_be_open(self) -> bool:
        try:
            return bool(self.connection.is_in_transaction())
        except sys.modules["asyncpg"].InterfaceError:  # it is back in its pool
            return False

    def needs_check(self) -> bool:
        """The commit after a failed statement may not have been noticed yet."""
        return self._has_statement_failed or super().needs_check()

    def _add_watches(self) -> None:
        self._watches.after_query(self.connection, self._notice_query)

    def _notice_query(self, logged: Any) -> None:
        """It stops watching at the end of the transaction, because that is impossible once the connection is back in its pool."""
        command = logged.query.strip("; \n").lower()
        if command in ("commit", "rollback"):
            self._notice_end(is_discarded=command == "commit" and self._has_statement_failed)
            self.stop_watching()
        self._has_statement_failed = isinstance(logged.exception, sys.modules["asyncpg"].PostgresError)

    async def _confirmed_state(self) -> State:
        asyncpg = sys.modules["asyncpg"]
        if self.connection.is_closed():
            return State.DISCARDED
        try:
            mark = await self.connection.fetchval(READ_MARK)
        except asyncpg.InFailedSQLTransactionError:
            return State.OPEN
        except asyncpg.InterfaceError:  # another task is using it, which asyncpg allows only in turns
            return State.ENDED
        return State.OPEN if mark == self.entry.mark else State.ENDED

    async def roll_back(self) -> None:
        await self.connection.execute("rollback")


class _Sqlite(Transaction):
    """Its transactions have no name, but a second connection to the file shows whether the id is committed."""

    def _is_closed(self) -> bool:
        """Neither driver has an attribute for it."""
        try:
            _ = self.connection.in_transaction
        except (ValueError, sys.modules["sqlite3"].ProgrammingError):
            return True
        return False

    def may_be_open(self) -> bool:
        return not self._is_closed() and bool(self.connection.in_transaction)

    def needs_check(self) -> bool:
        return self._was_closed_unseen() or super().needs_check()

    def _was_closed_unseen(self) -> bool:
        """The `close` of sqlite3 cannot be wrapped."""
        return not hasattr(self.connection, "__dict__") and self._is_closed()

    async def state(self) -> State:
        if self._was_closed_unseen():
            return State.UNDONE if self._is_in_file() is False else State.ENDED
        return await super().state()

    def _close_would_discard(self) -> bool:
        return self.may_be_open() and not self._is_committed()

    def _is_committed(self) -> bool:
        """With `autocommit=False`, each commit begins the next transaction, so an open one proves nothing."""
        is_in_file = self._is_in_file()
        return getattr(self.connection, "autocommit", None) is False if is_in_file is None else is_in_file

    async def _confirmed_state(self) -> State:
        is_open = not self._is_committed() and await self._has_id()
        return State.OPEN if is_open else State.ENDED

    async def _has_id(self) -> bool:
        try:
            return bool(query_on_cursor(self.connection, HAS_ID, self.entry.key))
        except sys.modules["sqlite3"].ProgrammingError:  # it belongs to another thread
            return True

    def _is_in_file(self) -> bool | None:
        """Return None if the file cannot say."""
        sqlite3 = sys.modules["sqlite3"]
        if not self.database_file:
            return None
        uri = Path(os.fsdecode(self.database_file)).as_uri() + "?mode=ro"
        try:
            with closing(sqlite3.connect(uri, _FILE_LOCK_S, uri=True)) as reader:
                return bool(query_on_cursor(reader, HAS_ID, self.entry.key))
        except sqlite3.OperationalError:
            return None


class _Aiosqlite(_Sqlite):
    is_async = True

    async def _has_id(self) -> bool:
        return bool(await query_on_async_cursor(self.connection, HAS_ID, self.entry.key))


class _Sqlalchemy(Transaction):
    """The transaction of a session or connection, which is an object of its own. A session that is bound to a connection has only a part of it."""

    def __init__(self, user: Any, entry: Entry) -> None:
        self.is_async = is_a(user, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection")
        self._user = user
        blocking = getattr(user, "sync_session", None) or getattr(user, "sync_connection", user)
        bind = getattr(blocking, "bind", None)
        super().__init__(bind if is_a(bind, "sqlalchemy", "Connection") else blocking, entry)
        self._root: Any = None
        self._is_statement_unfinished = False
        """Between two statements, it means that the last one has failed, and that no rollback to a savepoint has followed."""

    def _add_watches(self) -> None:
        from chronik._topics.outbox.sessions import last_chosen

        self._root = self.connection.get_transaction()
        super()._add_watches()
        if getattr(self._user, "sync_session", None) is self.connection:  # its close runs in another task, which does not see the exception
            self._watches.before_call(self._user, "close", self._notice_close)
        connection = last_chosen.get(self.connection, self.connection)
        if is_a(connection, "sqlalchemy", "Connection"):
            self._watches.on_event(connection, "before_cursor_execute", partial(self._notice_statement, is_unfinished=True))
            self._watches.on_event(connection, "after_cursor_execute", partial(self._notice_statement, is_unfinished=False))
            if connection.dialect.name == "postgresql":
                self._watches.on_event(connection, "commit", self._notice_commit)

    def _notice_statement(self, is_unfinished: bool) -> None:
        self._is_statement_unfinished = is_unfinished

    def _notice_commit(self) -> None:
        if self.may_be_open() and self._is_statement_unfinished:
            self._notice_end(is_discarded=True)

    def may_be_open(self) -> bool:
        present = self.connection.get_transaction()
        return present is not None and self._root in (None, present)

    def _close_would_discard(self) -> bool:
        """After a failed flush, SQLAlchemy has rolled back and raised. An AsyncConnection hides the exception that closes it."""
        if self._is_statement_unfinished and is_a(self._user, "sqlalchemy.ext.asyncio", "AsyncConnection"):
            return False
        return self.may_be_open() and bool(self.connection.get_transaction().is_active)

    async def _confirmed_state(self) -> State:
        return State.OPEN

    async def roll_back(self) -> None:
        if self.is_async:
            await self._user.run_sync(self._roll_back)
        else:
            self._roll_back(self._user)

    def _roll_back(self, blocking: Any) -> None:
        blocking.rollback()
        self.connection.rollback()


class _Atomic(Transaction):
    """The transaction of Django's `atomic`, which always ends it. After an error that was caught inside, the block rolls back and does not raise."""

    def may_be_open(self) -> bool:
        return False

    def _add_watches(self) -> None:
        self._depth = len(self.connection.savepoint_ids)
        self._watches.before_call(self.connection, "commit", lambda: self._notice_end(is_discarded=_is_aborted(self.connection.connection)))
        self._watches.before_call(self.connection, "set_rollback", lambda: self._notice_end(is_discarded=False))
        self._watches.before_call(self.connection, "rollback", self._notice_rollback)
        self._watches.before_call(self.connection, "savepoint_rollback", self._notice_savepoint_rollback)

    def _notice_rollback(self) -> None:
        self._notice_end(is_discarded=not self._watches.is_handling_error)

    def _notice_savepoint_rollback(self) -> None:
        is_around_id = len(self.connection.savepoint_ids) < self._depth
        if is_around_id:
            self._notice_rollback()


_KINDS: tuple[tuple[type[Transaction], tuple[str, ...]], ...] = (
    (_Psycopg, ("psycopg", "Connection")),
    (_AsyncPsycopg, ("psycopg", "AsyncConnection")),
    (_Psycopg2, ("psycopg2.extensions", "connection")),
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
        is_proxy = is_a(using, "django.utils.connection", "ConnectionProxy")
        django = of_django(using.alias if is_proxy else using)
        if django.in_atomic_block and django.commit_on_exit:
            return _Atomic(django, entry)
        django.ensure_connection()
        using = django.connection
    return next((kind(using, entry) for kind, classes in _KINDS if is_a(using, *classes)), None)
