"""The parent: runs N worker processes until a signal arrives, replaces those that die, freeze or retire, and answers the probes for all.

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
from chronik._topics.processes.rules import FAILED, stop_signals
from chronik._topics.reloading import Sources

log = logging.getLogger("chronik")
TICK_S = 0.25
SILENT_S = 5.0
"""A process that has sent no status for this time is unhealthy."""
FROZEN_S = 30.0
"""After this time it loses its place. It is not killed, because a call may have the right to hold the GIL; its keeper judges that."""
RELOAD_DRAIN_S = 5.0
CRASH_NOTES_MAX = 100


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
        self._exit_code: int | None = None
        """It is set from the stop on."""
        self._signals: list[int] = []
        self._echoes = Echoes()
        self._crashes: dict[str, str] = {}
        """Where processes have died, by the job that was under suspicion."""
        self._ended_counters: list[str] = []
        self._replacements = {"died": 0, "retired": 0}
        self._lock = threading.Lock()
        """The threads of the probes and of the links take it to read `_children` and what belongs to them."""

    def run(self) -> int:
        """Return the exit code. Raises TopicError if a port is in use."""
        for number in stop_signals(with_hangup=True):
            signal.signal(number, self._note_signal)
        open_ports(self._arguments, Probes(self._metrics, self._relay_gauges, self._health_problem, live_problem=lambda: None))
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
        """Free the place if its process is leaving or hangs. One that has just ended is watched once more, for its last status."""
        child.count_time(TICK_S)
        self._has_started |= child.has_started
        if child.worked_s >= STABLE_S:
            place.deaths = 0
        may_be_debugged = self._sources is not None
        if child.status["is_leaving"] or (not may_be_debugged and self._maybe_stop_hanging(place, child)):
            place.child = None
            self._replacements["retired"] += 1

    def _maybe_stop_hanging(self, place: Place, child: Child) -> bool:
        if child.silent_s >= FROZEN_S:
            log.warning("Replacing %s, which has not answered for %.0f s", child.name, child.silent_s)
            child.stop(None)
            return True
        if child.starting_s >= place.start_limit_s:
            place.slow_starts += 1
            log.error("Replacing %s, which has not started in %.0f s; the next has %.0f s", child.name, child.starting_s, place.start_limit_s)
            child.stop(0)
            return True
        return False

    def _maybe_fill(self, place: Place) -> None:
        is_due = place.child is None and monotonic() >= place.start_at_s
        has_room = len(self._children) < 2 * len(self._places)
        if not is_due or not has_room or self._is_reloading or self._exit_code is not None:
            return
        try:
            child = Child(self._words, self._spread_crashes)
        except OSError as error:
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
        if place is not None:
            place.child = None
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

    def _spread_crashes(self, crashes: dict[str, str]) -> None:
        with self._lock:
            self._crashes = dict(list((self._crashes | crashes).items())[-CRASH_NOTES_MAX:])
            for child in self._children:
                child.order(crashes=self._crashes)

    def _reap_orphans(self) -> None:
        """The first process of a container inherits keepers and the children of handlers. They would stay as zombies."""
        if sys.platform != "linux":
            return
        own = {child.process.pid for child in self._children}
        with suppress(ChildProcessError):
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid not in own:
                os.waitpid(ended.si_pid, 0)

    # The probes, on their own threads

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
        children = [place.child for place in self._places]
        child = next((one for one in children if one is not None and one.has_started and one.silent_s < SILENT_S), None)
        if child is None or self._arguments.outbox is None:
            return []
        return child.scrape()


def _sentence(text: str) -> str:
    return text[0].upper() + text[1:]
