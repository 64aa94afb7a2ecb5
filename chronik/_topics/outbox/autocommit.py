"""Finds out whether a connection would commit a statement by itself. It asks the driver, and runs no statement."""

from __future__ import annotations

from typing import Any

_IDLE = 0
"""libpq's status of a connection without a transaction."""


def of_blocking_driver(connection: Any) -> bool:
    if _is_status_pending(connection):
        with connection.pipeline():
            pass
    return _of_driver(connection)


async def of_async_driver(connection: Any) -> bool:
    if _is_status_pending(connection):
        async with connection.pipeline():
            pass
    return _of_driver(connection)


def _is_status_pending(connection: Any) -> bool:
    """In a pipeline, psycopg learns the status only at a synchronization, such as the end of a nested pipeline."""
    info = getattr(connection, "info", None)
    return bool(getattr(info, "pipeline_status", 0)) and connection.autocommit


def _of_driver(connection: Any) -> bool:
    """For the connections of sqlite3, psycopg, their asynchronous forms, and SQLAlchemy's adapters."""
    is_autocommit = getattr(connection, "autocommit", False) is True
    if hasattr(connection, "in_transaction"):
        return (is_autocommit or connection.isolation_level is None) and not connection.in_transaction
    status = getattr(getattr(connection, "info", None), "transaction_status", _IDLE)
    return is_autocommit and status == _IDLE


def of_sqlalchemy(connection: Any) -> bool:
    pooled = connection.connection
    return _of_driver(pooled.driver_connection if connection.dialect.name == "sqlite" else pooled.dbapi_connection)
