"""Watchdog of the event loop: measures its pauses, logs their cause, and counts exceptions in callbacks.

A timer runs every TICK_MS; its delay is the length of a pause. The CPU time of the loop's thread shows how much of it was work of the loop. In the
rest it did not run: another thread of the node held the interpreter, or other processes had the CPU. The dispatcher records the slowest request, as a
likely cause, and Python calls the watchdog at each garbage collection. Loop thread only, except for that.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import time
from collections.abc import Callable, Mapping
from typing import Any

from broker.io.recent import RecentMaximum
from raft.api import Clock
from wal.metrics import Histogram

log = logging.getLogger("chronik_server")

TICK_MS = 50
IDLE_TICK_MS, IDLE_SHARE = 250, 0.05
"""The timer is rarer while the loop works less than this share of the time: each wake-up costs an idle node CPU time."""
PAUSE_MS = 50
"""Pauses above this are logged. Heartbeats are sent every 80 ms."""
PAUSE_BOUNDS_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000)
STARVED_MS = 500
"""Pauses in which the loop did not work are logged from this length on: half an election timeout, when leaderships are at risk."""
QUIET_MS = 10_000
"""After a warning, no further one for this time, unless a pause is twice as long."""


class LoopWatchdog:
    """One per node. `busiest()` returns the slowest request since the last call, "" if none was slow. `busiest_ms()`: how long
    it has held the loop. That is a pause, also if it ends before the timer is due. `thread_time()`: CPU seconds of the loop; `process_time()`: of all
    threads. `on_tick(late_ms, elapsed_ms, process_ms)` is called with each timer: its delay, and the time and CPU time since it was set."""

    def __init__(
        self,
        clock: Clock,
        busiest: Callable[[], str],
        busiest_ms: Callable[[], int] = int,
        thread_time: Callable[[], float] = float,
        process_time: Callable[[], float] = time.process_time,
    ) -> None:
        self.pauses_ms = Histogram(PAUSE_BOUNDS_MS)
        self.callback_errors = 0
        self._clock = clock
        self._busiest = busiest
        self._busiest_ms = busiest_ms
        self._thread_time = thread_time
        self._process_time = process_time
        self.on_tick: Callable[[int, int, int], None] | None = None
        self._running = False
        self._interval_ms = TICK_MS
        self._due_ms = 0
        self._loop_s = 0.0
        self._process_s = 0.0
        self._collecting_s = 0.0
        self._collected_s = 0.0  # time of garbage collections since the timer was set
        self._told_ms = 0
        self._quiet_until_ms = 0
        self.longest_pause = RecentMaximum(clock)

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        loop.set_exception_handler(self._on_error)
        self._running = True
        gc.callbacks.append(self._on_collection)
        self._loop_s, self._process_s = self._thread_time(), self._process_time()
        self._arrange()

    def stop(self) -> None:
        self._running = False
        if self._on_collection in gc.callbacks:
            gc.callbacks.remove(self._on_collection)

    def _arrange(self) -> None:
        self._due_ms = self._clock.now_ms() + self._interval_ms
        self._collected_s = 0.0
        self._clock.call_later(self._interval_ms, self._tick)

    def _tick(self) -> None:
        if not self._running:
            return
        loop_s, process_s = self._thread_time(), self._process_time()
        loop_ms, process_ms = 1000 * (loop_s - self._loop_s), 1000 * (process_s - self._process_s)
        self._loop_s, self._process_s = loop_s, process_s
        overdue_ms = self._clock.now_ms() - self._due_ms
        if self.on_tick is not None:
            self.on_tick(overdue_ms, self._interval_ms + overdue_ms, round(process_ms))
        late_ms = max(overdue_ms, self._busiest_ms())
        collector_ms = round(1000 * self._collected_s)
        self._interval_ms = IDLE_TICK_MS if loop_ms < IDLE_SHARE * self._interval_ms else TICK_MS
        self._arrange()
        self.observe(late_ms, round(loop_ms), round(process_ms), collector_ms)

    def _on_collection(self, phase: str, _info: dict[str, int]) -> None:
        """Python begins ("start") or ends a garbage collection. The loop stands still meanwhile, whichever thread collects."""
        now_s = time.perf_counter()
        if phase == "start":
            self._collecting_s = now_s
        else:
            self._collected_s += now_s - self._collecting_s

    def observe(self, late_ms: int, loop_ms: int, process_ms: int, collector_ms: int = 0) -> None:
        """The timer was `late_ms` late. CPU time since it was set: `loop_ms` of this thread, `process_ms` of all threads of the process.

        `collector_ms`: how long the garbage collector ran.
        """
        late_ms, now_ms = max(late_ms, 0), self._clock.now_ms()
        self.pauses_ms.observe(late_ms)
        if late_ms > PAUSE_MS:
            self.longest_pause.observe(late_ms)
        busiest = self._busiest()
        if late_ms <= PAUSE_MS or (now_ms < self._quiet_until_ms and late_ms < 2 * self._told_ms):
            return
        worked_ms = min(loop_ms, late_ms)
        if collector_ms > late_ms // 2:
            why = f"garbage collection took {collector_ms} ms"
        elif worked_ms > PAUSE_MS:
            why = f"slowest request: {busiest}" if busiest else "no request was slow; caused by the log or replication"
        elif late_ms < STARVED_MS:
            return  # only counted in the metric
        elif process_ms - loop_ms > late_ms // 2:
            why = "other threads of this node were at work"
        else:
            why = "the machine was busy with other processes or suspended"
        self._told_ms, self._quiet_until_ms = late_ms, now_ms + QUIET_MS
        log.warning("event loop paused for %d ms, of which it worked %d ms; %s", late_ms, worked_ms, why)

    def _on_error(self, _loop: asyncio.AbstractEventLoop, context: Mapping[str, Any]) -> None:
        """A callback raised an exception. The operation that it belongs to fails or times out; the node continues."""
        if context.get("exception") is ConnectionResetError:  # aiofastnet's word for a peer that leaves in a handshake, which its caller logs
            return
        self.callback_errors += 1
        log.error("unexpected error in a callback: %s", context.get("message", ""), exc_info=context.get("exception"))
