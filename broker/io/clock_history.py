"""The history of a machine's wall clock: how far the node believes it, and which times wrong clocks have shown (docs/adr/0122).

The monotonic clock is the witness. An *offset* is the distance of a wall clock to it, and a *step* is a change of that offset.
Across a restart there is no witness, so a long downtime is doubted like a step ahead. Any thread may ask; only the loop thread changes the history.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from broker.io.ages import Stretch

log = logging.getLogger("chronik_server")

TOLERANCE_MS: Final = 2_000
"""Clocks that are so near to each other agree. This includes the error of a reading."""
DOUBT_MS = 3_600_000
"""A step or a downtime is believed when the node has run for so long since."""
RESTART_MS: Final = 120_000
"""A downtime up to so long is believed at once. It includes the time since the history was last stored."""
STRETCHES_MAX: Final = 32
DOUBTS_MAX: Final = 32


class Doubt(NamedTuple):
    """An earlier offset of the clock, which may be the right one until the monotonic time `until_ms`."""

    offset_ms: int
    until_ms: int


class ClockReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """A history, as other nodes and the next process get it. A new field needs a default.

    `wall_ms`: the clock. `first_ms`: its time after its last step. `believed_ms`: the time that has surely passed.
    `stretches` and `doubts` are relative to `wall_ms`, and a doubt has the time that is left.
    """

    wall_ms: int
    first_ms: int
    believed_ms: int
    stretches: tuple[Stretch, ...] = ()
    doubts: tuple[Doubt, ...] = ()


class ClockHistory:
    """One per node. `own_ms` reads the wall clock of this machine, `steady_ms` its monotonic clock.

    Invariant: the believed offset lies between the lowest and the highest offset of the last DOUBT_MS. It moves only to stay there.
    `steps` counts the steps and the downtimes in doubt. `changes` also counts the new stretches of other machines.
    """

    def __init__(self, own_ms: Callable[[], int], steady_ms: Callable[[], int]) -> None:
        self._own_ms = own_ms
        self._steady_ms = steady_ms
        self._first_ms = own_ms()
        self._seen_ms = steady_ms()
        self._offset_ms = self._first_ms - self._seen_ms
        self._believed_offset_ms = self._offset_ms
        self._doubts: list[Doubt] = []
        self._stretches: tuple[Stretch, ...] = ()  # relative to the monotonic clock; replaced, never changed
        self.steps = 0
        self.changes = 0

    def believed_ms(self) -> int:
        """The time of this machine's clock, without the steps ahead that are still in doubt."""
        own_ms = self._own_ms()
        limit_ms = self._steady_ms() + self._believed_offset_ms
        return own_ms if own_ms <= limit_ms + TOLERANCE_MS else limit_ms

    def stretches(self) -> tuple[Stretch, ...]:
        """All that are known, relative to the monotonic clock. The last one is that of this machine since its last step."""
        return (*self._stretches, _stretch(self._first_ms, self._steady_ms() + self._offset_ms, self._offset_ms))

    def observe(self) -> None:
        """Look for a step, and end the doubts whose time is over."""
        offset_ms = self._own_ms() - self._steady_ms()
        steady_ms = self._steady_ms()
        step_ms = offset_ms - self._offset_ms
        if abs(step_ms) > TOLERANCE_MS:
            log.warning("the clock of this machine has stepped %d s %s", abs(step_ms) // 1000, "ahead" if step_ms > 0 else "back")
            self._add(self.stretches()[-1])
            self._doubt(self._offset_ms)
            self._first_ms = self._seen_ms + offset_ms
        else:
            self._believed_offset_ms += step_ms  # the two clocks drift
        self._offset_ms = offset_ms
        self._seen_ms = steady_ms
        self._doubts = [one for one in self._doubts if one.until_ms > steady_ms]
        offsets_ms = [offset_ms, *(one.offset_ms for one in self._doubts)]
        self._believed_offset_ms = min(max(self._believed_offset_ms, min(offsets_ms)), max(offsets_ms))
        self._stretches = tuple(filter(self._matters, self._stretches))

    def confirm(self, passed_ms: int) -> None:
        """End the doubt if the time that a majority believes is that of this machine."""
        if abs(passed_ms - self._steady_ms() - self._offset_ms) <= TOLERANCE_MS:
            self._believed_offset_ms = max(self._believed_offset_ms, self._offset_ms)

    def report(self) -> ClockReport:
        self.observe()
        return ClockReport(
            self._seen_ms + self._offset_ms,
            self._first_ms,
            self._seen_ms + self._believed_offset_ms,
            tuple(one.shifted(-self._offset_ms) for one in self._stretches),
            tuple(Doubt(one.offset_ms - self._offset_ms, one.until_ms - self._seen_ms) for one in self._doubts),
        )

    def learn(self, report: ClockReport, offset_ms: int) -> None:
        """Take over the stretches of another node, whose clock has this offset. Its timestamps outlast its leadership."""
        self.observe()
        for one in report.stretches:
            self._add_if_it_matters(one.shifted(offset_ms))
        if abs(offset_ms - self._offset_ms) > TOLERANCE_MS:
            self._add_if_it_matters(_stretch(report.first_ms, report.wall_ms, offset_ms))

    def resume(self, stored: ClockReport) -> None:
        """Continue the history of the previous process. A downtime that is in doubt counts as none."""
        downtime_ms = self._seen_ms + self._offset_ms - stored.wall_ms
        is_restart = -TOLERANCE_MS <= downtime_ms <= RESTART_MS
        offset_ms = self._offset_ms if is_restart else self._offset_ms - downtime_ms
        self._believed_offset_ms = offset_ms + stored.believed_ms - stored.wall_ms
        self._stretches = tuple(one.shifted(offset_ms) for one in stored.stretches)
        self._doubts = [Doubt(one.offset_ms + offset_ms, self._seen_ms + one.until_ms) for one in stored.doubts]
        was_behind = stored.believed_ms > stored.wall_ms + TOLERANCE_MS
        has_stepped = not is_restart and (downtime_ms < 0 or was_behind)
        if has_stepped:
            self._add(_stretch(stored.first_ms, stored.wall_ms, offset_ms))
        elif downtime_ms <= DOUBT_MS:
            self._first_ms = stored.first_ms
        if not is_restart:
            self._doubt(offset_ms)
        if self._offset_ms - self._believed_offset_ms <= RESTART_MS:
            self.confirm(self._own_ms())

    def _doubt(self, offset_ms: int) -> None:
        """Keep an offset in mind that the clock has just left. If there are too many, the two oldest become the more cautious mix of both."""
        self.steps += 1
        self.changes += 1
        self._doubts.append(Doubt(offset_ms, self._steady_ms() + DOUBT_MS))
        if len(self._doubts) > DOUBTS_MAX:
            oldest, second = self._doubts[:2]
            self._doubts[:2] = [Doubt(min(oldest.offset_ms, second.offset_ms), second.until_ms)]

    def _matters(self, stretch: Stretch) -> bool:
        """A stretch is of no use once its times have come, unless its clock was behind: its timestamps are at least as old as they look."""
        low_ms, high_ms = sorted((self._offset_ms, self._believed_offset_ms))
        return stretch.ahead_ms < high_ms - TOLERANCE_MS or stretch.last_ms > self._seen_ms + low_ms

    def _add_if_it_matters(self, stretch: Stretch) -> None:
        if self._matters(stretch):
            self._add(stretch)

    def _add(self, stretch: Stretch) -> None:
        """Add or extend a stretch. If there are too many, the one that has ended first is forgotten."""
        known = {one.first_ms: one for one in self._stretches}
        before = known.get(stretch.first_ms)
        if before is not None and before.last_ms >= stretch.last_ms:
            return
        known[stretch.first_ms] = stretch
        by_end = sorted(known.values(), key=lambda one: one.last_ms - one.ahead_ms)
        self._stretches = tuple(by_end[-STRETCHES_MAX:])
        if before is None and stretch in self._stretches:
            self.changes += 1


def _stretch(first_ms: int, last_ms: int, offset_ms: int) -> Stretch:
    """The margins cover producers that begin before the node, and timestamps that it has made after it last stored its history."""
    return Stretch(first_ms - RESTART_MS, last_ms + RESTART_MS, offset_ms)
