"""Runs statements on the cursors of the DB-API, whatever kind of rows the application has chosen. Parameters are question marks."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import closing
from typing import Any

from chronik._topics.outbox.tables import styled

Parameters = Sequence[Sequence[object]]
"""Those of each execution of a statement. Empty: it runs once, and has none."""
Rows = list[Sequence[Any]]


def is_a(found: object, module: str, *classes: str) -> bool:
    """It imports no driver that the application has not. A module lacks its classes while another thread is importing it."""
    if module not in sys.modules:
        return False
    is_proxy = found.__class__ is not type(found)  # of a tracer, which asyncpg's own check does not see through
    for name in classes:
        kind = getattr(sys.modules[module], name, ())
        if isinstance(found, kind) or (is_proxy and issubclass(found.__class__, kind)):
            return True
    return False


def execute(connection: Any, statement: str, parameters: Parameters) -> Rows:
    with closing(_cursor_of(connection)) as cursor:
        text = styled(statement, _style_of(cursor))
        if len(parameters) > 1:
            cursor.executemany(text, parameters)
            return []
        cursor.execute(text, *parameters)
        has_rows = statement.startswith("select") or " returning " in statement  # in a pipeline, the cursor does not know yet
        return list(cursor.fetchall()) if has_rows or cursor.description else []


def query_on_cursor(connection: Any, statement: str, parameters: Sequence[object]) -> Rows:
    return execute(connection, statement, [parameters])


async def query_on_async_cursor(connection: Any, statement: str, parameters: Sequence[object]) -> Rows:
    async with connection.cursor() as cursor:
        cursor.row_factory = sys.modules["psycopg.rows"].tuple_row if is_a(connection, "psycopg", "AsyncConnection") else None
        await cursor.execute(styled(statement, _style_of(cursor)), parameters)
        return list(await cursor.fetchall())


async def execute_many_async(connection: Any, statement: str, parameters: Parameters) -> None:
    async with connection.cursor() as cursor:
        await cursor.executemany(styled(statement, _style_of(cursor)), parameters)


def _cursor_of(connection: Any) -> Any:
    """Return one whose rows are tuples. Those of Django always are."""
    if is_a(connection, "psycopg", "Connection"):
        return connection.cursor(row_factory=sys.modules["psycopg.rows"].tuple_row)
    if is_a(connection, "psycopg2.extensions", "connection"):
        return connection.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor)
    cursor = connection.cursor()
    if is_a(connection, "sqlite3", "Connection"):
        cursor.row_factory = None
    return cursor


def _style_of(cursor: Any) -> str:
    if is_a(cursor, "sqlite3", "Cursor") or is_a(cursor, "aiosqlite", "Cursor"):
        return "qmark"
    is_raw = is_a(cursor, "psycopg.raw_cursor", "RawCursor", "AsyncRawCursor")
    return "numeric_dollar" if is_raw else "format"
