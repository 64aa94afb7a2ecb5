"""Follows the application's transaction in which `is_new` has stored an id (docs/adr/0142).

The driver usually knows that the transaction has ended, so a correct handler causes no further statement. But a pool can lend the connection
to someone else before the handler returns. So an open transaction counts only if the database confirms that it has the id.

All I/O is in coroutines, so that the callers exist once. Those of a blocking driver never suspend.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Any

from chronik._topics.outbox.handled import Entry
from chronik._topics.outbox.watching import Watches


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
