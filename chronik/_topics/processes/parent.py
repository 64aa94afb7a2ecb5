"""The parent: runs N worker processes until a signal arrives, replaces those that die or retire, and answers the probes for all.

It has no event loop. Its main thread looks at the processes in ticks, and a signal handler only notes the signal.
"""

from __future__ import annotations

import argparse
import logging
import os
import signal
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from math import inf

from chronik._clock import monotonic
from chronik._echoes import Echoes
from chronik._topics.errors import TopicError
from chronik._topics.port import Probes, open_ports
from chronik._topics.processes import totals
from chronik._topics.processes.children import DEATHS_REPORTED, STABLE_S, Child, Place
from chronik._topics.processes.logs import set_up_log
from chronik._topics.processes.rules import FAILED, FROZEN_S, SLOW_START_S, stop_signals
from chronik._topics.reloading import Sources

log = logging.getLogger("chronik")
TICK_S = 0.25
SILENT_S = 5.0
"""A process that has sent no status for this time is unhealthy."""
RELOAD_DRAIN_S = 5.0
CRASH_NOTES_MAX = 100
NOTE_LENGTH_MAX = 3000


def maybe_supervise(arguments: argparse.Namespace, words: Sequence[str]) -> None:
    """If the command asks for a parent, be it, and exit. Each worker process gets the same `words`."""
    wants_parent = arguments.command == "run" and (arguments.processes or arguments.max_memory or arguments.reload)
    if not wants_parent:
        return
    set_up_log(arguments.log_level)
    try:
        sys.exit(Parent(arguments, words).run())
    except TopicError as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(FAILED)


