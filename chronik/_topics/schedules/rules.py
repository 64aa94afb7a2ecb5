"""The calendars of schedules: a cron expression in a zone, or a period. Pure; times are whole seconds since 1970."""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import takewhile
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from chronik import _extras
from chronik._clock import wall_time
from chronik._topics.schedules import spellings
from chronik._topics.times import seconds_of

YEARS_MAX = 50
CHANGE_S_MAX = 3 * 3600
"""No zone turns its clocks back by more."""
_UNITS = ((86_400, "d"), (3600, "h"), (60, "min"), (1, "s"))
_EXAMPLE = 'write minute, hour, day, month and weekday, as in "0 3 * * *", or give a timedelta'


class Rule(ABC):
    """The times of a schedule's ticks. Two rules are the same if their `text` is."""

    text: str
    zone: tzinfo = UTC
    doubts: tuple[str, ...] = ()
    """Each says what the rule does that its author may not expect."""

    @abstractmethod
    def after(self, time_s: int) -> int:
        """Return the first tick that is later."""

    def newest(self, first_s: int, now_s: int) -> int:
        """Return the last tick from `first_s` to `now_s`. It bisects, because a long outage can miss millions."""
        if self.after(first_s) > now_s:
            return first_s
        return first_s + bisect_right(range(first_s, now_s + 1), now_s, key=self.after)


class Period(Rule):
    """Ticks at the multiples of a length since 1970, so that all processes agree on them."""

    def __init__(self, length: timedelta) -> None:
        length_s = seconds_of(length, "the period")
        if length_s < 1 or length.microseconds:
            raise ValueError(f"the period is {length!r}, but must be a whole number of seconds, and at least one")
        self._length_s = int(length_s)
        unit_s, unit = next(one for one in _UNITS if length_s % one[0] == 0)
        self.text = f"every {self._length_s // unit_s} {unit}"

    def after(self, time_s: int) -> int:
        return (time_s // self._length_s + 1) * self._length_s


class Cron(Rule):
    """Ticks as Debian's cron does, also when the clocks change.

    A fixed time ticks once a day: at the end of a skipped hour, and in the first pass of a repeated one. If the minute or the hour begins with `*`,
    it ticks whenever the clock shows a match.
    """

    def __init__(self, expression: str, zone: str | ZoneInfo | None) -> None:
        _extras.require("schedules", "A cron expression", only="cronsim")
        from cronsim import CronSimError

        fields = spellings.fields_of(expression)
        if len(fields) != 5:  # with a field for seconds, cronsim would skip and repeat ticks when the clocks change
            raise ValueError(f"{expression!r} is no cron expression with five fields; {_EXAMPLE}")
        self._expression = spellings.for_cronsim(fields)
        self._has_fixed_times = not any(field.startswith("*") for field in fields[:2])
        self.zone = _zone_of(zone)
        self.text = f"{' '.join(fields)} in {self.zone}"
        try:
            self.after(int(wall_time()))
        except CronSimError as error:
            raise ValueError(f"{expression!r} is no cron expression: {str(error).lower()}; {_EXAMPLE}") from None
        self.doubts = tuple(spellings.doubts_about(fields))

    def after(self, time_s: int) -> int:
        if self._has_fixed_times:
            return self._first_after(time_s, self._matches(datetime.fromtimestamp(time_s, self.zone)))
        return min(self._first_after(time_s, self._shown_times(time_s, fold)) for fold in (0, 1))

    def _shown_times(self, time_s: int, fold: int) -> Iterator[datetime]:
        """Yield the matches that the clock shows. With a zone, cronsim would lose some where the clocks change by half an hour."""
        turned_back = self._clock(time_s + CHANGE_S_MAX) - timedelta(seconds=CHANGE_S_MAX)
        for match in self._matches(min(self._clock(time_s), turned_back)):
            tick = match.replace(tzinfo=self.zone, fold=fold)
            if self._clock(tick.timestamp()) == match:
                yield tick

    def _clock(self, time_s: float) -> datetime:
        return datetime.fromtimestamp(time_s, self.zone).replace(tzinfo=None)

    def _matches(self, start: datetime) -> Iterator[datetime]:
        from cronsim import CronSim

        return takewhile(lambda match: match.year <= start.year + YEARS_MAX, CronSim(self._expression, start))

    def _first_after(self, time_s: int, ticks: Iterator[datetime]) -> int:
        """Within a repeated hour, the first of `ticks` can be in the past."""
        for tick in ticks:
            if tick.timestamp() > time_s:
                return int(tick.timestamp())
        raise ValueError(f"{self._expression!r} has no tick in the next {YEARS_MAX} years; check its day, month and weekday")


def rule_of(when: str | timedelta, zone: str | ZoneInfo | None) -> Rule:
    """Raises TypeError or ValueError."""
    if isinstance(when, str):
        return Cron(when, zone)
    if not isinstance(when, timedelta):
        raise TypeError(f"every takes a cron expression or a timedelta, not {when!r}; {_EXAMPLE}")
    if zone is not None:
        raise ValueError('a timedelta has the same length in every zone; leave zone out, or give a cron expression such as "0 3 * * *"')
    return Period(when)


def _zone_of(zone: str | ZoneInfo | None) -> tzinfo:
    """UTC needs no database of zones."""
    name = zone.key if isinstance(zone, ZoneInfo) else zone
    if zone in (None, UTC) or name == "UTC":
        return UTC
    if not isinstance(name, str):
        raise TypeError(f'zone is {zone!r}; give the name of a time zone, as in "Europe/Berlin"')
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        advice = 'write a name such as "Europe/Berlin". If this system has no time zones, install the Python package tzdata'
        raise ValueError(f"the time zone {name!r} is unknown; {advice}") from None
