"""Timers that can be cancelled, for timeouts that clients choose. Adding and cancelling cost one dictionary operation each.

A timer of `raft.api.Clock` keeps its callback until its time, which a client may set to weeks. Runs on the loop thread.
"""

from __future__ import annotations

import heapq
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from raft.api import Clock

log = logging.getLogger("chronik_server")

SLEEP_MS_MAX: Final = 5_000
"""Longest time until a wake-up. There is at most one for each tick, so this limits their number."""
SPARE_SLOTS: Final = 500

Expiry = Callable[[], None]
Slot = dict[Expiry, bool]
"""The entries of one tick, in the order in which they were added."""


class TimerWheel:
    """Calls each entry once, not before its time and less than one tick (`tick_ms`) after it.

    Use: `slot = wheel.add(delay_ms, entry)`; to cancel, `slot.pop(entry, None)`. A cancelled entry is released at once.
    `_ticks`: heap of the keys of `_slots`. `_wakes`: ticks for which the clock has a timer, the earliest last.
    Invariant: while entries wait, a wake-up is set for the earliest of them or before it; an empty wheel sets none.
    """

    __slots__ = ("_clock", "_slots", "_slots_max", "_tick_ms", "_ticks", "_wakes")

    def __init__(self, clock: Clock, tick_ms: int = 10) -> None:
        self._clock = clock
        self._tick_ms = tick_ms
        self._slots: dict[int, Slot] = {}
        self._slots_max = SPARE_SLOTS
        self._ticks: list[int] = []
        self._wakes: list[int] = []

    def add(self, delay_ms: int, entry: Expiry) -> Slot:
        """Call `entry` (hashable) after `delay_ms`. Returns the slot to remove it from."""
        tick = (self._clock.now_ms() + max(delay_ms, 0) - 1) // self._tick_ms + 1
        slot = self._slots.get(tick)
        if slot is None:
            if len(self._slots) >= self._slots_max:
                self._drop_empty_slots()
            slot = self._slots[tick] = {}
            heapq.heappush(self._ticks, tick)
            self._wake_by(tick)
        slot[entry] = True
        return slot

    def __len__(self) -> int:
        return sum(map(len, self._slots.values()))

    def __bool__(self) -> bool:
        return any(self._slots.values())

    def _drop_empty_slots(self) -> None:
        self._slots = {tick: slot for tick, slot in self._slots.items() if slot}
        self._slots_max = 2 * len(self._slots) + SPARE_SLOTS
        self._ticks = sorted(self._slots)

    def _wake_by(self, tick: int) -> None:
        now_ms = self._clock.now_ms()
        tick = min(tick, (now_ms + SLEEP_MS_MAX) // self._tick_ms)
        if not self._wakes or tick < self._wakes[-1]:
            self._wakes.append(tick)
            self._clock.call_later(max(tick * self._tick_ms - now_ms, 0), partial(self._wake, tick))

    def _wake(self, tick: int) -> None:
        self._wakes.remove(tick)
        now = self._clock.now_ms() // self._tick_ms
        expired = []
        while self._ticks and (self._ticks[0] <= now or not self._slots[self._ticks[0]]):
            expired.append(self._slots.pop(heapq.heappop(self._ticks)))
        if self._ticks:
            self._wake_by(self._ticks[0])
        for slot in expired:
            for entry in list(slot):
                try:
                    if slot.pop(entry, False):  # an earlier entry may have cancelled it
                        entry()
                except Exception:  # the other entries must still be called
                    log.exception("unexpected error in the callback of a timeout")
