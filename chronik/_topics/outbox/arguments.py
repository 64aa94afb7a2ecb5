"""The actions of `chronik outbox`, and their arguments."""

from __future__ import annotations

import argparse
from collections.abc import Callable

from chronik._topics.outbox import URL_HELP, commands, forgetting
from chronik._topics.outbox.tables import DIALECTS


def add_actions(parser: argparse.ArgumentParser) -> argparse.ArgumentParser:
    """Return the parser of the relay, which shares further options with `chronik run`."""
    choices = parser.add_subparsers(required=True, metavar="URL | ACTION")

    def add(name: str, action: Callable[[argparse.Namespace], int] | None, text: str) -> argparse.ArgumentParser:
        added = choices.add_parser(name, help=text, description=text)
        added.set_defaults(action=action)
        return added

    relay = add("relay", None, "run the relay; of several, one works and the others stand by")
    relay.add_argument("outbox", nargs="?", default="", metavar="URL", help=URL_HELP)
    create = add("create", commands.create, "create the tables, or update those of an earlier release")
    sql = add("sql", commands.print_sql, "print the SQL that creates or updates the tables")
    sql.add_argument("database", nargs="?", default="postgresql", choices=DIALECTS, help="the kind of database; default: postgresql")
    status = add("status", commands.print_status, "show the waiting rows; exits with 0 (OK), 1 (warning), 2 (critical) or 3 (unknown)")
    status.add_argument("--max-age", type=float, default=60, metavar="SECONDS", help="a row that waits longer is critical; default: 60")
    status.add_argument("--json", action="store_true", help="print one JSON object")
    status.add_argument("--own-schema", action="store_true", help="ignore the outboxes in other schemas")
    retry = add("retry", commands.retry, "send the rows that are set aside again")
    retry.add_argument("--row", dest="rows", type=int, action="append", metavar="ID", help="only this row; may be repeated")
    discard = add("discard", commands.discard, "delete rows that are set aside, so that the later ones with their keys are sent")
    chosen = discard.add_mutually_exclusive_group(required=True)
    chosen.add_argument("--row", dest="rows", type=int, action="append", metavar="ID", help="this row; may be repeated")
    chosen.add_argument("--all", action="store_true", help="all rows that were refused")
    adopt = add("adopt", commands.adopt, "let the outbox belong to the cluster in CHRONIK_URL, after a move or in a copy of the database")
    prune = add("prune", forgetting.prune, "delete the expired ids of handled values now; the relay does that every six hours")
    forget = add("forget", forgetting.forget, "delete ids of handled values, so that `is_new` is true again in a replay")
    _add_options_of_forget(forget)
    for one in (prune, forget, create, status, retry, discard, adopt):
        one.add_argument("url", nargs="?", metavar="URL", help=URL_HELP)
    return relay


def _add_options_of_forget(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--group", required=True, help="the group of the handler")
    parser.add_argument("--topic", help="only in this topic; default: in all")
    chosen = parser.add_mutually_exclusive_group(required=True)
    since = "the values whose records are from this time on: 2027-03-01T09:30Z, or 30m (ago)"
    chosen.add_argument("--since", dest="since_ms", type=forgetting.moment_ms, metavar="TIME", help=since)
    chosen.add_argument("--id", dest="ids", action="append", metavar="ID", help="the value with this `record.id`; may be repeated")
    chosen.add_argument("--all", action="store_true", help="all values")
    parser.add_argument("--dry-run", action="store_true", help="only count them")
