"""An asyncio event loop in virtual time: tasks, futures and timers of one simulated process, run by the scheduler.

A broker also uses asyncio for its Kafka port, but simulated clients need no socket. Callbacks of a killed process never run.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from tests.simulation.scheduler import SECOND_US
from tests.simulation.world import SimClock

if TYPE_CHECKING:
    from tests.simulation.scheduler import Scheduler

Servers = dict[str, Callable[[SimClock, Any], Any]]
"""Servers outside the cluster, by host name. Each accepts (clock, protocol), and returns (transport, protocol)."""


class ProcessClock(SimClock):
    """The clock of a process with an event loop, which is the running loop of all its callbacks. `ran` is called after each callback.

    `turn_us` above 0 is a slow CPU: callbacks wait for the next turn of the loop, which takes about this time, and longer with more callbacks.
    The process always uses the share of a core that it gets (`set_share`). With a whole one, a slow loop is only busy.
    """

    def __init__(self, scheduler: Scheduler, origin_ms: int, ran: Callable[[], None], servers: Servers) -> None:
        super().__init__(scheduler, origin_ms)
        self.loop = SimLoop(scheduler, self, servers)
        self._ran = ran
        self.turn_us = 0
        self._next_turn: list[Callable[[], object]] = []
        self._share = 1.0
        self._used_s = 0.0  # until `_shared_us`
        self._shared_us = scheduler.now_us

    def set_share(self, share: float) -> None:
        self._used_s = self.process_time()
        self._shared_us = self._scheduler.now_us
        self._share = share

    def process_time(self) -> float:
        return self._used_s + self._share * (self._scheduler.now_us - self._shared_us) / SECOND_US

    def call_soon(self, callback: Callable[[], None]) -> None:
        if self.alive:
            super().call_soon(callback)

    def run(self, callback: Callable[[], object]) -> None:
        if (self.turn_us or self._next_turn) and asyncio._get_running_loop() is not self.loop:
            if not self._next_turn:
                self._scheduler.at(self._scheduler.random.randrange(self.turn_us // 2, self.turn_us), self._work)
            self._next_turn.append(callback)
        else:
            self._run_now(callback)

    def _work(self) -> None:
        self._scheduler.at(len(self._next_turn) * self.turn_us // 100, self._end_turn)

    def _end_turn(self) -> None:
        callbacks, self._next_turn = self._next_turn, []
        for callback in callbacks:
            self._run_now(callback)

    def _run_now(self, callback: Callable[[], object]) -> None:
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self.loop)
        try:
            super().run(callback)
        finally:
            asyncio._set_running_loop(before)
        self._ran()


class SimLoop(asyncio.AbstractEventLoop):
    """`unexpected`: the first unhandled exception."""

    def __init__(self, scheduler: Scheduler, clock: ProcessClock, servers: Servers) -> None:
        self._scheduler = scheduler
        self._clock = clock
        self._servers = servers
        self.unexpected: BaseException | None = None

    def time(self) -> float:
        return self._scheduler.now_us / SECOND_US

    def call_soon(self, callback: Callable[..., Any], *args: Any, context: Any = None) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._run_after(1, handle)
        return handle

    def call_later(self, delay: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._run_after(max(round(when * SECOND_US) - self._scheduler.now_us, 1), handle)
        return handle

    def _run_after(self, delay_us: int, handle: asyncio.Handle) -> None:
        def run() -> None:
            if not handle.cancelled():
                handle._run()

        if self._clock.alive:
            self._scheduler.at(delay_us, lambda: self._clock.run(run))

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """It finds out itself."""

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, *, name: str | None = None, context: Any = None) -> asyncio.Task[Any]:
        return asyncio.Task(coro, loop=self, name=name, context=context)

    def run_in_executor(self, executor: Any, function: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        """No thread is started: the function runs in the next turn."""

        async def run() -> Any:
            return function(*args)

        return self.create_task(run())

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return self._clock.alive

    def is_closed(self) -> bool:
        return not self._clock.alive

    def set_exception_handler(self, handler: Any) -> None:
        """An unhandled exception fails the run."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if self._clock.alive and error is not None and self.unexpected is None:
            self.unexpected = error

    async def create_connection(self, factory: Callable[[], Any], host: str, *_: Any, **__: Any) -> Any:
        if host not in self._servers:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "nothing listens here")
        return self._servers[host](self._clock, factory())

    async def create_server(self, *_: Any, **__: Any) -> Any:
        """Stands in for the Kafka port, which no client uses."""
        listening = SimpleNamespace(getsockname=lambda: ("", 9092))
        return SimpleNamespace(sockets=[listening], close=lambda: None)
