"""`chronik run` and `chronik outbox`: runs the handlers of an application, the relay of an outbox, or both, until a signal arrives."""

from __future__ import annotations

import argparse
import asyncio
import atexit
import gc
import logging
import os
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from importlib import import_module
from typing import Any, NoReturn

from chronik import _extras
from chronik._clock import monotonic
from chronik._cluster.sources import warn_of_operators_cluster
from chronik._topics.arguments import parse
from chronik._topics.errors import TopicError
from chronik._topics.failures import enable_log
from chronik._topics.handlers import Handler, declared, handlers_of
from chronik._topics.hooks import inside_lifespans
from chronik._topics.outbox.commands import url_of
from chronik._topics.outbox.finished import auditing
from chronik._topics.outbox.relay import Relay
from chronik._topics.port import open_ports
from chronik._topics.probe import probes_of
from chronik._topics.processes import rules
from chronik._topics.processes.guard import Guard
from chronik._topics.processes.link import link_to_parent
from chronik._topics.processes.logs import set_up_log
from chronik._topics.processes.rules import EXIT_S, FAILED, USAGE, stop_signals
from chronik._topics.processes.stopping import Interruption, Stop
from chronik._topics.processes.supervised import Supervised
from chronik._topics.running import WATCH_S, wait_for_failure, working
from chronik._topics.schedules.workers import worker_for
from chronik._topics.worker import Worker

log = logging.getLogger("chronik")


def main() -> NoReturn:
    """Run the command in this process, and exit. A parent does not get here: `chronik._command` starts it."""
    arguments = parse(sys.argv[1:])
    try:
        if arguments.action is not None:
            sys.exit(arguments.action(arguments))
        _run(arguments)
    except TopicError as error:
        _exit(FAILED, error)
    except _extras.MissingExtraError as error:
        _exit(USAGE, error)
    except Interruption as interruption:  # Python would take it for Ctrl-C: it would print a traceback, and ignore the code
        sys.exit(interruption.code)
    log.info("Stopped")
    sys.exit(0)


def _run(arguments: argparse.Namespace) -> None:
    service = _Service(arguments)
    sys.path.insert(0, os.getcwd())
    try:
        handlers = _load(arguments.targets) if arguments.targets else []
        _freeze_heap()
        outbox_url = None if arguments.outbox is None else url_of(arguments.outbox)
        if arguments.metrics is not None and outbox_url is None:
            raise TopicError("--metrics serves those of the outbox; add --outbox, or use --port for those of the handlers")
    except TopicError as error:
        _exit(USAGE, error)
    set_up_log(arguments.log_level)
    log.setLevel(arguments.log_level)
    enable_log()
    warn_of_operators_cluster(log.warning)
    _warn_of_shared_queues(handlers)
    service.run(handlers, None if outbox_url is None else Relay(outbox_url))


def _warn_of_shared_queues(handlers: list[Handler]) -> None:
    chosen = {handler.queue: handler for handler in handlers}
    for other in declared:
        handler = chosen.get(other.queue, other)
        if handler is not other:
            text = "%s and %s both handle topic %s in group %s. If both run, each gets only some values; give each its own group"
            log.warning(text, handler.name, other.name, other.topic, other.group.name)


def _load(targets: list[str]) -> list[Handler]:
    """An error in the application itself keeps its traceback."""
    if os.environ.get("DJANGO_SETTINGS_MODULE"):
        import_module("django").setup()
    functions: list[object] = []
    for target in sorted(targets, key=lambda one: ":" in one):  # whole modules first, which take all that is declared by then
        path, _, function = target.partition(":")
        name = os.path.normpath(path).removesuffix(".py").replace(os.sep, ".")
        module = _import(name, path)
        if name == "chronik.django":  # it declares the handlers of its queues only on request
            functions += module.handlers(function) if function else module.handlers()
            continue
        if function and not hasattr(module, function):
            raise TopicError(f"module {name} has no {function}")
        functions += [getattr(module, function)] if function else [one.function for one in declared]
    return handlers_of(functions)


def _freeze_heap() -> None:
    """Let the garbage collector skip what the imports have created. Calls that wait would make it scan all that again and again."""
    gc.collect()
    gc.freeze()
    atexit.register(gc.unfreeze)  # the exit must still flush the files that modules have open


def _import(name: str, path: str) -> Any:
    missing = TopicError(f"there is no module {path} in {os.getcwd()}, and none is installed; name it as you would import it")
    if not name or name.startswith("."):
        raise missing
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if f"{name}.".startswith(f"{error.name}."):
            raise missing from None
        raise


