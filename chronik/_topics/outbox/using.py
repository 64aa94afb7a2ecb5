"""Runs statements on the application's own connection, inside its transaction. It imports no driver that the application has not."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple, TypeVar, cast

from chronik._topics.errors import TopicError
from chronik._topics.outbox import autocommit, cursors
from chronik._topics.outbox.cursors import Parameters, Rows, is_a
from chronik._topics.outbox.tables import CREATE_ADVICE, DIALECTS, INSERT, POSTGRESQL, SQLITE, Dialect, NewRow, styled

Result = TypeVar("Result")
Query = Callable[[Dialect], tuple[str, Sequence[object]]]
"""Returns a statement that has rows, and its parameters."""

_SUPPORTED = "Django's connection, a session or connection of SQLAlchemy, or a connection of psycopg, psycopg2, asyncpg, sqlite3 or aiosqlite"
_ASYNC_SESSIONS = ("sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection")
_ASYNC_SCOPED = ("sqlalchemy.ext.asyncio", "async_scoped_session")
_ASYNC_DRIVERS = (("psycopg", "AsyncConnection"), ("asyncpg", "Connection"), ("aiosqlite", "Connection"))
_NO_TRANSACTION = (
    "is_new needs an open transaction, but this connection commits each statement by itself, so a crash could skip the value's effects; "
    "call it inside transaction.atomic(), or inside your driver's transaction"
)


class Connection(NamedTuple):
    """A blocking connection. The parameters of a statement are question marks. `is_autocommit`: whether the next one would commit by itself."""

    dialect: Dialect
    execute: Callable[[str, Parameters], Rows]
    is_autocommit: Callable[[], bool] = lambda: False


def create_outbox(connection: Any) -> None:
    """Create the tables of the outbox, or update those of an earlier release. Call it in a migration, or in the setup of tests. It does not commit.

    Args:
        connection: any that `send` takes as `using`, such as `schema_editor.connection` in Django, or `op.get_bind()` in Alembic.
    """
    if is_a(connection, "sqlalchemy.engine.mock", "MockConnection"):  # Alembic only prints the SQL
        for statement in _dialect(connection.dialect.name).statements():
            connection.execute(sys.modules["sqlalchemy"].text(statement))
    else:
        create_missing(connection_of(connection))


def create_missing(connection: Connection) -> None:
    """Even for an index that exists, PostgreSQL would wait for all writers, and make further ones wait."""
    for name, statement in connection.dialect.creation().items():
        if not connection.execute(connection.dialect.exists, [(name,)]):
            connection.execute(statement, ())
    for update in connection.dialect.updates:
        if connection.execute(update.is_needed, ()):
            connection.execute(update.statement, ())


def insert(using: object, rows: Sequence[NewRow]) -> None:
    found = transaction_of(using)
    with _advised():
        found.execute(INSERT, rows)


async def ainsert(using: object, rows: Sequence[NewRow]) -> None:
    await _run_async(using, insert, _insert_with_driver, rows)


def query_in_transaction(using: object, query: Query) -> Rows:
    """Run a statement that must not commit by itself, and return its rows."""
    found = transaction_of(using)
    _refuse_autocommit(found.is_autocommit())
    statement, parameters = query(found.dialect)
    with _advised():
        return found.execute(statement, [parameters])


async def aquery_in_transaction(using: object, query: Query) -> Rows:
    return await _run_async(using, query_in_transaction, _query_with_driver, query)


async def _run_async(using: Any, blocking: Callable[..., Result], with_driver: Callable[..., Awaitable[Result]], *arguments: object) -> Result:
    """Both functions do the same, and take a connection and the arguments. SQLAlchemy and Django can run the blocking one."""
    if is_a(using, *_ASYNC_SCOPED):
        using = using()
    if is_a(using, *_ASYNC_SESSIONS):
        return cast("Result", await using.run_sync(blocking, *arguments))
    if is_django(using):
        from asgiref.sync import sync_to_async

        return await sync_to_async(blocking)(using, *arguments)  # on the thread of Django's other queries
    if not any(is_a(using, *kind) for kind in _ASYNC_DRIVERS):
        raise TypeError(
            f"asend needs an asynchronous connection, as does ais_new, but using= is a {_class_of(using)}; call send or is_new, or pass {_SUPPORTED}"
        )
    with _advised():
        return await with_driver(using, *arguments)


async def _insert_with_driver(using: Any, rows: Sequence[NewRow]) -> None:
    if is_a(using, "asyncpg", "Connection"):
        await using.executemany(styled(INSERT, "numeric_dollar"), rows)
    else:
        await cursors.execute_many_async(using, INSERT, rows)


async def _query_with_driver(using: Any, query: Query) -> Rows:
    statement, parameters = query(SQLITE if is_a(using, "aiosqlite", "Connection") else POSTGRESQL)
    if is_a(using, "asyncpg", "Connection"):
        _refuse_autocommit(not using.is_in_transaction())
        return list(await using.fetch(styled(statement, "numeric_dollar"), *parameters))
    _refuse_autocommit(await autocommit.of_async_driver(using))
    return await cursors.query_on_async_cursor(using, statement, parameters)


def _refuse_autocommit(is_autocommit: bool) -> None:
    if is_autocommit:
        raise TopicError(_NO_TRANSACTION)


def transaction_of(using: Any) -> Connection:
    """`connection_of` for a write that must commit with the caller's. Raises TopicError if it is known that it would not."""
    found = connection_of(using)
    if is_django(using):
        _check_atomic_block(of_django(using))
    return found