class Parent:
    """Keeps a process in each place. As many again may be leaving, while their last calls finish."""

    def __init__(self, arguments: argparse.Namespace, words: Sequence[str]) -> None:
        self._arguments = arguments
        self._words = words
        self._places = [Place() for _ in range(arguments.processes or 1)]
        self._children: list[Child] = []
        """All processes, also those that are leaving."""
        self._sources = Sources() if arguments.reload else None
        self._is_reloading = False
        """The old code still runs, and the new one waits for its end."""
        self._has_started = False
        """A process has begun to take values. Until then, a failure is a mistake in the command or the application."""
        self._start_s_max = 0.0
        self._exit_code: int | None = None
        """It is set from the stop on."""
        self._signals: list[int] = []
        self._echoes = Echoes()
        self._crashes: dict[str, str] = {}
        """Where processes have died, by the job that was under suspicion."""
        self._deaths: deque[str] = deque(maxlen=CRASH_NOTES_MAX)
        """The application's logging has yet to get these."""
        self._ended_counters: list[str] = []
        self._replacements = {"died": 0, "retired": 0}
        self._lock = threading.Lock()
        """The threads of the probes take it to read `_children` and what belongs to them."""

    def run(self) -> int:
        """Return the exit code. Raises TopicError if a port is in use."""
        for number in stop_signals(with_hangup=True):
            signal.signal(number, self._note_signal)
        open_ports(self._arguments, Probes(self._metrics, self._relay_gauges, self._health_problem, self._live_problem))
        while self._exit_code is None or self._children:
            self._tick()
            time.sleep(TICK_S)
        return self._exit_code

    def _note_signal(self, number: int, _frame: object) -> None:
        if self._echoes.is_new_request():
            self._signals.append(number)

    def _tick(self) -> None:
        self._obey_signals()
        if self._sources is not None and self._exit_code is None:
            self._maybe_reload(self._sources)
        ended = [child for child in self._children if child.maybe_reap()]
        for place in self._places:
            if place.child is not None:
                self._watch(place, place.child)
        for child in list(self._children):
            if child in ended:
                self._notice_end(child)
            elif monotonic() >= child.kill_at_s:
                log.warning("Killing %s, which has not ended after its drain", child.name)
                child.kill_at_s = inf
                child.process.kill()
        self._is_reloading &= bool(self._children)
        for place in self._places:
            self._maybe_fill(place)
        while self._deaths and (working := self._working_child()):
            working.order(death=self._deaths.popleft())
        if os.getpid() == 1:
            self._reap_orphans()

    def _obey_signals(self) -> None:
        if self._signals and self._exit_code is None:
            self._exit_code = 0
            self._stop_all(self._drain_s())
        is_repeated = len(set(self._signals)) < len(self._signals)
        if is_repeated:
            self._exit_code = FAILED
            for child in self._children:
                child.process.kill()

    def _drain_s(self) -> float | None:
        drain_s: float | None = self._arguments.drain
        if self._sources is None:
            return drain_s
        return RELOAD_DRAIN_S if drain_s is None else min(drain_s, RELOAD_DRAIN_S)

    def _stop_all(self, drain_s: float | None) -> None:
        self._places = [Place() for _ in self._places]
        for child in self._children:
            child.stop(drain_s)

    def _maybe_reload(self, sources: Sources) -> None:
        changed = sources.take_change()
        if changed is not None:
            print(f"{changed} has changed; starting again", file=sys.stderr, flush=True)
            self._is_reloading = True
            self._has_started = False
            self._stop_all(self._drain_s())

    def _watch(self, place: Place, child: Child) -> None:
        """Free the place if its process is leaving. One that has just ended is watched once more, for its last status."""
        child.count_time(TICK_S)
        if child.has_started:
            self._has_started = True
            self._start_s_max = max(self._start_s_max, child.starting_s)
            place.failed_starts = 0
        elif child.starting_s == SLOW_START_S:
            log.warning("%s has not finished its imports and lifespans in %.0f s", _sentence(child.name), SLOW_START_S)
        if child.worked_s >= STABLE_S:
            place.deaths = 0
        is_replaced = child.status["is_large"] and self._has_room(sum(one.child is None for one in self._places) + 1)
        if is_replaced:
            child.stop(None)
        if is_replaced or child.status["is_leaving"]:
            place.child = None
            self._replacements["retired"] += 1

    def _has_room(self, count: int) -> bool:
        return len(self._children) + count <= 2 * len(self._places)

    def _maybe_fill(self, place: Place) -> None:
        is_due = place.child is None and monotonic() >= place.start_at_s
        if not is_due or not self._has_room(1) or self._is_reloading or self._exit_code is not None:
            return
        try:
            child = Child(self._words)
        except OSError as error:
            place.failed_starts += 1
            self._notice_death(place, f"no process can be started: {error}", FAILED)
            return
        log.info("Started %s", child.name)
        with self._lock:
            place.child = child
            self._children.append(child)
        child.order(crashes=self._crashes)

    def _notice_end(self, child: Child) -> None:
        code = child.process.returncode
        place = next((one for one in self._places if one.child is child), None)
        with self._lock:
            self._children.remove(child)
            self._ended_counters = totals.combined([self._ended_counters, totals.counters(child.status["metrics"])])
        if code != 0:
            self._report_crash(child)
        if place is not None:
            place.child = None
            place.failed_starts += not child.has_started
            self._notice_death(place, child.describe_end(), code if code > 0 else FAILED)
        elif code != 0 and child.has_started:
            log.warning("While it was stopping, %s", child.describe_end())
            if self._exit_code == 0 and self._sources is None:
                self._exit_code = FAILED

    def _notice_death(self, place: Place, description: str, code: int) -> None:
        now_s = monotonic()
        place.notice_death(description, now_s)
        if self._has_started:
            self._replacements["died"] += 1
            log.error("%s; the next starts in %g s (deaths in a row: %d)", _sentence(description), round(place.start_at_s - now_s), place.deaths)
        elif self._sources is not None:
            log.error("%s; it starts again when a file changes", _sentence(description))
            place.start_at_s = inf
        else:
            log.error("%s before any process had started its handlers, so the command stops", _sentence(description))
            self._exit_code = code
            self._stop_all(0)

    def _report_crash(self, child: Child) -> None:
        crash = child.describe_crash()
        if crash:
            log.error("%s has written its stacks. %s", _sentence(child.name), crash)
        note = crash[:NOTE_LENGTH_MAX]
        if child.has_started:
            self._deaths.append(f"{child.describe_end()}\n{note}".rstrip())
        if note and child.suspect is not None:
            self._crashes = dict([*self._crashes.items(), (child.suspect, note)][-CRASH_NOTES_MAX:])
            for other in self._children:
                other.order(crashes=self._crashes)

    def _reap_orphans(self) -> None:
        """The first process of a container inherits keepers and the children of handlers. They would stay as zombies."""
        if sys.platform != "linux":
            return
        own = {child.process.pid for child in self._children}
        with suppress(ChildProcessError):
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid not in own:
                os.waitpid(ended.si_pid, 0)

    def _working_child(self) -> Child | None:
        children = [place.child for place in self._places]
        return next((one for one in children if one is not None and one.has_started and one.silent_s < SILENT_S), None)

    # The probes, on their own threads

    def _live_problem(self) -> str | None:
        """Describe what the parent cannot mend. A start may take twice as long as the slowest that has succeeded, and some minutes more."""
        children = [place.child for place in self._places]
        for place, child in zip(self._places, children, strict=False):
            if place.failed_starts >= DEATHS_REPORTED:
                return f"{place.failed_starts} processes in a row could not start; the last time, {place.last_death}"
            if self._has_started and child is not None and not child.has_started and child.starting_s > 2 * self._start_s_max + FROZEN_S:
                return f"{child.name} has not started in {child.starting_s:.0f} s"
        if all(child is not None and child.silent_s >= FROZEN_S for child in children):
            return f"no process has answered for {FROZEN_S:.0f} s"
        return None

    def _health_problem(self) -> str | None:
        return next(filter(None, map(self._problem_of, self._places)), None)

    def _problem_of(self, place: Place) -> str | None:
        child = place.child
        if self._exit_code is not None:
            return "the processes are stopping"
        if place.deaths >= DEATHS_REPORTED:
            return f"{place.deaths} processes have died in a row; the last time, {place.last_death}"
        if child is None:
            return "a process has ended or is leaving, and the next has not started yet"
        if child.silent_s >= SILENT_S:
            return f"{child.name} has not answered for {child.silent_s:.0f} s"
        problem = child.status["problem"]
        return None if problem is None else f"{child.name}: {problem}"

    def _metrics(self) -> list[str]:
        with self._lock:
            placed = [place.child for place in self._places]
            texts = [child.status["metrics"] if child in placed else totals.without_up(child.status["metrics"]) for child in self._children]
            texts.append(self._ended_counters)
        healthy = sum(self._problem_of(place) is None for place in self._places)
        return [*totals.combined(texts), *totals.own_lines(len(placed), healthy, self._replacements)]

    def _relay_gauges(self) -> list[str]:
        """Ask one process, because each has a relay that reads the same database."""
        child = self._working_child()
        if child is None or self._arguments.outbox is None:
            return []
        return child.scrape()


def _sentence(text: str) -> str:
    return text[0].upper() + text[1:]
