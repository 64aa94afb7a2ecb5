"""A query's use of its source: one call at a time, retries, the request to stop, and progress."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TypeVar

from chronik._kafka.client.retries import retry
from chronik._sql.errors import SqlError
from chronik._sql.source import Source

PATIENCE_S = 30.0

Result = TypeVar("Result")


class Link:
    """Calls a source for the scans of one engine.

    Shared by all threads of an engine. `patience_s`: how long a scan waits for a broker, such as a new leader.
    """

    def __init__(self, source: Source, patience_s: float = PATIENCE_S) -> None:
        self.source = source
        self.patience_s = patience_s
        self.on_damage: Callable[[str], None] | None = None
        """A function that is told of each damaged batch, which scans then leave out. Without one, they fail."""
        self.stopped = threading.Event()
        self._calling = threading.Lock()
        self._counting = threading.Lock()
        self._done = 0
        self._total = 0

    def once(self, method: Callable[..., Result], *arguments: object) -> Result:
        """Call a method of the source."""
        with self._calling:
            self.check_not_stopped()
            return method(*arguments)

    def with_retries(self, method: Callable[..., Result], *arguments: object) -> Result:
        """Like `once`, but repeats the call while the source cannot reach what it needs."""
        return retry(lambda: self.once(method, *arguments), self.patience_s, _is_unreachable, self.stopped.wait)

    def check_not_stopped(self) -> None:
        if self.stopped.is_set():
            raise SqlError("stopped", "the query was stopped")

    def count(self, done: int = 0, total: int = 0) -> None:
        """Add to the offsets that scans have passed, and to those that they have to."""
        with self._counting:
            self._done += done
            self._total += total

    def progress(self) -> tuple[int, int]:
        with self._counting:
            return self._done, self._total

    def reset(self) -> None:
        """Before the next query."""
        self.stopped.clear()
        with self._counting:
            self._done = 0
            self._total = 0


def _is_unreachable(error: Exception) -> bool:
    """A source gives this kind to the errors that the client would retry."""
    return isinstance(error, SqlError) and error.kind == "unreachable"
