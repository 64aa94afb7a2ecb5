"""The arguments of `chronik run` and `chronik outbox`. The result has an `action` that returns an exit code, or says what runs until a signal."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable, Sequence

import chronik
from chronik._topics.outbox import commands, forgetting
from chronik._topics.outbox.status import UNKNOWN
from chronik._topics.outbox.tables import DIALECTS

_URL = f"postgresql://user:password@host/database or sqlite:///path; default: {commands.VARIABLE}"


def parse(words: Sequence[str]) -> argparse.Namespace:
    """`chronik outbox URL` is short for `chronik outbox relay URL`."""
    words = list(words)
    following = words[1] if len(words) > 1 else "://"
    is_short = "://" in following or (following.startswith("--") and following != "--help")
    if words[:1] == ["outbox"] and is_short:
        words.insert(1, "relay")
    try:
        return _parser().parse_args(words)
    except SystemExit as ended:
        is_for_monitor = words[:2] == ["outbox", "status"]
        raise SystemExit(UNKNOWN if ended.code and is_for_monitor else ended.code) from None


def without_reload(arguments: argparse.Namespace) -> list[str]:
    """The words of the same `chronik run`."""
    outbox = [] if arguments.outbox is None else [f"--outbox={arguments.outbox}"]
    metrics = [] if arguments.metrics is None else ["--metrics={}:{}".format(*arguments.metrics)]
    port = [] if arguments.port is None else ["--port={}:{}".format(*arguments.port)]
    drain = [] if arguments.drain is None else [f"--drain={arguments.drain:f}"]
    concurrency = [] if arguments.concurrency is None else [f"--concurrency={arguments.concurrency}"]
    return ["run", "--log-level", arguments.log_level, *outbox, *metrics, *port, *drain, *concurrency, *arguments.targets]


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="chronik")
    parser.add_argument("--version", action="version", version=chronik.__version__)
    parser.set_defaults(action=None, targets=[], drain=None, concurrency=None)
    choices = parser.add_subparsers(required=True, metavar="COMMAND", dest="command")
    description = "Run handlers on the cluster in CHRONIK_URL. Ctrl-C or SIGTERM lets the values that have begun finish; a second one stops at once."
    run = choices.add_parser("run", help="run handlers", description=description)
    run.add_argument("targets", nargs="+", metavar="MODULE[:FUNCTION]", help="a module, for all handlers that importing it declares, or one handler")
    run.add_argument("--reload", action="store_true", help="start again when a Python file below this directory changes")
    run.add_argument("--outbox", nargs="?", const="", metavar="URL", help=f"also run the relay of this outbox: {_URL}")
    drain = "after a signal, wait at most so long for the values that have begun, as in 30s, and give the rest back; default: no limit"
    run.add_argument("--drain", type=_seconds, metavar="TIME", help=drain)
    concurrency = "run at most so many calls at once in a process, of all its handlers together; default: only each handler's own limit"
    run.add_argument("--concurrency", type=_calls, metavar="N", help=concurrency)
    _add_options_of_services(run)
    description = "Move the rows that `send(using=...)` has inserted to the cluster in CHRONIK_URL. `chronik outbox URL` runs the relay."
    _add_outbox(choices.add_parser("outbox", help="send from a database's transactions", description=description))
    return parser


def _add_options_of_services(parser: argparse.ArgumentParser) -> None:
    probe = "serve /health, /health/live and /metrics of the handlers and the relay; default host: 127.0.0.1, so write 0.0.0.0:PORT in a container"
    parser.add_argument("--port", type=_address, metavar="[HOST:]PORT", help=probe)
    parser.add_argument("--metrics", type=_address, metavar="[HOST:]PORT", help="serve only the relay's metrics, which --port has, too")
    parser.add_argument(
        "--log-level",
        default="INFO",
        type=str.upper,
        choices=("DEBUG", "INFO", "WARNING", "ERROR"),
        help="the lowest level that is logged; default: INFO",
    )


def _add_outbox(parser: argparse.ArgumentParser) -> None:
    choices = parser.add_subparsers(required=True, metavar="URL | ACTION")

    def add(name: str, action: Callable[[argparse.Namespace], int] | None, text: str) -> argparse.ArgumentParser:
        added = choices.add_parser(name, help=text, description=text)
        added.set_defaults(action=action)
        return added

    relay = add("relay", None, "run the relay; of several, one works and the others stand by")
    relay.add_argument("outbox", nargs="?", default="", metavar="URL", help=_URL)
    _add_options_of_services(relay)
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
        one.add_argument("url", nargs="?", metavar="URL", help=_URL)


def _add_options_of_forget(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--group", required=True, help="the group of the handler")
    parser.add_argument("--topic", help="only in this topic; default: in all")
    chosen = parser.add_mutually_exclusive_group(required=True)
    since = "the values whose records are from this time on: 2027-03-01T09:30Z, or 30m (ago)"
    chosen.add_argument("--since", dest="since_ms", type=forgetting.moment_ms, metavar="TIME", help=since)
    chosen.add_argument("--id", dest="ids", action="append", metavar="ID", help="the value with this `record.id`; may be repeated")
    chosen.add_argument("--all", action="store_true", help="all values")
    parser.add_argument("--dry-run", action="store_true", help="only count them")


def _seconds(text: str) -> float:
    found = re.fullmatch(r"(\d{1,6}(?:\.\d+)?)([smh]?)", text)
    if found is None:
        raise argparse.ArgumentTypeError(f"{text!r} is not a time; write it as in 30s, 5m or 1h")
    return float(found[1]) * {"m": 60, "h": 3600}.get(found[2], 1)


def _calls(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of calls; write 1 or more, or leave the flag out for no limit")
    return int(text)


def _address(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    if not port.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a port, or host:port")
    return host.strip("[]") or "127.0.0.1", int(port)
