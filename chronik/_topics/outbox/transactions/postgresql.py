"""Follows the transactions of PostgreSQL's drivers: psycopg, psycopg2 and asyncpg."""

from __future__ import annotations

import sys
import traceback
from typing import Any

from chronik._topics.outbox.cursors import query_on_async_cursor, query_on_cursor
from chronik._topics.outbox.handled import READ_MARK
from chronik._topics.outbox.transactions.base import State, Transaction

_ACTIVE, _IN_TRANSACTION, _IN_ERROR = 1, 2, 3
"""libpq's statuses of a connection."""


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
            self._notice_end(is_discarded=is_aborted(self.connection))

    def _notice_rollback(self) -> None:
        if self.may_be_open():
            self._notice_end(is_discarded=not self._watches.is_handling_error and _is_called_by_pool())

    def _notice_command(self) -> None:
        """A `transaction()` block calls neither `commit` nor `rollback`, so any command may be its end."""
        if not self.may_be_open():
            self._has_ended = True
        elif not self._has_ended:
            self._is_discarded = is_aborted(self.connection) and not self._watches.is_handling_error


def is_aborted(connection: Any) -> bool:
    """It is false for a connection that is not libpq's."""
    return getattr(getattr(connection, "info", None), "transaction_status", None) == _IN_ERROR


def _is_called_by_pool() -> bool:
    return any(frame.f_globals.get("__package__") == "psycopg_pool" for frame, _ in traceback.walk_stack(None))


class PsycopgTransaction(_Psycopg3):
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


class AsyncPsycopgTransaction(_Psycopg3):
    is_async = True

    async def _state_by_mark(self) -> State:
        if self.connection.lock.locked():
            return State.BUSY
        if self.connection.info.transaction_status == _ACTIVE:  # a cancelled statement has left it unusable
            return State.DISCARDED
        ((mark,),) = await query_on_async_cursor(self.connection, READ_MARK, ())
        return State.OPEN if mark == self.entry.mark else State.ENDED


class Psycopg2Transaction(_Libpq):
    """Its connection keeps its last `status` when it is closed."""

    @property
    def is_discarded(self) -> bool:
        return bool(self.connection.closed) and self.connection.status == sys.modules["psycopg2.extensions"].STATUS_BEGIN

    async def _state_by_mark(self) -> State:
        if self.connection.info.transaction_status != _IN_TRANSACTION:
            return State.BUSY
        ((mark,),) = query_on_cursor(self.connection, READ_MARK, ())
        return State.OPEN if mark == self.entry.mark else State.ENDED


class AsyncpgTransaction(Transaction):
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
