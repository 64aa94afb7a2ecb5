"""Timers of the groups, by group id. Does not read a clock; times are passed in, in ms."""

from __future__ import annotations

import heapq
from enum import IntEnum
from typing import Final

from wal.entry import META_GROUP, GroupId

TIMERS_PER_TICK: Final = 500
OUTDATED_TIMERS_PER_TICK: Final = 2000


class TimerKind(IntEnum):
    ELECTION = 0
    CHECK_QUORUM = 1
    TRANSFER = 2


META_TIMERS: Final = len(TimerKind)

Heap = list[tuple[int, int, TimerKind, GroupId]]
"""(deadline in ms, sequence number, kind, group)"""


class Timers:
    """Arming a timer again replaces it. The old heap entry stays and is skipped later.

    There are three heaps: `__meta`, elections of partitions, other timers of partitions. Thousands of one kind do not delay the others.
    """

    __slots__ = ("_armed", "_elections", "_meta", "_others", "_sequence", "elections")

    def __init__(self) -> None:
        self._meta: Heap = []
        self._elections: Heap = []
        self._others: Heap = []
        self._armed: dict[tuple[GroupId, TimerKind], int] = {}  # -> sequence number of the valid heap entry
        self.elections = 0  # number of armed election timers
        self._sequence = 0

    def arm(self, group: GroupId, kind: TimerKind, deadline_ms: int) -> None:
        self._sequence += 1
        if kind == TimerKind.ELECTION and (group, kind) not in self._armed:
            self.elections += 1
        self._armed[group, kind] = self._sequence
        heap = self._meta if group == META_GROUP else self._elections if kind == TimerKind.ELECTION else self._others
        heapq.heappush(heap, (deadline_ms, self._sequence, kind, group))

    def disarm(self, group: GroupId, kind: TimerKind) -> None:
        if self._armed.pop((group, kind), None) is not None and kind == TimerKind.ELECTION:
            self.elections -= 1

    def is_armed(self, group: GroupId, kind: TimerKind) -> bool:
        return (group, kind) in self._armed

    def any_armed(self) -> bool:
        return bool(self._armed)

    def forget(self, group: GroupId) -> None:
        for kind in TimerKind:
            self.disarm(group, kind)

    def take_due(self, now_ms: int) -> list[tuple[GroupId, TimerKind]]:
        """Remove and return the timers that are due, except elections of partitions; at most TIMERS_PER_TICK timers of partitions."""
        return self._take(self._meta, now_ms, META_TIMERS) + self._take(self._others, now_ms, TIMERS_PER_TICK)

    def elections_after(self, time_ms: int) -> list[GroupId]:
        """The partitions whose election timers are due after `time_ms`."""
        armed = self._armed
        return [group for due_ms, sequence, kind, group in self._elections if due_ms > time_ms and armed.get((group, kind)) == sequence]

    def take_election(self, now_ms: int) -> GroupId | None:
        """Remove and return the partition whose election is overdue for the longest time; None if none is due."""
        due = self._take(self._elections, now_ms, 1)
        return due[0][0] if due else None

    def _take(self, heap: Heap, now_ms: int, most: int) -> list[tuple[GroupId, TimerKind]]:
        due: list[tuple[GroupId, TimerKind]] = []
        armed = self._armed
        for _ in range(OUTDATED_TIMERS_PER_TICK):
            if not heap or heap[0][0] > now_ms or len(due) == most:
                break
            _, sequence, kind, group = heapq.heappop(heap)
            if armed.get((group, kind)) == sequence:
                self.disarm(group, kind)
                due.append((group, kind))
        return due
