"""Observes the calls on one connection or session of the application, because no driver says afterwards how a transaction has ended."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any


class Watches:
    """The observers of one transaction. They change no class, and `stop` removes them."""

    def __init__(self) -> None:
        self._removals: list[Callable[[], object]] = []
        self._earlier_error = sys.exception()
        """A handler may call `is_new` inside an `except` block."""

    @property
    def is_handling_error(self) -> bool:
        """Whether the observed call comes from the cleanup after an exception."""
        return sys.exception() not in (None, self._earlier_error)

    def before_call(self, target: Any, name: str, notice: Callable[[], None]) -> None:
        """Wrap a method of this one object, unless it has slots, or the application has replaced the method."""
        attributes = getattr(target, "__dict__", None)
        if attributes is None or name in attributes:
            return
        method = getattr(target, name)

        def watched(*arguments: object, **keywords: object) -> object:
            notice()
            return method(*arguments, **keywords)

        def remove() -> None:
            if attributes.get(name) is watched:
                del attributes[name]

        attributes[name] = watched
        self._removals.append(remove)

    def on_event(self, target: Any, name: str, notice: Callable[[], None]) -> None:
        """Listen to an event of SQLAlchemy."""
        from sqlalchemy import event

        def listener(*_arguments: object) -> None:
            notice()

        event.listen(target, name, listener)
        self._removals.append(partial(event.remove, target, name, listener))

    def after_query(self, connection: Any, notice: Callable[[Any], None]) -> None:
        """Add a query logger of asyncpg, which has them since 0.29. It runs in the next turn of the event loop."""

        def remove() -> None:
            with suppress(sys.modules["asyncpg"].InterfaceError):  # its pool has closed it
                connection.remove_query_logger(notice)

        if hasattr(connection, "add_query_logger"):
            connection.add_query_logger(notice)
            self._removals.append(remove)

    def stop(self) -> None:
        while self._removals:
            self._removals.pop()()
