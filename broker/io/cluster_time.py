"""The wall-clock time of the cluster, which no single clock can change (docs/adr/0122).

The clocks of other machines are kept as distances to this machine's monotonic clock, so a jump of its wall clock does not move them.
The workers of a machine share one clock, and count once. Any thread may ask for the time; only the loop thread changes it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from broker.config import WORKER_STRIDE
from broker.io.ages import UNKNOWN, Ages
from broker.io.clock_history import TOLERANCE_MS, ClockHistory, ClockReport

ROUND_TRIP_MS_MAX: Final = 2_000
VALID_MS: Final = 60_000
"""After this time, a reading no longer allows a deletion."""
_FAR_MS: Final = 1 << 61


class Reading(NamedTuple):
    """The clock of another machine showed `offset_ms` more than the monotonic clock, at `at_ms` of the monotonic clock.

    `doubted_ms`: the part of that time which its node does not believe yet.
    """

    offset_ms: int
    at_ms: int
    doubted_ms: int


def machine_of(broker: int) -> int:
    return broker % WORKER_STRIDE


class ClusterTime:
    """The cluster's wall clock, derived from the clocks of a majority of the machines.

    One per node. `own_ms` reads the wall clock of this machine, `steady_ms` its monotonic clock.

    `_bounds`: a majority of the machines has offsets of at least the first, and a majority of at most the second.
    """

    __slots__ = ("_bounds", "_machine", "_others", "_readings", "_steady_ms", "history", "own_ms")

    def __init__(self, node_id: int, own_ms: Callable[[], int], steady_ms: Callable[[], int]) -> None:
        self.own_ms = own_ms
        self._steady_ms = steady_ms
        self.history = ClockHistory(own_ms, steady_ms)
        self._machine = machine_of(node_id)
        self._others: frozenset[int] = frozenset()
        self._readings: dict[int, Reading] = {}  # replaced, never changed
        self._bounds = -_FAR_MS, _FAR_MS

    def now_ms(self) -> int:
        """The time for timestamps: that of this machine, unless a majority contradicts it. Then that of the nearest of these machines."""
        own_ms, steady_ms = self.own_ms(), self._steady_ms()
        low_ms, high_ms = self._bounds
        if own_ms - steady_ms < low_ms - TOLERANCE_MS:
            return steady_ms + low_ms
        if own_ms - steady_ms > high_ms + TOLERANCE_MS:
            return steady_ms + high_ms
        return own_ms

    def passed_ms(self) -> int:
        """The time for deletions by age: a majority of the machines believes that it has passed. UNKNOWN unless a majority has answered recently."""
        return self._reached_ms(self.history.believed_ms(), lambda reading: reading.offset_ms - reading.doubted_ms)

    def doubted_ms(self) -> int:
        """How far `passed_ms` is behind the clocks of a majority, because they have stepped ahead, or their nodes were down."""
        doubted_ms = self._reached_ms(self.own_ms(), lambda reading: reading.offset_ms) - self.passed_ms()
        return doubted_ms if doubted_ms > TOLERANCE_MS else 0

    def ages(self) -> Ages:
        """The measure for all that is deleted by age."""
        passed_ms = self.passed_ms()
        offset_ms = passed_ms - self._steady_ms()
        stretches = [one.shifted(-offset_ms) for one in self.history.stretches()]
        differ = [abs(one.ahead_ms) > TOLERANCE_MS for one in stretches]
        if passed_ms == UNKNOWN or not any(differ):
            return Ages(passed_ms)
        return Ages(passed_ms, tuple(one if differs else one._replace(ahead_ms=0) for one, differs in zip(stretches, differ, strict=True)))

    def observe(self) -> None:
        """Look at this machine's clock. Called about twice a second."""
        self.history.observe()
        self.history.confirm(self.passed_ms())

    def _reached_ms(self, own_ms: int, offset_of: Callable[[Reading], int]) -> int:
        steady_ms = self._steady_ms()
        times_ms = [steady_ms + offset_of(one) for one in self._of_others() if steady_ms - one.at_ms <= VALID_MS]
        times_ms.append(own_ms)
        if len(times_ms) < self._majority():
            return UNKNOWN
        return min(sorted(times_ms)[-self._majority()], self.now_ms())

    def set_brokers(self, brokers: Iterable[int]) -> None:
        """`brokers`: all that are registered."""
        self._others = frozenset(map(machine_of, brokers)) - {self._machine}
        self._find_bounds()

    def note(self, broker: int, wall_ms: int, sent_ms: int, report: ClockReport | None = None) -> None:
        """A broker has just answered with the time of its own clock. `sent_ms`: monotonic time of the question. `report`: None before 0.9.0."""
        steady_ms = self._steady_ms()
        if steady_ms - sent_ms <= ROUND_TRIP_MS_MAX:
            answered_ms = (sent_ms + steady_ms) // 2
            reading = Reading(wall_ms - answered_ms, steady_ms, 0)
            if report is not None:
                reading = Reading(report.wall_ms - answered_ms, steady_ms, max(report.wall_ms - report.believed_ms, 0))
                self.history.learn(report, reading.offset_ms)
            self._readings = {**self._readings, machine_of(broker): reading}
            self._find_bounds()

    def is_other(self, broker: int) -> bool:
        """Whether this broker is on another machine of the cluster."""
        return machine_of(broker) in self._others

    def not_read_since(self, steady_ms: int) -> set[int]:
        """The other machines whose clocks were not read after this monotonic time."""
        readings = self._readings
        return {machine for machine in self._others if machine not in readings or readings[machine].at_ms <= steady_ms}

    def _majority(self) -> int:
        return (len(self._others) + 1) // 2 + 1

    def _of_others(self) -> list[Reading]:
        return [reading for machine, reading in self._readings.items() if machine in self._others]

    def _find_bounds(self) -> None:
        """The last reading of a machine that is down still counts here, so that it decides between two that disagree."""
        offsets_ms = sorted(one.offset_ms for one in self._of_others())
        majority = self._majority()
        self._bounds = (offsets_ms[-majority], offsets_ms[majority - 1]) if len(offsets_ms) >= majority else (-_FAR_MS, _FAR_MS)
