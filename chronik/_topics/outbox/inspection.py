"""Finds settings of the database under which the relay would miss rows, or send them twice. It changes nothing."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from chronik._topics.outbox.database import Database, DatabaseError
from chronik._topics.outbox.tables import POSTGRESQL, TABLES

OUTDATED = (
    "an earlier release has made the tables, so is_new may lack its own, and PostgreSQL's vacuum can end queries on a standby; "
    "run `chronik outbox create` as their owner"
)

_COMMANDS = {"select": "r", "update": "w", "delete": "d"}
_POLICIES = """select polcmd::text, polpermissive, pg_get_expr(polqual, polrelid) = 'true' from pg_policy
where polrelid = ?::text::regclass and polqual is not null
and exists (select from unnest(polroles) as one where case when one = 0 then true else pg_has_role(one, 'usage') end)"""
"""Those that apply to this user: the command, whether it permits or restricts, and whether it lets all rows pass."""
_IS_SUBSCRIBED = """select 1 from pg_subscription_rel where srrelid = 'chronik_outbox'::regclass and exists (
    select from pg_subscription where subenabled and subdbid = (select oid from pg_database where datname = current_database()))"""


def check_rights(database: Database) -> None:
    """Fails on a standby, or if the user lacks a right."""
    with database.transaction():
        database.execute("insert into chronik_outbox_plan select * from chronik_outbox_plan where false")
        for table, column in zip(TABLES, ("error", "plan", "problem"), strict=True):
            database.execute(f"update {table} set {column} = {column} where false")
            database.execute(f"delete from {table} where false")


def inspect_for_relay(database: Database) -> str | None:
    """Raises DatabaseError if no relay may work here. Returns a doubt for the status, if there is one."""
    if database.dialect is not POSTGRESQL:
        return None
    with database.transaction():
        if database.execute(_IS_SUBSCRIBED):
            raise DatabaseError(
                "this outbox is a logical replica, whose rows the publisher's relay sends; run the relay there, or disable the subscription first",
                is_final=True,
            )
        return _inspect_policies(database, TABLES, _COMMANDS)


def inspect_for_status(database: Database) -> str | None:
    """Raises DatabaseError if this user sees no rows. Returns a doubt, if there is one."""
    if database.dialect is not POSTGRESQL:
        return None
    return _inspect_policies(database, ("chronik_outbox", "chronik_outbox_relay"), ("select",))


def is_outdated(database: Database) -> bool:
    return any(database.execute(update.is_missing) for update in database.dialect.updates)


def _inspect_policies(database: Database, tables: Sequence[str], commands: Collection[str]) -> str | None:
    """Row-level security hides rows without an error. Whether a condition hides any cannot be seen from behind it."""
    doubt = None
    secured = "select one, quote_ident(current_user) from unnest(?::text[]) as one where row_security_active(one)"
    for table, user in database.execute(secured, list(tables)):
        advice = f"run: create policy chronik_relay on {table} to {user} using (true)"
        policies = database.execute(_POLICIES, table)
        for command in commands:
            applying = [(permits, passes_all) for code, permits, passes_all in policies if code in ("*", _COMMANDS[command])]
            permitting = [passes_all for permits, passes_all in applying if permits]
            restricting = [passes_all for permits, passes_all in applying if not permits]
            if not permitting:
                raise DatabaseError(f"row-level security lets {user} {command} no row of {table}; {advice}", is_final=True)
            if not all(restricting):
                doubt = f"a restrictive policy may hide rows of {table} from {user}; exempt that user from it"
            elif not any(permitting):
                doubt = f"row-level security may hide rows of {table} from {user}; {advice}"
    return doubt
