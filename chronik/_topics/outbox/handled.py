"""The queries on `chronik_outbox_handled`, which has a row for each value that a group has handled in this database (docs/adr/0142).

A handler writes the row in its own transaction. A second delivery waits at that row until the first has committed or rolled back.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from chronik._topics.outbox.tables import HANDLED, SQLITE, Dialect

if TYPE_CHECKING:
    from chronik._topics.outbox.database import Database

PORTION_ROWS = 5000
"""A transaction looks at no more, so that it keeps no handler waiting."""
_OF_SOURCE = "group_name = ? and topic = ?"
HAS_ID = f"select 1 from {HANDLED} where {_OF_SOURCE} and id = ?"
READ_MARK = "select current_setting('chronik.attempt', true)"
_WRITE_MARK = "set_config('chronik.attempt', ?, true)"
_MAKE_DURABLE = "case when current_setting('synchronous_commit') not in ('on', 'remote_apply') then set_config('synchronous_commit', 'on', true) end"
"""With a weaker setting, a crash or failover could undo the commit of a job that is finished."""
_DATABASE_FILE = "(select file from pragma_database_list where name = 'main')"


class Source(NamedTuple):
    """A topic as one group handles it. Ids are unique within it."""

    group: str
    topic: str


class Condition(NamedTuple):
    """A part of a `where` clause, and its parameters."""

    text: str
    parameters: Sequence[object] = ()


class Entry(NamedTuple):
    """What `is_new` stores."""

    group: str
    topic: str
    id: str
    sent_s: float
    keep_s: float
    mark: str = ""
    """The name of the handler's attempt. PostgreSQL keeps it until the transaction ends, or the id is rolled back."""

    @property
    def key(self) -> tuple[str, str, str]:
        return self.group, self.topic, self.id

    def upsert(self, dialect: Dialect) -> tuple[str, Sequence[object]]:
        """Return the statement and its parameters. Its row begins with how often the id came before, and SQLite's file."""
        statement = f"""insert into {HANDLED} as own (group_name, topic, id, sent, keep, seen) values (?, ?, ?, ?, ?, {dialect.now_s})
        on conflict (group_name, topic, id) do update set repeats = own.repeats + 1, keep = excluded.keep, seen = excluded.seen
        returning repeats"""
        parameters = (*self.key, self.sent_s, self.keep_s)
        if dialect is SQLITE:
            return f"{statement}, {_DATABASE_FILE}", parameters
        return f"{statement}, null, {_WRITE_MARK}, {_MAKE_DURABLE}", (*parameters, self.mark)


class Handled:
    """Lists, renews and deletes the rows, for the relay and the commands. Raises DatabaseError."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def exists(self) -> bool:
        """The tables of 0.5.0 lack it."""
        return bool(self._database.execute(self._database.dialect.exists, HANDLED))

    def now_s(self) -> float:
        return float(self._database.execute(f"select {self._database.dialect.now_s}")[0][0])

    def sources(self) -> Iterator[Source]:
        """It takes one step in the index for each."""
        following = f"select group_name, topic from {HANDLED} where (group_name, topic) > (?, ?) order by group_name, topic limit 1"
        source = Source("", "")
        while True:
            found = self._database.execute(following, *source)
            if not found:
                return
            source = Source(*found[0])
            yield source

    def renew(self, source: Source, ids: Sequence[str]) -> None:
        """Keep the rows of these ids as if their values had just been handled."""
        if not ids:
            return
        marks = ", ".join("?" * len(ids))
        statement = f"update {HANDLED} set seen = {self._database.dialect.now_s} where {_OF_SOURCE} and id in ({marks})"
        self._database.execute(statement, *source, *ids)

    def delete(self, source: Source, condition: Condition, dry_run: bool = False) -> int:
        """Return the number of rows that meet the condition. It walks the primary key, because a second index would cost each handler."""
        end_of_portion = f"select max(id) from (select id from {HANDLED} where {_OF_SOURCE} and id > ? order by id limit {PORTION_ROWS}) as portion"
        rows = f"from {HANDLED} where {_OF_SOURCE} and id > ? and id <= ? and {condition.text}"
        statement = f"select 1 {rows}" if dry_run else f"delete {rows} returning 1"
        count = 0
        after = ""
        while True:
            with self._database.transaction():
                last = self._database.execute(end_of_portion, *source, after)[0][0]
                if last is None:
                    return count
                count += len(self._database.execute(statement, *source, after, last, *condition.parameters))
            after = last
