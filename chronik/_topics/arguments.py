"""The arguments of `chronik run` and `chronik outbox`. The result has an `action` that returns an exit code, or says what runs until a signal.

The parent of `chronik run` reads them, too, and must stay small. So the outbox is imported only for its own command.
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence

import chronik
from chronik._topics.outbox import URL_HELP
from chronik._values.size import read_size

PROCESSES_MAX = 256
_CLUSTER_FLAGS = ("-b", "--bootstrap-server", "--context", "-a", "--admin", "--user", "--tls-ca", "--command-config")
"""Flags with which the other commands name a cluster. An application names its own, so these could not be relied on."""


def parse(words: Sequence[str]) -> argparse.Namespace:
    """`chronik outbox URL` is short for `chronik outbox relay URL`."""
    words = list(words)
    following = words[1] if len(words) > 1 else "://"
    is_short = "://" in following or (following.startswith("--") and following != "--help")
    if words[:1] == ["outbox"] and is_short:
        words.insert(1, "relay")
    try:
        parser = _parser(with_outbox=words[:1] == ["outbox"])
        _refuse_cluster_flags(parser, words)
        return parser.parse_args(words)
    except SystemExit as ended:
        is_for_monitor = words[:2] == ["outbox", "status"]
        if not ended.code or not is_for_monitor:
            raise
        from chronik._topics.outbox.status import UNKNOWN

        raise SystemExit(UNKNOWN) from None


def _refuse_cluster_flags(parser: argparse.ArgumentParser, words: list[str]) -> None:
    for flag in (word.partition("=")[0] for word in words):
        if flag in _CLUSTER_FLAGS:
            advice = "like your application, it takes the cluster and the login from a variable; set CHRONIK_URL=chronik://HOST:PORT"
            parser.exit(2, f"error: `chronik {words[0]}` has no {flag}: {advice}, or chroniks://USER:PASSWORD@HOST:PORT with TLS\n")


def _parser(with_outbox: bool) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="chronik")
    parser.add_argument("--version", action="version", version=chronik.__version__)
    parser.set_defaults(action=None, targets=[], drain=None, concurrency=None)
    choices = parser.add_subparsers(required=True, metavar="COMMAND", dest="command")
    description = "Run handlers on the cluster in CHRONIK_URL. Ctrl-C or SIGTERM lets the values that have begun finish; a second one stops at once."
    run = choices.add_parser("run", help="run handlers", description=description)
    run.add_argument("targets", nargs="+", metavar="MODULE[:FUNCTION]", help="a module, for all handlers that importing it declares, or one handler")
    processes = "run so many processes, and replace one that dies or has a call past its timeout; default: one, which nobody replaces"
    run.add_argument("--processes", type=_processes, metavar="N", help=processes)
    memory = "replace a process that takes more, as in 1GB, once its calls have finished; without --processes there is one"
    run.add_argument("--max-memory", type=_size_bytes, metavar="SIZE", help=memory)
    run.add_argument("--reload", action="store_true", help="start again when a Python file below this directory changes")
    run.add_argument("--outbox", nargs="?", const="", metavar="URL", help=f"also run the relay of this outbox: {URL_HELP}")
    drain = "after a signal, wait at most so long for the values that have begun, as in 30s, and give the rest back; default: no limit"
    run.add_argument("--drain", type=_seconds, metavar="TIME", help=drain)
    concurrency = "run at most so many calls at once in a process, of all its handlers together; default: only each handler's own limit"
    run.add_argument("--concurrency", type=_calls, metavar="N", help=concurrency)
    _add_options_of_services(run)
    description = "Move the rows that `send(using=...)` has inserted to the cluster in CHRONIK_URL. `chronik outbox URL` runs the relay."
    outbox = choices.add_parser("outbox", help="send from a database's transactions", description=description)
    if with_outbox:
        from chronik._topics.outbox.arguments import add_actions

        _add_options_of_services(add_actions(outbox))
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


def _processes(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= PROCESSES_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of processes; write one from 1 to {PROCESSES_MAX}")
    return int(text)


def _size_bytes(text: str) -> int:
    try:
        size_bytes = read_size(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if size_bytes < 2**20:
        raise argparse.ArgumentTypeError(f"no process fits into {text!r}; write the size with its unit, as in 512MB or 1GB")
    return size_bytes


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