class _Service:
    """Runs the workers and the relay of this process until it stops.

    Make it before the application is imported. It starts no thread or process until `run`, because that import may patch `threading` or fork.
    """

    def __init__(self, arguments: argparse.Namespace) -> None:
        self._link = link_to_parent()
        self._arguments = arguments
        self._stop = Stop(arguments.drain)
        self._guard: Guard | None = None
        self._supervised: Supervised | None = None
        self._workers: list[Worker] = []
        self._drain: asyncio.Task[None] | None = None

    def run(self, handlers: list[Handler], relay: Relay | None) -> None:
        self._stop.listen(stop_signals(with_hangup=self._link is not None))
        if self._link is None:
            asyncio.run(self._serve(handlers, relay))
            return
        runner = asyncio.Runner()
        try:
            runner.run(self._serve(handlers, relay))
        finally:
            if self._has_unfinished_calls():
                self._stop.leave_calls()
            else:
                runner.close()  # it would wait for a coroutine that is stuck

    async def _serve(self, handlers: list[Handler], relay: Relay | None) -> None:
        arguments = self._arguments
        self._workers = list(map(worker_for, handlers))
        probes = probes_of(self._workers, relay)
        if self._workers:  # a relay alone runs no code of an application
            self._guard = Guard(self._workers, self._stop, self._link, is_binding=bool(arguments.processes or arguments.max_memory))
            probes = self._guard.extended(probes)
        if self._link is None:
            open_ports(arguments, probes)
        else:
            self._supervised = Supervised(self._link, self._stop, self._workers, probes, arguments)
        try:
            async with _relaying(relay) as watched, AsyncExitStack() as stack:
                with self._stop.ending_start():
                    await self._start(stack)
                try:
                    await self._wait_for_end(watched)
                finally:
                    self._drain = asyncio.create_task(self._limit_drain())
        except asyncio.CancelledError:
            if not self._stop.is_requested:
                raise
        finally:
            if any(worker.timeouts.count for worker in self._workers):
                self._stop.exit_in(EXIT_S)

    async def _start(self, stack: AsyncExitStack) -> None:
        stack.enter_context(auditing([worker.finished_ids for worker in self._workers], self._arguments.outbox))
        await stack.enter_async_context(inside_lifespans())
        if self._supervised is not None:
            self._supervised.check_memory()
            stack.callback(self._limit_lifespans)
        if self._guard is not None:
            stack.enter_context(self._guard.watching())
        await stack.enter_async_context(working(self._workers, self._arguments.concurrency, exit_waits=self._supervised is None))
        if self._supervised is not None:
            self._supervised.notice_start()

    async def _wait_for_end(self, watched: list[asyncio.Future[Any]]) -> None:
        watch = asyncio.create_task(wait_for_failure(self._workers, rules.FROZEN_S))
        watched = [*watched, watch]
        while not self._stop.is_requested and not any(one.done() for one in watched):
            await asyncio.wait(watched, timeout=WATCH_S, return_when=asyncio.FIRST_COMPLETED)
            if self._supervised is not None and not self._stop.is_requested:
                self._supervised.watch_memory()
        if watch.done():
            watch.result()
        watch.cancel()

    async def _limit_drain(self) -> None:
        """A process that retires has no limit at first, but a signal may set one later."""
        if not self._stop.is_requested:
            self._stop.limit_drain(self._stop.drain_s)
        while monotonic() < self._stop.drain_ends_s:  # noqa: ASYNC110 - signal handlers and other threads move the end
            await asyncio.sleep(min(WATCH_S, self._stop.drain_ends_s - monotonic()))
        busy = sum(worker.busy for worker in self._workers)
        if busy:
            log.warning("The drain has ended. Values that are given back: %d", busy)
        for worker in self._workers:
            worker.cancel(threads_end_in_s=EXIT_S + 1)

    def _limit_lifespans(self) -> None:
        """The end of a lifespan may wait for a stuck call, which holds a connection of its pool, for example."""
        if self._has_unfinished_calls():
            self._stop.exit_in(EXIT_S)

    def _has_unfinished_calls(self) -> bool:
        return any(worker.timeouts.unfinished() for worker in self._workers)


@asynccontextmanager
async def _relaying(relay: Relay | None) -> AsyncIterator[list[asyncio.Future[Any]]]:
    """The relay has a thread of its own, and stops after the handlers, which may write to the outbox."""
    if relay is None:
        yield []
        return
    with ThreadPoolExecutor(1, "chronik-outbox") as thread:
        running = asyncio.wrap_future(thread.submit(relay.run))
        try:
            yield [running]
        finally:
            relay.stop()
            await running


def _exit(code: int, error: Exception) -> NoReturn:
    print(f"error: {error}", file=sys.stderr)
    sys.exit(code)


if __name__ == "__main__":
    main()
