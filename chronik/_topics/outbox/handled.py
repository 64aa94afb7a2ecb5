"""The queries on `chronik_outbox_handled`, which has a row for each value that a group has handled in this database (docs/adr/0142).

A handler writes the row in its own transaction. A second delivery waits at that row until the first has committed or rolled back.
"""

from __future__ import annotations

import json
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
FLAG = "default_transaction_read_only"
"""A setting that is on from `is_new` until the transaction ends. It concerns only later transactions, so it has no effect.

PostgreSQL reports each change to the driver, since version 14. So the driver knows without a statement that a transaction is not that of `is_new`.
"""
_WRITE_MARK = f"set_config('chronik.attempt', ?, true) || set_config('{FLAG}', 'on', true)"
_MAKE_DURABLE = "case when current_setting('synchronous_commit') not in ('on', 'remote_apply') then set_config('synchronous_commit', 'on', true) end"
"""With a weaker setting, a crash or failover could undo the commit of a job that is finished."""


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
    xid: int | None = None
    """The transaction of PostgreSQL that has stored the id, if its abort means that the id is missing."""

    @property
    def key(self) -> tuple[str, str, str]:
        return self.group, self.topic, self.id

    def upsert(self, dialect: Dialect, earlier: Sequence[Entry] = ()) -> tuple[str, Sequence[object]]:
        """Return the statement and its parameters. Its row begins with how often the id came before, and `place_of`.

        With a mark, PostgreSQL adds the `xid`. With earlier entries, its last column is `missing_among` them.
        """
        statement = f"""insert into {HANDLED} as own (group_name, topic, id, sent, keep, seen) values (?, ?, ?, ?, ?, {dialect.now_s})
        on conflict (group_name, topic, id) do update set repeats = own.repeats + 1, keep = excluded.keep, seen = excluded.seen
        returning repeats, {place_of(dialect)}"""
        parameters: list[object] = [*self.key, self.sent_s, self.keep_s]
        if dialect is not SQLITE and self.mark:
            settings = f"coalesce({_MAKE_DURABLE}, '') || {_WRITE_MARK}"
            statement += f", case when {settings} is not null then txid_current() end"  # each further column costs the driver time
            parameters.append(self.mark)
        elif dialect is not SQLITE:
            statement += f", {_MAKE_DURABLE}"
        if earlier:
            missing, of_missing = missing_among(dialect, earlier)
            statement += f", {missing}"
            parameters += of_missing
        return statement, tuple(parameters)


def place_of(dialect: Dialect) -> str:
    """Return an expression that tells this table from those of other databases and schemas. For SQLite it is the file, and empty in memory."""
    if dialect is SQLITE:
        return "(select file from pragma_database_list where name = 'main')"
    return f"current_database()::text || ' ' || '{HANDLED}'::regclass::oid::text"


def missing_among(dialect: Dialect, entries: Sequence[Entry]) -> tuple[str, Sequence[object]]:
    """Return an expression and its parameters. Its text lists the indexes of the entries that have no row. All must have one source.

    Above `read committed` the snapshot may be too old, and a read could make other transactions fail. There it looks for aborted transactions,
    and lists `~index` for an entry that it cannot decide.
    """
    parameters = (json.dumps([one.id for one in entries], ensure_ascii=False), entries[0].group, entries[0].topic)
    is_missing = f"(select 1 from {HANDLED} where {_OF_SOURCE} and id = asked.value) is null"  # a join might read all rows of the source
    if dialect is SQLITE:
        return f"(select coalesce(group_concat(asked.key, ' '), '') from json_each(?) as asked where {is_missing})", parameters
    asked = "json_array_elements_text(?::text::json) with ordinality as asked (value, number)"
    indexes = f"(select coalesce(string_agg((number - 1)::text, ' '), '') from {asked} where {is_missing})"
    status = "case when value::bigint <= txid_current() then txid_status(value::bigint) end"  # a number in the future is an error
    verdict = f"case {status} when 'committed' then null when 'aborted' then number - 1 else -number end"
    by_status = f"(select coalesce(string_agg(({verdict})::text, ' '), '') from {asked})"
    expression = f"case when current_setting('transaction_isolation') = 'read committed' then {indexes} else {by_status} end"
    return expression, (*parameters, json.dumps([one.xid for one in entries]))


def select_missing(entries: Sequence[Entry], dialect: Dialect) -> tuple[str, Sequence[object]]:
    """Return `missing_among` as a statement of its own."""
    expression, parameters = missing_among(dialect, entries)
    return f"select {expression}", parameters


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
