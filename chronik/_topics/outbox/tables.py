"""The tables of the outbox, and the pieces of SQL in which the two databases differ."""

from __future__ import annotations

from typing import NamedTuple

INSERT = "insert into chronik_outbox (topic, key, value, headers, value_schema) values (?, ?, ?, ?, ?)"
NewRow = tuple[str, bytes | None, bytes | None, str | None, str | None]
CREATE_ADVICE = "Create the outbox's tables with `chronik outbox create`, or with chronik.create_outbox in a migration"
KEY_PREFIX = "1, 200"
"""The part of a key that is indexed. PostgreSQL limits the size of an index entry."""
TABLES = ("chronik_outbox", "chronik_outbox_plan", "chronik_outbox_relay")
HANDLED = "chronik_outbox_handled"
"""The table of `Record.is_new`. The relay works without it."""


class Update(NamedTuple):
    """A change since the first release of the tables. It may be repeated, and makes no writer wait.

    Two are queries. `is_missing` has a row until the change is made, and `is_needed` only if this user may make it.
    """

    is_missing: str
    is_needed: str
    statement: str


class Dialect(NamedTuple):
    """`now_s`, `created_s`: Unix times. `ids`: a condition on `id`, whose parameter is a JSON array.

    `exists`: a query that has a row if its parameter names a table or index. `address`: the physical place of a row, and `is_at` a condition on it.
    """

    name: str
    row_id: str
    binary: str
    created: str
    storage: str
    now_s: str
    created_s: str
    ids: str
    exists: str
    address: str
    is_at: str
    for_update: str
    updates: tuple[Update, ...] = ()

    def statements(self) -> list[str]:
        """They create the tables, or update those of any earlier release."""
        return [*self.creation().values(), *(update.statement for update in self.updates)]

    def creation(self) -> dict[str, str]:
        """The statements that create the tables and indexes, by their names."""
        statements = [
            f"""create table if not exists chronik_outbox (
    id {self.row_id},
    topic varchar(249) not null,
    key {self.binary},
    value {self.binary},
    headers text,
    value_schema text,
    created {self.created},
    error text
){self.storage}""",
            "create index if not exists chronik_outbox_waiting on chronik_outbox (topic, id) where error is null",
            f"create index if not exists chronik_outbox_aside on chronik_outbox (topic, substr(key, {KEY_PREFIX})) where error is not null",
            """create table if not exists chronik_outbox_plan (
    topic varchar(249) primary key,
    plan text not null,
    made double precision not null,
    newest double precision not null
)""",
            """create table if not exists chronik_outbox_relay (
    id integer primary key,
    owner text not null,
    token text not null,
    renewed double precision not null,
    is_offered boolean not null,
    problem text
)""",
        ]
        return {statement.split()[5]: statement for statement in statements}


def _with_handled(is_missing: str, may_create: str) -> Update:
    """`is_missing`, `may_create`: conditions. `sent` is the record's Unix time, and the row expires `keep` seconds after `seen`."""
    statement = f"""create table if not exists {HANDLED} (
    group_name varchar(249) not null,
    topic varchar(249) not null,
    id varchar(255) not null,
    sent double precision not null,
    seen double precision not null,
    keep double precision not null,
    repeats integer not null default 0,
    primary key (group_name, topic, id)
)"""
    return Update(f"select 1 where {is_missing}", f"select 1 where {is_missing} and {may_create}", statement)


def _never_truncated(table: str) -> Update:
    """Vacuum truncates under an exclusive lock, which makes writers wait, and ends queries and dumps on a standby."""
    is_missing = f"select 1 from pg_class where oid = to_regclass('{table}') and relkind = 'r' and strpos(concat(reloptions), 'vacuum_truncate') = 0"
    return Update(
        is_missing,
        f"{is_missing} and pg_has_role(relowner, 'usage')",
        f"alter table {table} set (vacuum_truncate = false, toast.vacuum_truncate = false)",
    )


POSTGRESQL = Dialect(
    name="postgresql",
    row_id="bigint generated always as identity primary key",
    binary="bytea",
    created="timestamptz not null default clock_timestamp()",
    storage=" with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000)",
    now_s="date_part('epoch', clock_timestamp())",
    created_s="date_part('epoch', created)",
    ids="id = any(translate(?, '[]', '{}')::bigint[])",
    exists="select 1 where to_regclass(?) is not null",
    address="ctid::text",
    is_at="ctid = ?::text::tid",
    for_update="for update",
    updates=(
        _with_handled(f"to_regclass('{HANDLED}') is null", "has_schema_privilege(current_schema(), 'create')"),
        *map(_never_truncated, (*TABLES, HANDLED)),
    ),
)
_SQLITE_NOW_S = "((julianday('now') - 2440587.5) * 86400)"
SQLITE = Dialect(
    name="sqlite",
    row_id="integer primary key autoincrement",
    binary="blob",
    created=f"real not null default {_SQLITE_NOW_S}",
    storage="",
    now_s=_SQLITE_NOW_S,
    created_s="cast(created as real)",
    ids="id in (select value from json_each(?))",
    exists="select 1 from sqlite_master where name = ?",
    address="rowid",
    is_at="rowid = ?",
    for_update="",
    updates=(_with_handled(f"not exists (select 1 from sqlite_master where name = '{HANDLED}')", "true"),),
)
DIALECTS = {one.name: one for one in (POSTGRESQL, SQLITE)}


def styled(statement: str, style: str) -> str:
    """`statement`, whose parameters are question marks, in one of the DB-API's styles, or SQLAlchemy's `numeric_dollar`."""
    if style == "qmark":
        return statement
    if style != "numeric_dollar":
        return statement.replace("?", "%s")
    first, *others = statement.split("?")
    return first + "".join(f"${number}{text}" for number, text in enumerate(others, 1))


def printable(text: str) -> str:
    """A reason can quote a user's value. Escaped, it is safe in a terminal, and in PostgreSQL, which refuses NUL."""
    return text if text.isprintable() else ascii(text)[1:-1]
