"""Chooses the connection of a SQLAlchemy session that has the caller's transaction. A session can span several databases."""

from __future__ import annotations

from collections.abc import Iterable
from operator import itemgetter
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy import inspect, table
from sqlalchemy.exc import InvalidRequestError, UnboundExecutionError

from chronik._topics.errors import TopicError

_WRITE = table("chronik_outbox").insert()
"""With this clause, a session that routes chooses the primary."""
_ADVICE = 'pass the connection of your model, as in using=session.connection(bind_arguments={"mapper": Order})'

last_chosen: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()
"""The connection for each session. To choose it again could run statements."""


def connection_of_session(session: Any) -> Any:
    """Raises TopicError if the session has no database of its own, or has written only to another one."""
    changed = _binds_of(session, map(type, [*session.new, *session.deleted]))
    _flush(session)
    loaded = changed | _binds_of(session, map(itemgetter(0), list(session.identity_map.keys())))
    own = _own_bind(session, loaded)
    connection = last_chosen[session] = session.connection(bind_arguments={"bind": own})
    others = loaded - {own}
    if not others or own in changed or _has_written(connection):
        return connection
    for other in others:
        if other in changed or _has_written(session.connection(bind_arguments={"bind": other})):
            raise TopicError(
                f"the session has written to the database {other.engine.url.database}, but using= would write to {own.engine.url.database}, "
                f"and one could commit without the other; {_ADVICE}"
            )
    return connection


def _flush(session: Any) -> None:
    """The session's changes go first, so that their locks put the rows of one key in order. SQLAlchemy 2.0 flushes only for its own queries."""
    try:
        if session.autoflush:
            session.flush()
    except InvalidRequestError as error:
        if "already flushing" not in str(error):  # the caller is a listener of the session
            raise


def _binds_of(session: Any, models: Iterable[type]) -> set[Any]:
    return {session.get_bind(mapper=inspect(model), clause=_WRITE) for model in set(models)}


def _own_bind(session: Any, loaded: set[Any]) -> Any:
    """The session's default, or else the only database that it works with."""
    try:
        return session.get_bind(clause=_WRITE)
    except UnboundExecutionError:
        candidates = loaded or set(getattr(session, "binds", {}).values())  # public since SQLAlchemy 2.1
    if len(candidates) != 1:
        raise TopicError(f"the session has no default database, so using= could miss your transaction; {_ADVICE}")
    return next(iter(candidates))


def _has_written(connection: Any) -> bool:
    """False if that cannot be known."""
    if connection.dialect.name == "postgresql":
        return connection.exec_driver_sql("select txid_current_if_assigned()").scalar() is not None
    return connection.dialect.name == "sqlite" and bool(connection.connection.driver_connection.in_transaction)
