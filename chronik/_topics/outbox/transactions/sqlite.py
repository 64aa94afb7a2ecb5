"""Follows the transactions of sqlite3 and aiosqlite."""

from __future__ import annotations

import os
import sys
from contextlib import closing
from pathlib import Path

from chronik._topics.outbox.cursors import query_on_async_cursor, query_on_cursor
from chronik._topics.outbox.handled import HAS_ID
from chronik._topics.outbox.transactions.base import State, Transaction

_FILE_LOCK_S = 1.0


class SqliteTransaction(Transaction):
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


class AiosqliteTransaction(SqliteTransaction):
    is_async = True

    async def _has_id(self) -> bool:
        return bool(await query_on_async_cursor(self.connection, HAS_ID, self.entry.key))
