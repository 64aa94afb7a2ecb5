"""Runs the workers of one machine, each a broker of its own. Carries no client's data: clients connect to the workers.

If this process ends without stopping them, the workers continue, and the next supervisor takes them over.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from broker.config import WorkersConfig
from broker.io.machine import cores
from supervisor.cluster import ChangeError, Cluster
from supervisor.events import Events
from supervisor.load import Scaling
from supervisor.memory import Excess, MemoryGuard
from supervisor.process import WorkerPlan, remove_files
from supervisor.worker import ExitCodes, Worker

log = logging.getLogger("chronik_server")

WAIT_S = 300.0
"""How long a change waits for a healthy cluster or a ready worker."""

PlanMore = Callable[[int, int], Sequence[WorkerPlan]]
"""Plans of the workers from the first number to below the second. Raises ChangeError if the machine lacks memory or ports for them."""


class Supervisor:
    """Invariant: `workers` are in the order of their numbers, without gaps. One task at a time changes them; `change` describes it, else is ""."""

    def __init__(self, plans: Sequence[WorkerPlan], config: WorkersConfig, exits: ExitCodes, plan_more: PlanMore) -> None:
        self.events = Events()
        self.workers = [Worker(one, config, exits, self.events) for one in plans]
        self.config = config
        self.memory = MemoryGuard(config)
        self.change = ""
        self._now = asyncio.get_running_loop().time
        self._started = self._now()
        self._exits, self._plan_more = exits, plan_more
        self._stop = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._runs: dict[Worker, asyncio.Task[None]] = {}
        self._error: BaseException | None = None
        self._exit_code = 0
        self._cluster = Cluster(self.workers, WAIT_S, config.scale_timeout_ms / 1000)
        self._scaling = Scaling(config, cores())
        self._removed: Counter[str] = Counter()

    @property
    def uptime_s(self) -> float:
        return self._now() - self._started

    def totals(self) -> Counter[str]:
        """Requests, restarts and crashes, also of workers that were removed."""
        return sum(map(_counts, self.workers), self._removed)

    async def run(self, on_ready: Callable[[], None]) -> int:
        """Run until SIGTERM or SIGINT, then stop all workers; returns the exit code. `on_ready`: called once, when all serve."""
        self._handle_signals()
        for worker in self.workers:
            self._runs[worker] = self._spawn(worker.run())
        for work in (self._watch(), self._heartbeats(), self._report_ready(on_ready)):
            self._spawn(work)
        await self._stop.wait()
        self.change = "stopping"
        for task in self._tasks.difference(self._runs.values()):
            task.cancel()
        if self._error is not None:
            raise self._error  # the workers continue
        log.info("stopping %d workers", len(self.workers))
        await asyncio.gather(*(worker.stop() for worker in self.workers))
        await asyncio.gather(*self._runs.values(), return_exceptions=True)
        return self._exit_code

    def stop(self) -> None:
        self._stop.set()

    def _handle_signals(self) -> None:
        actions: dict[signal.Signals, Callable[[], None]] = {
            signal.SIGTERM: self.stop,
            signal.SIGINT: self.stop,
            signal.SIGUSR2: self.begin_restart,
            signal.SIGTTIN: lambda: self.begin_scaling(len(self.workers) + 1, "SIGTTIN received"),
            signal.SIGTTOU: lambda: self.begin_scaling(len(self.workers) - 1, "SIGTTOU received"),
        }

        def act(number: signal.Signals) -> None:
            try:
                actions[number]()
            except ChangeError as error:
                log.warning("%s ignored: %s", number.name, error)

        for number in actions:
            asyncio.get_running_loop().add_signal_handler(number, act, number)

    async def _report_ready(self, on_ready: Callable[[], None]) -> None:
        """Workers that stay down are not waited for. If no worker can start, the supervisor ends with their exit code."""
        while waiting := [worker for worker in self.workers if not worker.ready.is_set() and not worker.failed]:
            await waiting[0].wait_ready(WAIT_S)
        if all(worker.failed for worker in self.workers):
            self._exit_code = self.workers[0].exit_code or 1
            self.stop()
        else:
            on_ready()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` in the background. An unexpected error of it ends the supervisor."""

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if not task.cancelled() and task.exception() is not None:
                self._error = task.exception()
                self._stop.set()

        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(ended)
        return task

    # -- changes --------------------------------------------------------------------------------------------------

    def _begin(self, what: str, reason: str, work: Callable[[], Awaitable[None]]) -> None:
        """`change` is set before the task runs, so a second request in the same turn of the loop is refused."""

        async def run() -> None:
            try:
                await work()
            except ChangeError as error:
                self.events.add("error", f"{what} has stopped: {error}", code=error.code)
            self._scaling.pause(self._now())
            self.change = ""

        self._check_idle()
        self.change = what
        log.info("%s: %s", what, reason)
        self._spawn(run())

    def _check_idle(self) -> None:
        if self.change:
            raise ChangeError("busy", f"the supervisor is {self.change}; try again when that is done")

    def begin_restart(self) -> None:
        """Start a rolling restart. Raises ChangeError."""
        self._begin(f"restarting {len(self.workers)} workers", "one after the other", self._restart_all)

    def begin_scaling(self, number: int, reason: str) -> None:
        """Start or remove workers until there are `number`. Raises ChangeError."""
        self._check_idle()
        config, before = self.config, len(self.workers)
        if number < config.min:
            raise ChangeError("limit", f"{number} workers are fewer than workers.min ({config.min})")
        if config.max and number > max(config.max, before):
            raise ChangeError("limit", f"{number} workers are more than workers.max ({config.max})")
        plans = self._plan_more(before, number) if number > before else ()

        async def scale() -> None:
            if plans:
                await self._add(plans)
            while len(self.workers) > number:
                await self._remove(self.workers[-1])
            self.events.add("scaled", f"scaled from {before} to {number} workers", **{"from": before, "to": number, "reason": reason})

        self._begin(f"changing from {before} to {number} workers", reason, scale)

    async def _add(self, plans: Sequence[WorkerPlan]) -> None:
        for plan in plans:
            worker = Worker(plan, self.config, self._exits, self.events)
            self.workers.append(worker)
            self._runs[worker] = self._spawn(worker.run())
            await self._wait_ready(worker)
        await self._cluster.rebalance()

    async def _remove(self, worker: Worker) -> None:
        """Until its broker is removed, the worker is restarted after a crash like any other: it may have the only replica of a partition."""
        log.info("moving all replicas of %s (broker %d) to other brokers", worker.name, worker.plan.broker_id)
        worker.leaving = drained = True
        try:
            await self._cluster.decommission(worker)
        except ChangeError as error:
            worker.leaving = drained = False
            if error.code == "too_few_nodes":
                self._scaling.refused(self._now(), len(self.workers))
            if error.code != "not_found":  # it has never joined, or was removed earlier
                raise ChangeError(error.code, f"{worker.name} stays: {error}") from error
        await worker.stop()
        await self._runs.pop(worker)
        self._removed += _counts(self.workers.pop())
        try:
            await asyncio.to_thread(remove_files, worker.plan, drained)
        except OSError as error:
            raise ChangeError("files", f"{worker.name} is removed, but its files are not: {error}; delete them") from error
        log.info("%s removed; %d workers remain", worker.name, len(self.workers))

    async def _wait_ready(self, worker: Worker) -> None:
        if not await worker.wait_ready(WAIT_S):
            raise ChangeError("not_ready", worker.failed or f"{worker.name} has not become ready; see its lines in the log")

    async def _restart_all(self) -> None:
        """Workers that are down start first, and together: the cluster is not healthy without them, and they may need each other."""
        down = [worker for worker in self.workers if not worker.pid]
        for worker in down:
            await worker.restart()
        for worker in down:
            await self._wait_ready(worker)
        for worker in self.workers:
            if worker not in down:
                await self._cluster.wait_healthy()
                await worker.restart()
                await self._wait_ready(worker)
        log.info("all %d workers are restarted", len(self.workers))

    async def _free_memory(self, excess: Excess) -> None:
        pid = excess.worker.pid
        try:
            await self._cluster.wait_healthy()
        except ChangeError as error:
            if not excess.urgent:
                raise
            log.warning("%s is restarted although %s", excess.worker.name, error)
        if excess.worker.pid == pid:
            await excess.worker.restart()
            await self._wait_ready(excess.worker)

    # -- periodic work --------------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        """Check health, memory and load. Never returns."""
        while True:
            await asyncio.sleep(self.config.health_check_interval_ms / 1000)
            await asyncio.gather(*(worker.check() for worker in self.workers))
            self._react(self.memory.check(self._now(), self.workers))

    def _react(self, excess: Excess | None) -> None:
        loads = [worker.meter.measure() for worker in self.workers]
        if self.change:
            return
        if excess is not None and excess.worker.listens:
            self._begin(f"restarting {excess.worker.name}", f"memory is critical: {excess.reason}", lambda: self._free_memory(excess))
        elif all(worker.ready.is_set() for worker in self.workers) and (decision := self._scaling.decide(self._now(), loads)):
            try:
                self.begin_scaling(decision.workers, decision.reason)
            except ChangeError as error:
                self.events.add("error", f"no worker is added although {decision.reason}: {error}", code=error.code)

    async def _heartbeats(self) -> None:
        while True:
            await asyncio.sleep(self.config.heartbeat_interval_ms / 1000)
            await asyncio.gather(*(worker.heartbeat() for worker in self.workers))
            if self.config.log_stats:
                totals, healthy = self.totals(), sum(worker.ready.is_set() for worker in self.workers)
                text = "[Cluster Stats] { workers: %d, healthy: %d, requests: %d, restarts: %d, crashes: %d }"
                log.info(text, len(self.workers), healthy, totals["requests"], totals["restarts"], totals["crashes"])


def _counts(worker: Worker) -> Counter[str]:
    return Counter(requests=worker.meter.requests, restarts=worker.restarts, crashes=worker.crashes)
