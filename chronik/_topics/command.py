"""The command `chronik run`: imports an application, and runs its handlers until a signal arrives."""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import signal
import sys
from importlib import import_module
from typing import NoReturn

import chronik
from chronik._topics.errors import TopicError
from chronik._topics.handlers import Handler, declared, handlers_of
from chronik._topics.reloading import STOP_SIGNALS, run_with_reload
from chronik._topics.running import WATCH_S, Running, working
from chronik._topics.worker import Worker

log = logging.getLogger("chronik")
FAILED, USAGE = 1, 2


def main() -> NoReturn:
    """Run the command of this process, and exit."""
    arguments = _parser().parse_args()
    if arguments.reload:
        sys.exit(run_with_reload([sys.executable, "-m", "chronik._topics.command", "run", "--log-level", arguments.log_level, *arguments.targets]))
    sys.path.insert(0, os.getcwd())
    try:
        handlers = _load(arguments.targets)
    except TopicError as error:
        _exit(USAGE, error)
    logging.basicConfig(level=arguments.log_level, format="%(asctime)s %(levelname)s %(name)s: %(message)s")  # unless the application has
    log.setLevel(arguments.log_level)
    try:
        asyncio.run(_serve(handlers, _Signals()))
    except TopicError as error:
        _exit(FAILED, error)
    log.info("Stopped")
    sys.exit(0)


def _parser() -> argparse.ArgumentParser:
    description = "Runs applications on Chronik. `chronik-server` runs the broker, and `kraft-ctl` manages it."
    parser = argparse.ArgumentParser(prog="chronik", description=description)
    parser.add_argument("--version", action="version", version=chronik.__version__)
    description = "Run handlers on the cluster in CHRONIK_URL. Ctrl-C or SIGTERM lets the values that have begun finish; a second one stops at once."
    run = parser.add_subparsers(required=True, metavar="COMMAND").add_parser("run", help="run handlers", description=description)
    run.add_argument("targets", nargs="+", metavar="MODULE[:FUNCTION]", help="a module, for all handlers that importing it declares, or one handler")
    run.add_argument("--reload", action="store_true", help="start again when a Python file below this directory changes")
    run.add_argument("--log-level", default="INFO", type=str.upper, choices=("DEBUG", "INFO", "WARNING", "ERROR"), help="default: INFO")
    return parser


def _load(targets: list[str]) -> list[Handler]:
    """An error in the application itself keeps its traceback."""
    if os.environ.get("DJANGO_SETTINGS_MODULE"):
        import_module("django").setup()
    functions: list[object] = []
    for target in sorted(targets, key=lambda one: ":" in one):  # whole modules first, which take all that is declared by then
        path, _, function = target.partition(":")
        name = os.path.normpath(path).removesuffix(".py").replace(os.sep, ".")
        module = _import(name, path)
        if function and not hasattr(module, function):
            raise TopicError(f"module {name} has no {function}")
        functions += [getattr(module, function)] if function else [one.function for one in declared]
    return handlers_of(functions)


def _import(name: str, path: str) -> object:
    missing = TopicError(f"there is no module {path} in {os.getcwd()}, and none is installed; name it as you would import it")
    if not name or name.startswith("."):
        raise missing
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if f"{name}.".startswith(f"{error.name}."):
            raise missing from None
        raise


class _Signals:
    """Notes the signals that stop the process. One that is repeated ends it at once; the jobs then go to other processes."""

    def __init__(self) -> None:
        self.received: set[int] = set()
        self._before = {number: signal.signal(number, self._receive) for number in STOP_SIGNALS}
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._restore)

    def _restore(self) -> None:
        """The children of a handler must obey signals: multiprocessing ends them with SIGTERM."""
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _receive(self, number: int, _frame: object) -> None:
        if number in self.received:
            os._exit(FAILED)
        self.received.add(number)


async def _serve(handlers: list[Handler], signals: _Signals) -> None:
    workers = list(map(Worker, handlers))
    async with working(workers):
        watch = asyncio.create_task(Running(workers).wait())
        while not signals.received and not watch.done():
            await asyncio.wait([watch], timeout=WATCH_S)
        if watch.done():
            watch.result()
        watch.cancel()


def _exit(code: int, error: TopicError) -> NoReturn:
    print(f"error: {error}", file=sys.stderr)
    sys.exit(code)


if __name__ == "__main__":
    main()
