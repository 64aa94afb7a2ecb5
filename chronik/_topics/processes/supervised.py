"""The side of a worker process that has a parent: it reports to it, follows its orders, and watches its memory."""

from __future__ import annotations

import argparse
import atexit
import logging
from collections.abc import Sequence
from math import inf

from chronik._clock import monotonic
from chronik._topics.errors import TopicError
from chronik._topics.failures import report_death
from chronik._topics.port import Probes
from chronik._topics.processes.guard import BEAT_S
from chronik._topics.processes.last_verdicts import give_last_verdicts
from chronik._topics.processes.link import Link
from chronik._topics.processes.memory import resident_bytes
from chronik._topics.processes.native import pause, start_thread
from chronik._topics.processes.stopping import Stop
from chronik._topics.suspects import CRASHES
from chronik._topics.worker import Worker
from chronik._values.size import size_text

log = logging.getLogger("chronik")
LEAK_S = 1.0
"""Memory has leaked if it stays above the limit for so long, and outlasts all calls that ran when it rose."""
PEAK_S = 5.0
"""Otherwise a call may still free it. After this time the parent replaces the process if it has room for a successor."""


class Supervised:
    """Has one thread that receives the parent's orders, and one that sends it the status. Make it after the application is imported."""

    def __init__(self, link: Link, stop: Stop, workers: Sequence[Worker], probes: Probes, arguments: argparse.Namespace) -> None:
        self._link = link
        self._stop = stop
        self._workers = workers
        self._probes = probes
        self._memory_bytes_max: int | None = arguments.max_memory
        self._has_metrics = arguments.port is not None
        self._has_started = False
        self._rose_s = inf
        """The process has been above its memory since this time."""
        self._is_large = False
        CRASHES.on_begin = lambda place: link.send(suspect=place)
        stop.settle_calls = self._finish
        atexit.register(self.report)
        start_thread(self._follow_orders)
        start_thread(self._keep_reporting)

    def check_memory(self) -> None:
        """Raises TopicError if the process is too large before its first call. It would be replaced again and again."""
        excess = self._excess_of_memory()
        if excess is not None:
            raise TopicError(f"before its first call, {excess}; raise that limit")

    def notice_start(self) -> None:
        """Call it before the first call, so that the parent does not take a crash for a failed start."""
        self._has_started = True
        for worker in self._workers:
            assert worker.consumer is not None
            worker.consumer.repeat_crashes()
        self.report()

    def watch_memory(self) -> None:
        """Raises TopicError like `check_memory`."""
        excess = self._excess_of_memory()
        now_s = monotonic()
        if excess is None:
            self._rose_s = inf
            self._is_large = False
            return
        self._rose_s = min(self._rose_s, now_s)
        excess_s = now_s - self._rose_s
        if excess_s >= LEAK_S and all(worker.oldest_call_s(now_s) < excess_s for worker in self._workers):
            if not any(worker.finished or worker.busy for worker in self._workers):
                self.check_memory()
            self._stop.retire(excess)
        elif excess_s >= PEAK_S and not self._is_large:
            log.warning("This process is replaced if there is room for a successor: %s", excess)
            self._is_large = True

    def report(self) -> None:
        self._link.send(
            has_started=self._has_started,
            is_leaving=self._stop.is_requested,
            is_large=self._is_large,
            problem=self._probes.health_problem(),
            metrics=self._probes.handler_metrics() if self._has_metrics else [],
        )

    def _finish(self) -> None:
        give_last_verdicts(self._workers)
        self.report()

    def _excess_of_memory(self) -> str | None:
        if self._memory_bytes_max is None:
            return None
        size_bytes = resident_bytes()
        if size_bytes <= self._memory_bytes_max:
            return None
        return f"the process takes {size_text(size_bytes)}, and --max-memory is {size_text(self._memory_bytes_max)}"

    def _keep_reporting(self) -> None:
        while True:
            self.report()
            pause(BEAT_S)

    def _follow_orders(self) -> None:
        for order in self._link.receive():
            CRASHES.notes = order.get("crashes", CRASHES.notes)
            if "drain_s" in order:
                self._stop.request(order["drain_s"])
            if "scrape" in order:
                start_thread(self._send_gauges)
            if "death" in order:
                report_death(order["death"])
        log.warning("The parent process has ended, so this one gives its values back and ends, too")
        self._stop.request(0)

    def _send_gauges(self) -> None:
        """It asks the database, which may hang."""
        self._link.send(gauges=self._probes.relay_metrics())
