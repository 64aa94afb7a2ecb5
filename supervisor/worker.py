"""Keeps one worker running: starts it, restarts it after a crash or a hang, and reports its state."""

from __future__ import annotations

import asyncio
import logging
import signal
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from admin_api.local import CONNECTION, Answer, MessageLimits
from broker.config import WorkersConfig
from supervisor.channel import Channel
from supervisor.events import Events, Kind, timestamp
from supervisor.load import Meter, Report
from supervisor.process import WorkerPlan, WorkerProcess, running_pid

log = logging.getLogger("chronik_server")

REPORT = "/admin/node/load"
POLL_S, POLL_S_MAX = 0.05, 3.0
RESTART_S_MAX = 60.0
CRASHES_WINDOW_S = 3600.0
LEAVING_S = 3.0
"""A removed broker exits a moment before the supervisor learns of the removal. That is no crash."""


@dataclass(frozen=True, slots=True)
class ExitCodes:
    """`final`: codes that need a person. After a failed fsync, a restart could hide lost data (docs/adr/0005-fsync-failure.md)."""

    describe: Callable[[int], str]
    final: frozenset[int] = frozenset()


class Worker:
    """`run` owns the process; all other methods only send it signals. `ready` is set while its last report says that it serves clients.

    `failed`: why it stays down. `leaving`: its broker is being removed from the cluster. `secured`: as it has last known it.
    """

    def __init__(self, plan: WorkerPlan, config: WorkersConfig, exits: ExitCodes, events: Events) -> None:
        self.plan = plan
        self.name = f"worker {plan.number}"
        self.ready = asyncio.Event()
        self.channel = Channel(
            self.name, plan.socket, MessageLimits(config.ipc_timeout_ms / 1000, config.ipc_max_message_size, config.ipc_compression)
        )
        self.meter = Meter()
        self.restarts = self.crashes = 0
        self.checked: str | None = None
        self.failed = ""
        self.exit_code: int | None = None
        self.leaving = self.secured = False
        self.closed_listeners: tuple[str, ...] = ()
        self._config, self._exits, self._events = config, exits, events
        self._process: WorkerProcess | None = None
        self._now = asyncio.get_running_loop().time
        self._started = self._now()
        self._recent: deque[float] = deque()
        self._misses = 0
        self._grace_s = config.grace_period_ms / 1000
        self._starting = self._wanted = True
        self._stopping = False
        self._killed: WorkerProcess | None = None  # by this supervisor, because it hung
        self._wake = asyncio.Event()

    @property
    def pid(self) -> int:
        return self._process.pid if self._process is not None else 0

    @property
    def uptime_s(self) -> float:
        return self._now() - self._started if self._process is not None else 0.0

    @property
    def memory_bytes(self) -> int:
        return self._process.memory_bytes() if self._process is not None else 0

    @property
    def status(self) -> str:
        if self._process is None:
            return "failed" if self.failed else "down"
        if self._stopping or self._starting:
            return "stopping" if self._stopping else "starting"
        return "unhealthy" if not self.ready.is_set() else "leaving" if self.leaving else "ready"

    @property
    def listens(self) -> bool:
        """Whether a message should get a response."""
        return self._process is not None and not self._starting and not self._stopping

    def _event(self, kind: Kind, message: str, **details: object) -> None:
        self._events.add(kind, message, **{"workerId": self.plan.number, "pid": self.pid, **details})

    async def run(self) -> None:
        """Keep the process running until `stop`."""
        while self._wanted:
            self._stopping, self.exit_code = False, None
            self._wake.clear()
            try:
                self._process = self._take_over() or self._start()
            except OSError as error:
                reason = f"{self.name} cannot be started: {error}"
            else:
                reason = await self._watch(self._process)
            if self.leaving:
                await _wait(self._wake, LEAVING_S)
            if self._wanted and not self._stopping:
                await self._pause_after_crash(reason)
            if self._wanted:
                self.restarts += 1
                self._event("restart", f"starting {self.name} again")

    def _start(self) -> WorkerProcess:
        process = WorkerProcess.start(self.plan)
        self._event("started", f"{self.name} started (pid {process.pid})", pid=process.pid)
        return process

    def _take_over(self) -> WorkerProcess | None:
        """The process that another supervisor has started, if it still runs."""
        pid = running_pid(self.plan)
        try:
            found = WorkerProcess(pid) if pid else None
        except ProcessLookupError:
            return None
        if found is not None:
            log.info("%s runs already (pid %d); this supervisor watches it from now on", self.name, pid)
        return found

    def _begin_grace(self) -> None:
        self._started, self._misses, self._starting = self._now(), 0, True
        self.ready.clear()

    async def _watch(self, process: WorkerProcess) -> str:
        """Ask the process often while it is not ready. Returns when it has ended, with a description."""
        self._begin_grace()
        while not process.ended.is_set():
            if not self.ready.is_set():
                self._note(process, await self.channel.probe(REPORT, self._config.health_check_timeout_ms / 1000))
            await _wait(process.ended, POLL_S_MAX if self.ready.is_set() else min(POLL_S + self.uptime_s / 10, POLL_S_MAX))
        code = self.exit_code = process.exit_code
        reason = self._exits.describe(code) if code is not None else "exit code unknown: another supervisor had started it"
        if process is self._killed:
            reason = "killed by this supervisor, because it did not answer its health checks"
        text = f"{self.name} (pid {process.pid}) exited"
        self._event("exit", f"{text} after {self.uptime_s:.0f} s", code=code, uptime=round(self.uptime_s * 1000))
        self.ready.clear()
        self._process = None
        return f"{text}: {reason}"

    def _note(self, process: WorkerProcess, answer: Answer) -> None:
        """Use a report, unless its process has been stopped meanwhile."""
        if answer.status != 200 or process.ended.is_set() or self._stopping:
            return
        report = msgspec.json.decode(answer.body, type=Report)
        self.meter.add(self._now(), report)
        self.checked, self._misses = timestamp(), 0
        if report.secured is not None:
            self.secured = report.secured
        self.closed_listeners = report.closed_listeners
        if not report.ready:
            self.ready.clear()
            return
        self.ready.set()
        if self._starting:
            self._starting, self._grace_s = False, self._config.grace_period_ms / 1000
            self._event("ready", f"{self.name} ready after {self.uptime_s:.1f} s (broker {self.plan.broker_id}, port {self.plan.kafka_port})")

    async def _pause_after_crash(self, reason: str) -> None:
        """Wait longer after each crash. After too many, wait for an operator."""
        self.crashes += 1
        now = self._now()
        while self._recent and now - self._recent[0] > CRASHES_WINDOW_S:
            self._recent.popleft()
        self._recent.append(now)
        # The process of an earlier supervisor may have locked the directory first. It is taken over next.
        final = self.exit_code in self._exits.final and not running_pid(self.plan)
        if not final and len(self._recent) < self._config.max_crashes:
            first_s = self._config.restart_delay_ms / 1000
            seconds = min(first_s * 2 ** (len(self._recent) - 1), max(RESTART_S_MAX, first_s))
            self._event("error", f"{reason}; starting it again in {seconds:.0f} s")
            await _wait(self._wake, seconds)
            return
        self.failed = reason if final else f"{reason}; {len(self._recent)} crashes within {CRASHES_WINDOW_S / 60:.0f} minutes"
        self._event("error", f"{self.failed}; it stays down. Remove the cause, then send SIGUSR2 to this process")
        await self._wake.wait()
        self._recent.clear()

    async def heartbeat(self) -> None:
        """Get a new report. A failure is counted, and has no other effect."""
        process = self._process
        if process is not None and self.listens:
            self._note(process, await self.channel.ask(REPORT))

    async def check(self) -> None:
        """One health check. Any response counts: a restart does not help a worker that waits for its cluster, or has a full disk."""
        process = self._process
        if process is None or self._stopping or (self._starting and self.uptime_s < self._grace_s):
            return
        answer = await self.channel.ask(REPORT, timeout_s=self._config.health_check_timeout_ms / 1000)
        self._note(process, answer)
        if answer.status or process.ended.is_set() or self.status == "stopping":
            self._misses = 0
        elif answer.error == CONNECTION and not self._starting:
            self._begin_grace()  # it has closed its socket: `chronik rolling-restart` restarts it in the same process
        else:
            self._missed(process)

    def _missed(self, process: WorkerProcess) -> None:
        self._misses += 1
        log.warning("%s (pid %d) did not answer a health check, %d in a row", self.name, process.pid, self._misses)
        if self._misses < self._config.health_check_max_failures:
            return
        text = f"{self.name} (pid {process.pid}) hangs; killing it"
        if self._starting:
            self._grace_s *= 2  # a long recovery must end at some time
            text = f"Worker failed to start within timeout: {text}. The next start has {self._grace_s:g} s; see workers.grace_period_ms"
        self._event("error", text)
        self.ready.clear()
        self._killed = process
        process.send(signal.SIGKILL)

    async def wait_ready(self, seconds: float) -> bool:
        """False if the worker stays down, or is not ready `seconds` after its grace period."""
        end = self._now() + self._grace_s + seconds
        while not self.ready.is_set() and not self.failed and self._now() < end:
            await _wait(self.ready, 5 * POLL_S)
        return self.ready.is_set()

    async def restart(self) -> None:
        """Stop the process gracefully, which transfers its leaderships. `run` starts the next one at once, also of a worker that stays down."""
        process, self.failed = self._process, ""
        self._wake.set()
        if process is not None:
            self._stopping = True
            self.ready.clear()
            if not await process.stop(self._config.shutdown_timeout_ms / 1000):
                log.warning("%s (pid %d) did not stop within %.0f s and was killed", self.name, process.pid, self._config.shutdown_timeout_ms / 1000)

    async def stop(self) -> None:
        """Stop the process for good; `run` returns."""
        self._wanted = False
        await self.restart()


async def _wait(event: asyncio.Event, seconds: float) -> None:
    try:
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        return
