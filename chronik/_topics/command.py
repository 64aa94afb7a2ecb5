"""`chronik run` and `chronik outbox`: runs the handlers of an application, the relay of an outbox, or both, until a signal arrives."""

from __future__ import annotations

import argparse
import asyncio
import atexit
import gc
import logging
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from importlib import import_module
from typing import Any, NoReturn

from chronik import _extras
from chronik._echoes import Echoes
from chronik._topics.arguments import parse, without_reload
from chronik._topics.errors import TopicError
from chronik._topics.failures import enable_log
from chronik._topics.handlers import Handler, declared, handlers_of
from chronik._topics.hooks import inside_lifespans
from chronik._topics.outbox.commands import url_of
from chronik._topics.outbox.relay import Relay
from chronik._topics.probe import answer_probe, serve
from chronik._topics.reloading import STOP_SIGNALS, run_with_reload
from chronik._topics.running import WATCH_S, Running, working
from chronik._topics.schedules.workers import worker_for
from chronik._topics.worker import Worker

log = logging.getLogger("chronik")
FAILED, USAGE = 1, 2
EXIT_S = 5.0
"""After the drain, the process has so long to give its jobs back and to clean up. Then it ends, whatever still runs."""


def main() -> NoReturn:
    """Run the command of this process, and exit."""
    arguments = parse(sys.argv[1:])
    if arguments.command == "run" and arguments.reload:
        sys.exit(run_with_reload([sys.executable, "-m", "chronik._topics.command", *without_reload(arguments)]))
    try:
        if arguments.action is not None:
            sys.exit(arguments.action(arguments))
        _run(arguments)
    except TopicError as error:
        _exit(FAILED, error)
    except _extras.MissingExtraError as error:
        _exit(USAGE, error)
    log.info("Stopped")
    sys.exit(0)


def _run(arguments: argparse.Namespace) -> None:
    sys.path.insert(0, os.getcwd())
    try:
        handlers = _load(arguments.targets) if arguments.targets else []
        _freeze_heap()
        outbox_url = None if arguments.outbox is None else url_of(arguments.outbox)
        if arguments.metrics is not None and outbox_url is None:
            raise TopicError("--metrics serves those of the outbox; add --outbox, or use --port for those of the handlers")
    except TopicError as error:
        _exit(USAGE, error)
    logging.basicConfig(level=arguments.log_level, format="%(asctime)s %(levelname)s %(name)s: %(message)s")  # unless the application has
    log.setLevel(arguments.log_level)
    enable_log()
    _warn_of_shared_queues(handlers)
    asyncio.run(_serve(handlers, None if outbox_url is None else Relay(outbox_url), _Signals(arguments.drain), arguments))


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


class _Signals:
    """Notes the signals that stop the process. One that is repeated ends it at once; the jobs then go to other processes."""

    def __init__(self, drain_s: float | None) -> None:
        self.drain_s = drain_s
        self.received: set[int] = set()
        self._cancel_start: Callable[[], object] | None = None
        self._echoes = Echoes()
        self._before = {number: signal.signal(number, self._receive) for number in STOP_SIGNALS}
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._restore)

    @contextmanager
    def ending_start(self) -> Iterator[None]:
        """Inside it, a signal cancels the present task. No value has begun, so there is nothing to wait for."""
        task = asyncio.current_task()
        assert task is not None
        self._cancel_start = partial(task.get_loop().call_soon_threadsafe, task.cancel)
        try:
            if self.received:
                raise asyncio.CancelledError
            yield
        finally:
            self._cancel_start = None

    def _restore(self) -> None:
        """The children of a handler must obey signals: multiprocessing ends them with SIGTERM."""
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _receive(self, number: int, _frame: object) -> None:
        if not self._echoes.is_new_request():
            return
        if number in self.received:
            os._exit(FAILED)
        self.received.add(number)
        if self._cancel_start is not None:
            self._cancel_start()
            _end_process_in(EXIT_S, 0)
        elif self.drain_s is not None:
            _end_process_in(self.drain_s + EXIT_S, 0)


def _end_process_in(seconds: float, code: int) -> None:
    """Python would wait for threads that hang."""

    def end() -> None:
        try:
            log.warning("Exiting, although some work has not ended")
            sys.stdout.flush()
        finally:
            os._exit(code)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()


async def _serve(handlers: list[Handler], relay: Relay | None, signals: _Signals, arguments: argparse.Namespace) -> None:
    workers = list(map(worker_for, handlers))
    if arguments.port is not None:
        serve(partial(answer_probe, workers, relay), "--port", *arguments.port)
        log.info("Probes and metrics are on %s, port %d", *arguments.port)
    if arguments.metrics is not None:
        serve(lambda _path: answer_probe([], relay, "/metrics"), "--metrics", *arguments.metrics)
    try:
        async with _relaying(relay) as watched, AsyncExitStack() as stack:
            with signals.ending_start():
                await stack.enter_async_context(inside_lifespans())
                await stack.enter_async_context(working(workers, arguments.concurrency))
            try:
                await _wait_for_end(workers, watched, signals)
            finally:
                _limit_drain(workers, signals)
    except asyncio.CancelledError:
        if not signals.received:
            raise
    finally:
        if any(worker.timeouts.count for worker in workers):
            _end_process_in(EXIT_S, 0 if signals.received else FAILED)


async def _wait_for_end(workers: list[Worker], watched: list[asyncio.Future[Any]], signals: _Signals) -> None:
    watch = asyncio.create_task(Running(workers).wait())
    watched = [*watched, watch]
    while not signals.received and not any(one.done() for one in watched):
        await asyncio.wait(watched, timeout=WATCH_S, return_when=asyncio.FIRST_COMPLETED)
    if watch.done():
        watch.result()
    watch.cancel()


def _limit_drain(workers: list[Worker], signals: _Signals) -> None:
    def give_back() -> None:
        log.warning("The drain has ended. Values that are given back: %d", sum(worker.busy for worker in workers))
        for worker in workers:
            worker.cancel(threads_end_in_s=EXIT_S + 1)

    if signals.drain_s is None:
        return
    asyncio.get_running_loop().call_later(signals.drain_s, give_back)
    if not signals.received:
        _end_process_in(signals.drain_s + EXIT_S, FAILED)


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
