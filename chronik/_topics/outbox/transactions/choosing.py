"""Chooses the class that follows the transaction of a connection or session."""

from __future__ import annotations

from typing import Any

from chronik._topics.outbox.cursors import is_a
from chronik._topics.outbox.handled import Entry
from chronik._topics.outbox.transactions.base import Transaction
from chronik._topics.outbox.transactions.frameworks import AtomicTransaction, SqlalchemyTransaction
from chronik._topics.outbox.transactions.postgresql import AsyncpgTransaction, AsyncPsycopgTransaction, Psycopg2Transaction, PsycopgTransaction
from chronik._topics.outbox.transactions.sqlite import AiosqliteTransaction, SqliteTransaction
from chronik._topics.outbox.using import is_django, of_django

_KINDS: tuple[tuple[type[Transaction], tuple[str, ...]], ...] = (
    (PsycopgTransaction, ("psycopg", "Connection")),
    (AsyncPsycopgTransaction, ("psycopg", "AsyncConnection")),
    (Psycopg2Transaction, ("psycopg2.extensions", "connection")),
    (AsyncpgTransaction, ("asyncpg", "Connection")),
    (SqliteTransaction, ("sqlite3", "Connection")),
    (AiosqliteTransaction, ("aiosqlite", "Connection")),
    (SqlalchemyTransaction, ("sqlalchemy", "Connection")),
    (SqlalchemyTransaction, ("sqlalchemy.orm", "Session")),
    (SqlalchemyTransaction, ("sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection")),
)


def transaction_for(using: Any, entry: Entry) -> Transaction | None:
    """Return None for an unknown `using`, which is refused later."""
    if is_a(using, "sqlalchemy.orm", "scoped_session") or is_a(using, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        using = using()
    elif is_django(using):
        is_proxy = is_a(using, "django.utils.connection", "ConnectionProxy")
        django = of_django(using.alias if is_proxy else using)
        if django.in_atomic_block and django.commit_on_exit:
            return AtomicTransaction(django, entry)
        django.ensure_connection()
        using = django.connection
    return next((kind(using, entry) for kind, classes in _KINDS if is_a(using, *classes)), None)
