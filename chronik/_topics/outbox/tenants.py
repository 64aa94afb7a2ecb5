"""The outboxes in the database's other schemas, such as those of tenants. A relay serves only one, so nobody may be sending the rest."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from chronik._topics.outbox.database import Database
from chronik._topics.outbox.lease import has_relay_sql
from chronik._topics.outbox.tables import POSTGRESQL

_OTHERS = """select own.relnamespace::regnamespace::text, own.relkind = 'r' and pg_relation_size(own.oid) = 0,
    has_schema_privilege(own.relnamespace, 'usage') and has_table_privilege(own.oid, 'select') and has_table_privilege(relay.oid, 'select')
    and not row_security_active(own.oid)
from pg_class as own left join pg_class as relay on relay.relnamespace = own.relnamespace and relay.relname = 'chronik_outbox_relay'
where own.relname = 'chronik_outbox' and own.relkind in ('r', 'p') and own.relpersistence <> 't' and not pg_table_is_visible(own.oid)
order by 1"""
"""For each: its schema, quoted by the database; whether it never had a row; and whether this user may read it."""


@dataclass
class OtherOutbox:
    """`waiting`: None if it cannot be read."""

    schema: str
    waiting: int | None
    oldest_seconds: float = 0.0
    has_relay: bool = False
    set_aside: int = 0

    @property
    def is_unserved(self) -> bool:
        return bool(self.waiting) and not self.has_relay


def other_schemas(database: Database) -> list[str]:
    return [schema for schema, _, _ in database.execute(_OTHERS)] if database.dialect is POSTGRESQL else []


def other_outboxes(database: Database) -> Iterator[OtherOutbox]:
    """Those that may have rows."""
    if database.dialect is not POSTGRESQL:
        return
    for schema, is_unused, is_readable in database.execute(_OTHERS):
        if not is_unused:
            yield _read(database, schema) if is_readable else OtherOutbox(schema, None)


def _read(database: Database, schema: str) -> OtherOutbox:
    has_relay = f"exists (select from {schema}.chronik_outbox_relay where {has_relay_sql(POSTGRESQL)})"
    age_s = f"coalesce({POSTGRESQL.now_s} - min({POSTGRESQL.created_s}) filter (where error is null), 0)"
    (found,) = database.execute(f"select count(*) filter (where error is null), {age_s}, {has_relay}, count(error) from {schema}.chronik_outbox")
    return OtherOutbox(schema, *found)
