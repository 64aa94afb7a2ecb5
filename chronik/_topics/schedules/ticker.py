"""Gives the schedules of a process their turns, with one thread and a few clients for all that use one cluster.

A schedule that only waits for its tick has no turn until then. A survey, with a few requests for each leader, shows whether it has changed.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from chronik._clock import monotonic
from chronik._cluster.handle import ClusterHandle
from chronik._forks import PerProcess
from chronik._kafka.client.connection.background import Work
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.pool import ClientPool
from chronik._topics.schedules.schedule import Schedule
from chronik._topics.schedules.store import Look, Survey, survey

log = logging.getLogger("chronik")

LOOK_S = 5.0
"""A change of a schedule, or of its leader's clock, is noticed within this time."""
TURNS_AT_ONCE = 2
"""Each pool runs so many, besides those that hang. More would flood a slow broker, whose turns all seem to hang."""
NEAR_S = 60.0
"""While no turn is so near, only the surveys keep their connections."""


@dataclass(eq=False)
class _Entry:
    """The ticker keeps an entry for each schedule. Only its thread changes one."""

    schedule: Schedule
    due_s: float = 0.0
    """The next turn is due at this monotonic time."""
    turn: Future[float] | None = None
    """It is queued or runs, and owns the schedule meanwhile."""
    is_check: bool = False
    """A survey has asked for the turn, before it was due."""


class _Surveying(NamedTuple):
    result: Future[Survey]
    looks: dict[_Entry, Look]
    """The schedules had these when it began."""


class Ticker:
    """A ticker decides when each of its schedules has a turn. Its thread sends no request itself, and ends with the last schedule.

    The turns run in two pools, so that a tick never waits behind schedules that fail. `retire` lets no further schedule find the ticker.
    """

    def __init__(self, pattern: Client, lock: threading.Lock, retire: Callable[[], object]) -> None:
        self.entries: list[_Entry] = []
        """It is changed under `lock`, which the creator holds until it has added the first."""
        self.wake = threading.Event()
        self._lock = lock
        self._retire = retire
        self._tick_pool = ClientPool(pattern, TURNS_AT_ONCE, self.wake.set)
        self._check_pool = ClientPool(pattern, TURNS_AT_ONCE, self.wake.set)
        """It has the first turns, those after a failure, and those that a survey asks for."""
        self._survey_pool = ClientPool(pattern, 1, self.wake.set)
        self._surveys: dict[int, _Surveying] = {}
        """Each leader has at most one."""
        self._survey_at_s = 0.0
        threading.Thread(target=self._run, name="chronik-ticker", daemon=True).start()

    def _run(self) -> None:
        with closing(self._tick_pool), closing(self._check_pool), closing(self._survey_pool):
            try:
                while entries := self._remaining():
                    self.wake.wait(self._step(entries) - monotonic())
                    self.wake.clear()
            except Exception as error:
                log.exception("The schedules have stopped")
                with self._lock:
                    self._retire()
                for entry in self.entries:
                    entry.schedule.crash = error

    def _remaining(self) -> list[_Entry]:
        with self._lock:
            self.entries = [entry for entry in self.entries if not entry.schedule.has_ended]
            if not self.entries:
                self._retire()
            return list(self.entries)

    def _step(self, entries: list[_Entry]) -> float:
        """Do what is due, without waiting. Returns when to step again."""
        now_s = monotonic()
        for entry in entries:
            self._maybe_end_turn(entry, now_s)
        for leader in [leader for leader, one in self._surveys.items() if one.result.done()]:
            self._end_survey(self._surveys.pop(leader))
        for entry in entries:
            if entry.due_s <= now_s or entry.schedule.has_news:
                self._maybe_begin_turn(entry)
        if now_s >= self._survey_at_s:
            self._begin_surveys(entries, now_s)
        times_s = [pool.step(now_s) for pool in (self._tick_pool, self._check_pool, self._survey_pool)]
        if all(entry.turn is None and entry.due_s > now_s + NEAR_S for entry in entries):
            self._tick_pool.close()
            self._check_pool.close()
        return min(self._survey_at_s, *times_s, *(entry.due_s for entry in entries if entry.due_s > now_s))

    def _submit(self, pool: ClientPool, work: Work) -> Future[Any]:
        future: Future[Any] = Future()
        future.add_done_callback(lambda _: self.wake.set())
        pool.submit(work, future)
        return future

    def _maybe_begin_turn(self, entry: _Entry) -> None:
        """A check that is still queued gives way to the tick."""
        schedule = entry.schedule
        if entry.turn is None or (entry.is_check and entry.turn.cancel()):
            is_healthy = schedule.has_joined and schedule.errors.error is None
            entry.turn = self._submit(self._tick_pool if is_healthy else self._check_pool, schedule.take_turn)
            entry.is_check = False

    def _maybe_end_turn(self, entry: _Entry, now_s: float) -> None:
        if entry.turn is not None and entry.turn.done():
            pause_s = entry.turn.result()
            entry.due_s = now_s + (pause_s if entry.schedule.is_waiting else min(pause_s, LOOK_S))
            entry.turn = None

    def _begin_surveys(self, entries: list[_Entry], now_s: float) -> None:
        self._survey_at_s = now_s + LOOK_S
        by_leader: dict[int, dict[_Entry, Look]] = {}
        for entry in entries:
            look = entry.schedule.look
            if look is not None and entry.turn is None and entry.schedule.is_waiting and entry.due_s > self._survey_at_s:
                by_leader.setdefault(look.leader, {})[entry] = look
        for leader in by_leader.keys() - self._surveys.keys():
            looks = by_leader[leader]
            work = partial(survey, names={entry.schedule.topic for entry in looks}, leader=leader)
            self._surveys[leader] = _Surveying(self._submit(self._survey_pool, work), looks)

    def _end_survey(self, surveying: _Surveying) -> None:
        """After a failure each schedule looks for itself, and so finds out whether the cause concerns it."""
        found = None if surveying.result.exception() else surveying.result.result()
        for entry, look in surveying.looks.items():
            schedule = entry.schedule
            if entry.turn is not None or schedule.look is not look or not schedule.is_waiting:
                continue
            if found is not None and found.confirms(schedule.topic, look):
                entry.due_s = found.read_s + schedule.pause_s(found.now_ms)
            else:
                entry.turn = self._submit(self._check_pool, schedule.take_turn)
                entry.is_check = True


class _Tickers:
    """Holds the running tickers of one process, one for each cluster."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running: dict[ClusterHandle, Ticker] = {}

    def start(self, schedule: Schedule, cluster: ClusterHandle, pattern: Client) -> None:
        with self._lock:
            if cluster not in self._running:
                self._running[cluster] = Ticker(pattern, self._lock, partial(self._running.pop, cluster))
            self._running[cluster].entries.append(_Entry(schedule))
            self._running[cluster].wake.set()

    def stop(self, schedule: Schedule) -> None:
        """Does not wait, because a request can hang. Nothing is written after that request."""
        schedule.is_stopped = True
        self.wake()

    def wake(self) -> None:
        with self._lock:
            for ticker in self._running.values():
                ticker.wake.set()


tickers = PerProcess(_Tickers)
