"""Faults in the handling of wrong clocks, for `tests.simulation.mutants`."""

from broker.io.ages import Ages
from broker.io.clock_history import ClockHistory
from tests.simulation.mutation import Mutant


def _mutant(fault, finding, *patches):
    return Mutant(lambda: list(patches), finding, options={"faults": [fault]})


def _count_without_doubt(history, _offset_ms):
    history.steps += 1


def _only_the_future_is_kept(ages, stamp_ms, dated_ms=Ages.dated_ms):
    return max(dated_ms(ages, stamp_ms), stamp_ms)


CLOCK_MUTANTS = {
    "clocks: a step is believed at once, and forgotten": _mutant(
        (3, "ahead", "running", "running"),
        "DeletedEarly",
        (ClockHistory, "_doubt", _count_without_doubt),
        (ClockHistory, "_add", lambda history, stretch: None),
    ),
    "clocks: a node forgets when it last ran": _mutant(
        (3, "ahead", "stopped", "stopped"), "DeletedEarly", (ClockHistory, "resume", lambda history, stored: None)
    ),
    "clocks: the timestamps of a clock that was behind count as old": _mutant(
        (3, "behind", "running", "stopped"), "DeletedEarly", (Ages, "dated_ms", lambda ages, stamp_ms: stamp_ms)
    ),
    "clocks: timestamps from the future never get old": _mutant(
        (3, "ahead", "running", "running"), "KeptForEver", (Ages, "dated_ms", _only_the_future_is_kept)
    ),
}
