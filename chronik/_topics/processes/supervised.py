"""The side of a worker process that has a parent: it reports to it, follows its orders, and retires when it should be replaced."""

from __future__ import annotations

import argparse
import atexit
import logging
import threading
import time
from collections.abc import Sequence

from chronik._topics.errors import TopicError
from chronik._topics.outbox.relay import Relay
from chronik._topics.probe import probes_of
from chronik._topics.processes.guard import BEAT_S, Guard
from chronik._topics.processes.last_verdicts import give_last_verdicts
from chronik._topics.processes.link import Link
from chronik._topics.processes.memory import resident_bytes
from chronik._topics.processes.stopping import Stop
from chronik._topics.suspects import CRASHES
from chronik._topics.timeouts import is_debugged
from chronik._topics.worker import Worker
from chronik._values.size import size_text

log = logging.getLogger("chronik")
STUCK_LOOKS = 4
"""A call must be stuck in so many looks in a row. After a suspension or a freeze, each call seems stuck for a moment."""


class Supervised:
    """Has one thread that receives the parent's orders, and one that sends it the status. Make it before the application is imported."""

    def __init__(self, link: Link, stop: Stop, guard: Guard, arguments: argparse.Namespace) -> None:
        self._link = link
        self._stop = stop
        self._memory_bytes_max: int | None = arguments.max_memory
        self._has_metrics = arguments.port is not None
        self._workers: Sequence[Worker] = ()
        self._probes = probes_of((), None)
        self._has_started = False
        self._stuck_looks = 0
        CRASHES.on_begin = lambda place: guard.tell(suspect=place)
        threading.Thread(target=self._follow_orders, name="chronik-orders", daemon=True).start()

    def attach(self, workers: Sequence[Worker], relay: Relay | None) -> None:
        self._workers = workers
        self._probes = probes_of(workers, relay)
        self._stop.settle_calls = self._finish
        atexit.register(self.report)
        threading.Thread(target=self._keep_reporting, name="chronik-status", daemon=True).start()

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

    def maybe_retire(self) -> None:
        """Stop the process if a call is stuck, or it has passed its memory. The other calls may take their time."""
        if not any(worker.finished or worker.busy for worker in self._workers):
            self.check_memory()
        stuck = self._probes.live_problem()
        self._stuck_looks = 0 if stuck is None or is_debugged() else self._stuck_looks + 1
        reason = self._excess_of_memory()
        if stuck is not None and self._stuck_looks >= STUCK_LOOKS:
            reason = stuck.removesuffix("; restart the process")
        if reason is not None:
            log.warning("This process takes no more values, and is replaced: %s", reason)
            self._stop.request(None)

    def report(self) -> None:
        self._link.send(
            has_started=self._has_started,
            is_leaving=self._stop.is_requested,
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
            time.sleep(BEAT_S)

    def _follow_orders(self) -> None:
        for order in self._link.receive():
            CRASHES.notes = order.get("crashes", CRASHES.notes)
            if "drain_s" in order:
                self._stop.request(order["drain_s"])
            if "scrape" in order:
                threading.Thread(target=self._send_gauges, name="chronik-gauges", daemon=True).start()
        log.warning("The parent process has ended, so this one gives its values back and ends, too")
        self._stop.request(0)

    def _send_gauges(self) -> None:
        """It asks the database, which may hang."""
        self._link.send(gauges=self._probes.relay_metrics())
