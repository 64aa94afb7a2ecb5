"""Follows the transactions of SQLAlchemy and Django."""

from __future__ import annotations

from functools import partial
from typing import Any

from chronik._topics.outbox.cursors import is_a
from chronik._topics.outbox.handled import Entry
from chronik._topics.outbox.transactions.base import State, Transaction
from chronik._topics.outbox.transactions.postgresql import is_aborted


class SqlalchemyTransaction(Transaction):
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


class AtomicTransaction(Transaction):
    """The transaction of Django's `atomic`, which always ends it. After an error that was caught inside, the block rolls back and does not raise."""

    def may_be_open(self) -> bool:
        return False

    def _add_watches(self) -> None:
        self._depth = len(self.connection.savepoint_ids)
        self._watches.before_call(self.connection, "commit", lambda: self._notice_end(is_discarded=is_aborted(self.connection.connection)))
        self._watches.before_call(self.connection, "set_rollback", lambda: self._notice_end(is_discarded=False))
        self._watches.before_call(self.connection, "rollback", self._notice_rollback)
        self._watches.before_call(self.connection, "savepoint_rollback", self._notice_savepoint_rollback)

    def _notice_rollback(self) -> None:
        self._notice_end(is_discarded=not self._watches.is_handling_error)

    def _notice_savepoint_rollback(self) -> None:
        is_around_id = len(self.connection.savepoint_ids) < self._depth
        if is_around_id:
            self._notice_rollback()
