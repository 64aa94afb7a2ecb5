"""Reaches a row that changes all the time. While a snapshot is held, PostgreSQL keeps each version of it, and a search visits them all."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from chronik._topics.outbox.database import Database


class Bookmark:
    """The row of `table` whose `column` is `key`, with the physical address that it last had. If it has moved, it is searched for."""

    def __init__(self, database: Database, table: str, column: str, key: str) -> None:
        self._database = database
        self._table = table
        self._column = column
        self._key = key
        self._address: object = None

    def select(self, columns: str, locks: bool = False) -> Sequence[Any] | None:
        """None if there is no such row."""
        dialect = self._database.dialect
        return self._execute(f"select {dialect.address}, {columns} from {self._table}", dialect.for_update if locks else "", ())

    def update(self, changes: str, *values: object) -> bool:
        """Returns whether there is such a row."""
        return self._execute(f"update {self._table} set {changes}", f"returning {self._database.dialect.address}", values) is not None

    def _execute(self, head: str, tail: str, values: Sequence[object]) -> Sequence[Any] | None:
        search = f"{head} where {self._column} = ?"
        rows = []
        if self._address is not None:
            rows = self._database.execute(f"{search} and {self._database.dialect.is_at} {tail}", *values, self._key, self._address)
        if not rows:
            rows = self._database.execute(f"{search} {tail}", *values, self._key)
        self._address = rows[0][0] if rows else None
        return rows[0][1:] if rows else None
