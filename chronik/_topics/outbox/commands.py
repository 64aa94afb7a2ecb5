"""The subcommands of `chronik outbox`, apart from running the relay. Each returns its exit code."""

from __future__ import annotations

import argparse
import dataclasses
import json
import os
import sys
from itertools import chain

from chronik._cluster.sources import warn_of_operators_cluster
from chronik._topics.errors import TopicError, translated
from chronik._topics.link import Link, link_to
from chronik._topics.outbox import VARIABLE, status
from chronik._topics.outbox.database import Database, open_database
from chronik._topics.outbox.home import Home, record_home
from chronik._topics.outbox.inspection import OUTDATED, inspect_for_relay, is_outdated
from chronik._topics.outbox.lease import end_tenure
from chronik._topics.outbox.relay import CLUSTER
from chronik._topics.outbox.tables import DIALECTS, printable
from chronik._topics.outbox.tenants import other_schemas
from chronik._topics.outbox.using import Connection, create_missing

STATEMENT_S = 60
"""Longer than the relay's, because a command may read the whole backlog."""
_VERDICTS = ("OK", "WARNING", "CRITICAL", "UNKNOWN")


def url_of(given: str | None) -> str:
    url = given or os.environ.get(VARIABLE)
    if not url:
        raise TopicError(f"name the database, as in postgresql://user:password@host/database, or set {VARIABLE}")
    return url


def _opened(arguments: argparse.Namespace, may_create: bool = False) -> Database:
    return open_database(url_of(arguments.url), may_create, STATEMENT_S)


def create(arguments: argparse.Namespace) -> int:
    with _opened(arguments, may_create=True) as database, database.transaction():
        create_missing(Connection(database.dialect, lambda statement, parameters: database.execute(statement, *chain(*parameters))))
        others = other_schemas(database)
        result = f"The outbox's tables exist, but {OUTDATED}" if is_outdated(database) else "The outbox's tables exist, and are up to date"
    print(result, *status.schema_notes(others), sep="\n")
    return 0


def link_of_command() -> Link:
    """Return the link to the cluster in CHRONIK_URL, after a warning if the user may mean another one."""
    warn_of_operators_cluster(lambda text: print(f"warning: {text}", file=sys.stderr))
    return link_to(CLUSTER)


def adopt(arguments: argparse.Namespace) -> int:
    link = link_of_command()
    with _opened(arguments) as database:
        inspect_for_relay(database)
        with translated(), link.client() as client:
            home = Home.of(link, client)
        with database.transaction():
            end_tenure(database)
            record_home(database, home)
    print(f"The outbox now belongs to the cluster {home}")
    return 0


def print_sql(arguments: argparse.Namespace) -> int:
    print(*(f"{statement};" for statement in DIALECTS[arguments.database].statements()), sep="\n")
    return 0


def print_status(arguments: argparse.Namespace) -> int:
    try:
        with _opened(arguments) as database:
            found = status.read_status(database, with_others=not arguments.own_schema)
    except TopicError as error:
        print(json.dumps({"verdict": "UNKNOWN", "reason": str(error)}) if arguments.json else f"UNKNOWN: {error}")
        return status.UNKNOWN
    code, reason = found.verdict(arguments.max_age)
    if arguments.json:
        totals = {"waiting": found.waiting, "oldest_seconds": found.oldest_seconds, "set_aside": found.set_aside}
        print(json.dumps({"verdict": _VERDICTS[code], "reason": reason, **totals, **dataclasses.asdict(found)}))
        return code
    print(f"{_VERDICTS[code]}: {found.waiting} waiting, {found.set_aside} set aside; {printable(reason)}")
    for line in found.lines():
        print(printable(line))
    return code


def retry(arguments: argparse.Namespace) -> int:
    with _opened(arguments) as database:
        print(f"Rows released for another attempt: {status.retry(database, arguments.rows or [])}")
    return 0


def discard(arguments: argparse.Namespace) -> int:
    with _opened(arguments) as database:
        print(f"Rows that are deleted: {status.discard(database, arguments.rows or [])}")
    return 0
