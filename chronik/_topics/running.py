"""Starts and stops the workers of several handlers together."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, closing, suppress
from typing import NoReturn

from chronik._clock import monotonic
from chronik._kafka.client.retries import Backoff
from chronik._topics.errors import TopicError, explained
from chronik._topics.failures import enable_log
from chronik._topics.handlers import handlers_of
from chronik._topics.hooks import inside_lifespans, lifespans
from chronik._topics.outbox.finished import auditing
from chronik._topics.places import Places
from chronik._topics.schedules.workers import worker_for
from chronik._topics.setup_clients import SetupClients
from chronik._topics.threads import Threads
from chronik._topics.timeouts import is_debugged
from chronik._topics.worker import REQUEST_S, Worker

log = logging.getLogger("chronik")
WATCH_S = 0.25
WORKERS_IN_WATCH = 100
"""The watch for failures checks about so many workers in `WATCH_S`, so that its cost does not grow with their number."""


class Running:
    """The handlers that `running` has started."""

    def __init__(self, workers: Sequence[Worker]) -> None:
        self._workers = workers

    @property
    def problem(self) -> str | None:
        """Why a handler has had errors of the cluster for five seconds or more, or which call is stuck beyond its timeout; or None.

        Use it in a health check.
        """
        return stuck_call(self._workers) or _first_problem(self._workers, Backoff.lasting)

    async def wait(self) -> NoReturn:
        """Wait for as long as the handlers can work, also through outages.

        Raises:
            TopicError: the cluster has refused a handler for ten seconds, for example because it lacks a right. Or stuck calls have taken all
                places of a handler.
        """
        await wait_for_failure(self._workers, patience_s=0)


async def wait_for_failure(workers: Sequence[Worker], patience_s: float) -> NoReturn:
    """See `Running.wait`. Stuck calls may have all places for `patience_s`, because they can still return."""
    pause_s = WATCH_S * max(len(workers) / WORKERS_IN_WATCH, 1)
    blocked_s = 0.0
    while True:
        problem = _first_problem(workers, Backoff.final)
        if problem is not None:
            raise TopicError(problem)
        blocked = next((worker for worker in workers if worker.timeouts.count and worker.is_blocked), None)
        blocked_s = 0.0 if blocked is None or is_debugged() else blocked_s + pause_s
        if blocked is not None and blocked_s > patience_s:
            raise TopicError(f"stuck calls use up the whole concurrency: {blocked.timeouts.problem(monotonic())}")
        await asyncio.sleep(pause_s)


def stuck_call(workers: Sequence[Worker]) -> str | None:
    """Describe a call that only the end of the process can stop."""
    limited = (worker for worker in workers if worker.handler.timeout_s is not None)
    return next(filter(None, (worker.timeouts.problem(monotonic()) for worker in limited)), None)


def _first_problem(workers: Sequence[Worker], error_of: Callable[[Backoff, float], Exception | None]) -> str | None:
    now_s = monotonic()
    for worker in workers:
        for part in worker.parts:
            error = part.crash or error_of(part.errors, now_s)
            if error is not None:
                return f"{worker.handler.name} cannot work: {explained(error)}"
    return None


@asynccontextmanager
async def running(*handlers: Callable[..., object]) -> AsyncIterator[Running]:
    """Run handlers in the background of an `async with` block, such as FastAPI's lifespan. Its end waits for the values that have begun.

    If the cluster is away, the block is entered nevertheless, and the handlers begin when it is back.

    Args:
        handlers: functions with `Topic.handler` or `every`. By default, all that are declared in this process.

    Raises:
        TopicError: the cluster refuses the login, or the settings of a handler.
    """
    workers = list(map(worker_for, handlers_of(handlers)))
    async with inside_lifespans():
        try:
            with auditing([worker.finished_ids for worker in workers]):
                async with working(workers):
                    yield Running(workers)
        except asyncio.CancelledError:
            if lifespans:
                await _outlast_threads(workers)
            raise


async def _outlast_threads(workers: Sequence[Worker]) -> None:
    """No cancellation ends a thread, which would then fail on the pools that a lifespan has closed."""
    while any(worker.has_live_threads for worker in workers):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(WATCH_S)


@asynccontextmanager
async def working(workers: Sequence[Worker], concurrency: int | None = None, exit_waits: bool = True) -> AsyncIterator[None]:
    """Inside it, the workers take jobs, and together run at most `concurrency` calls at once. `exit_waits`: for the threads of plain functions."""
    enable_log()
    places = Places(concurrency)
    threads = Threads(exit_waits)
    try:
        for worker in workers:
            log.info("%s", worker.description())
        if concurrency is not None:
            _log_limit(workers, concurrency)
        with closing(SetupClients(REQUEST_S)) as clients:
            await _all(worker.prepare(clients) for worker in workers)
        for worker in workers:
            worker.start(places, threads)
        yield
    finally:
        busy = sum(worker.busy for worker in workers)
        if busy:
            log.info("Waiting for the values that have begun: %d", busy)
        with closing(threads):
            await _all(worker.stop() for worker in workers)


def _log_limit(workers: Sequence[Worker], concurrency: int) -> None:
    total = sum(worker.handler.concurrency for worker in workers)
    if concurrency > total:
        log.warning("--concurrency %d has no effect, because the handlers allow only %d calls; raise their own concurrency", concurrency, total)
    else:
        log.info("Calls that this process runs at once: at most %d", concurrency)


async def _all(steps: Iterable[Awaitable[None]]) -> None:
    """Raises the first failure, but only when all have ended."""
    for failure in await asyncio.gather(*steps, return_exceptions=True):
        if failure is not None:
            raise failure
