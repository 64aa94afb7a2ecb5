"""Periodic background work of a node: every half second, less often with thousands of replicas."""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized
from functools import partial

from broker.io.steps import Steps, run_steps
from chronik._base.errors import WalError
from raft.api import Clock

INTERVAL_MS = 500
RETRY_MS = 60_000
STARVED_MS = 3_000
"""A round waits this long, once, while the node needs its little CPU time to hand over its leaderships."""
REPLICAS_PER_INTERVAL = 2_000
"""With more replicas the jobs run less often, because some of them look at all replicas. This keeps the CPU usage of an idle node low."""

Job = Callable[[int], Steps[None] | None]
"""Called with the time in ms. A job for many partitions returns its steps."""


class Housekeeping:
    """Runs all `jobs`, one after the other, until it is stopped. An exception in a job ends the node.

    The node can do without `optional` jobs for a while: an unexpected error only ends the call, and the job runs again after RETRY_MS. Otherwise one
    setting or one record of `__meta` could stop all nodes, at each start.
    """

    __slots__ = ("_clock", "_fatal", "_jobs", "_optional", "_replicas", "_resting", "_running", "_starved")

    def __init__(
        self,
        clock: Clock,
        jobs: Sequence[Job],
        fatal: Callable[[BaseException], None],
        optional: Sequence[Job] = (),
        replicas: Sized = (),
        starved: Callable[[], bool] = bool,
    ) -> None:
        self._starved = starved
        self._clock = clock
        self._jobs = jobs
        self._optional = optional
        self._replicas = replicas
        self._resting: dict[int, int] = {}  # position of an optional job that has failed, and when to call it again
        self._fatal = fatal
        self._running = False

    def start(self) -> None:
        self._running = True
        self._run()

    def stop(self) -> None:
        self._running = False

    def _run(self) -> None:
        run_steps(self._round(), self._clock.call_soon, lambda: self._running)

    def _round(self) -> Steps[None]:
        try:
            for job in self._jobs:
                yield from job(self._clock.now_ms()) or ()
            for position, job in enumerate(self._optional):
                now = self._clock.now_ms()
                if now >= self._resting.get(position, 0):
                    yield from self._try(position, job, now)
        except Exception as error:  # noqa: BLE001 - an unexpected error ends the node
            self._fatal(error)
            return
        self._clock.call_later(INTERVAL_MS * (1 + len(self._replicas) // REPLICAS_PER_INTERVAL), self._run_or_wait)

    def _run_or_wait(self) -> None:
        if self._starved():
            self._clock.call_later(STARVED_MS, self._run)
        else:
            self._run()

    def _try(self, position: int, job: Job, now: int) -> Steps[None]:
        def report(error: Exception) -> None:
            raise error  # in a callback of its own, so that the event loop counts and logs it

        try:
            yield from job(now) or ()
        except WalError:
            raise
        except Exception as error:  # noqa: BLE001 - see `report`
            self._resting[position] = now + RETRY_MS
            self._clock.call_soon(partial(report, error))