def connection_of(using: Any) -> Connection:
    """Raises TypeError for anything but a blocking connection to a supported database."""
    if is_django(using):
        using = of_django(using)
        return Connection(_dialect(using.vendor), partial(cursors.execute, using), using.get_autocommit)
    if is_a(using, "sqlalchemy.orm", "scoped_session"):
        using = using()
    if is_a(using, "sqlalchemy.orm", "Session"):
        from chronik._topics.outbox.sessions import connection_of_session

        using = connection_of_session(using)
    if is_a(using, "sqlalchemy", "Connection"):
        return Connection(_dialect(using.dialect.name), partial(_execute_with_sqlalchemy, using), partial(autocommit.of_sqlalchemy, using))
    if is_a(using, "psycopg", "Connection") or is_a(using, "psycopg2.extensions", "connection"):
        return Connection(POSTGRESQL, partial(cursors.execute, using), partial(autocommit.of_blocking_driver, using))
    if is_a(using, "sqlite3", "Connection"):
        return Connection(SQLITE, partial(cursors.execute, using), partial(autocommit.of_blocking_driver, using))
    if any(is_a(using, *kind) for kind in (_ASYNC_SESSIONS, _ASYNC_SCOPED, *_ASYNC_DRIVERS)):
        raise TypeError(f"a {_class_of(using)} is asynchronous; call asend or ais_new, or pass a blocking connection")
    raise TypeError(f"the outbox needs the connection of your transaction, not a {_class_of(using)}; pass {_SUPPORTED}")


def is_django(using: object) -> bool:
    """A text is the alias of a database, as in Django's own `using`."""
    is_alias = isinstance(using, str) and "django.db" in sys.modules and "://" not in using
    is_proxy = is_a(using, "django.utils.connection", "ConnectionProxy")
    return is_alias or is_proxy or is_a(using, "django.db.backends.base.base", "BaseDatabaseWrapper")


def of_django(using: Any) -> Any:
    return sys.modules["django.db"].connections[using] if isinstance(using, str) else using


def _check_atomic_block(own: Any) -> None:
    """Without any open transaction, the statement commits by itself, like the caller's other ones."""
    if own.in_atomic_block:
        return
    others = [one.alias for one in sys.modules["django.db"].connections.all(initialized_only=True) if one.in_atomic_block]
    if others and own.get_autocommit():
        raise TopicError(
            f"your transaction is on the database {others[0]!r}, but using= names {own.alias!r}, where a rollback would not undo it; "
            f"pass using={others[0]!r}, or open atomic(using={own.alias!r}), too"
        )


def _execute_with_sqlalchemy(connection: Any, statement: str, parameters: Parameters) -> Rows:
    result = connection.exec_driver_sql(styled(statement, connection.dialect.paramstyle), list(map(tuple, parameters)) or None)
    return list(result) if result.returns_rows else []


def _dialect(name: str) -> Dialect:
    if name not in DIALECTS:
        raise TypeError(f"the outbox works with PostgreSQL and SQLite, but this database is {name}")
    return DIALECTS[name]


def _class_of(found: object) -> str:
    return f"{type(found).__module__}.{type(found).__qualname__}".removeprefix("builtins.")


@contextmanager
def _advised() -> Iterator[None]:
    """A driver's error stays what it is, because the application decides by its class whether to repeat the transaction."""
    try:
        yield
    except Exception as error:
        if is_missing_table(error):
            error.add_note(CREATE_ADVICE)
        raise


def is_missing_table(error: BaseException | None) -> bool:
    """Also behind the errors of Django and SQLAlchemy."""
    while error is not None:
        code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
        if code == "42P01" or str(error).startswith("no such table"):
            return True
        error = error.__cause__
    return False
