"""The parent's view of one worker process, and of the place that successive processes fill."""

from __future__ import annotations

import re
import signal
import sys
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from queue import SimpleQueue
from typing import Any

from chronik._clock import monotonic
from chronik._topics.port import REQUEST_S
from chronik._topics.processes.link import start_linked
from chronik._topics.processes.rules import EXIT_S, LAST_STEPS_S

KEEPER_S = 2.0
"""The parent waits so long for the keeper of a process that has ended, which ends its children."""
BACKOFF_S = 0.5
BACKOFF_S_MAX = 16.0
DEATHS_REPORTED = 3
"""From so many deaths in a row on, the command is unhealthy."""
STABLE_S = 30.0
"""A process that has worked for this time clears the deaths before it."""
IMPORTING = {"has_started": False, "is_leaving": False, "is_large": False, "problem": "it is starting", "metrics": []}
"""A process has this status while it imports the application. It reads no orders until then."""


class Child:
    """A child is a worker process. A thread receives its messages, and another sends the orders, because a frozen process reads none."""

    def __init__(self, words: Sequence[str]) -> None:
        self.process, self._link = start_linked([sys.executable, "-P", "-m", "chronik._topics.command", *words])
        self.status: dict[str, Any] = IMPORTING
        """The last that `Supervised.report` has sent."""
        self.suspect: str | None = None
        """The last call for a job that may have crashed an earlier process."""
        self.silent_s = 0.0
        """The time since the last status."""
        self.starting_s = 0.0
        self.worked_s = 0.0
        self.kill_at_s = inf
        self._gauges: list[str] = []
        self._scraped = threading.Condition()
        self._orders: SimpleQueue[dict[str, object] | None] = SimpleQueue()
        self._receiver = threading.Thread(target=self._receive, daemon=True)
        self._receiver.start()
        threading.Thread(target=self._send_orders, daemon=True).start()

    @property
    def name(self) -> str:
        return f"process {self.process.pid}"

    @property
    def has_started(self) -> bool:
        return bool(self.status["has_started"])

    def count_time(self, tick_s: float) -> None:
        """The parent adds its ticks up, because a clock would also count a suspension."""
        if self.has_started:
            self.silent_s += tick_s
            self.worked_s += tick_s
        else:
            self.starting_s += tick_s

    def order(self, **order: object) -> None:
        self._orders.put(order)

    def scrape(self) -> list[str]:
        """Return the gauges of its relay, or none if the database does not answer."""
        with self._scraped:
            self.order(scrape=True)
            return self._gauges if self._scraped.wait(REQUEST_S) else []

    def stop(self, drain_s: float | None) -> None:
        """The process ends by itself after the drain. The parent has to kill only one that is frozen."""
        self.order(drain_s=drain_s)
        if self.status is IMPORTING:
            self.process.terminate()
        if drain_s is not None:
            self.kill_at_s = min(self.kill_at_s, monotonic() + drain_s + EXIT_S + LAST_STEPS_S + 1)

    def maybe_reap(self) -> bool:
        """Return whether the process has ended. Its last messages have then arrived."""
        if self.process.poll() is None:
            return False
        self._receiver.join(KEEPER_S)
        self._orders.put(None)
        return True

    def describe_end(self) -> str:
        code = self.process.returncode
        if code >= 0:
            return f"{self.name} has exited with {code}"
        return f"{self.name} has died of signal {-code} ({signal.strsignal(-code)})"

    def describe_crash(self) -> str:
        """Return the stack that has crashed, or those of the calls after a freeze; or nothing if the process has written none."""
        if not self._link.dump:
            return ""
        parts = re.split(r"\n+(?=Thread |Current thread |Extension modules)", self._link.dump.decode(errors="replace").strip())
        if parts[0].startswith("Fatal"):
            event = "has crashed"
            chosen = [part for part in parts if part.startswith(("Fatal", "Current thread"))]
        else:
            event = "was frozen by a call that holds the GIL"
            chosen = [part for part in parts if 'calling.py", line' in part or part.endswith("...")]  # a deep stack is cut off
        return "\n".join([f"The process {event}:", *(chosen or parts)])

    def _receive(self) -> None:
        for message in self._link.receive():
            if "suspect" in message:
                self.suspect = message["suspect"]
            elif "gauges" in message:
                with self._scraped:
                    self._gauges = message["gauges"]
                    self._scraped.notify_all()
            else:
                self.status = message
                self.silent_s = 0.0

    def _send_orders(self) -> None:
        while (order := self._orders.get()) is not None:
            self._link.send(**order)
        self._link.connection.close()


@dataclass(eq=False)
class Place:
    """A place is one of the N in `--processes N`."""

    child: Child | None = None
    """This process takes the values. One that is leaving has no place."""
    deaths: int = 0
    """So many of its processes have died in a row."""
    last_death: str = ""
    start_at_s: float = -inf
    """An empty place is filled from this time on."""
    failed_starts: int = 0
    """So many of its processes in a row have died before they had started."""

    def notice_death(self, description: str, now_s: float) -> None:
        """The first death is made up for at once, and further ones after a wait that doubles."""
        wait_s = min(BACKOFF_S * 2.0 ** min(self.deaths, 32), BACKOFF_S_MAX)
        self.start_at_s = now_s + (wait_s if self.deaths else 0.0)
        self.deaths += 1
        self.last_death = description
