"""Reads the spellings of crontabs that cronsim lacks, and finds the expressions that people commonly misread. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

MACROS = {
    "@HOURLY": "0 * * * *",
    "@DAILY": "0 0 * * *",
    "@MIDNIGHT": "0 0 * * *",
    "@WEEKLY": "0 0 * * 0",
    "@MONTHLY": "0 0 1 * *",
    "@YEARLY": "0 0 1 1 *",
    "@ANNUALLY": "0 0 1 1 *",
}
SHORTEST_MONTH_DAYS = 28
_WEEKDAYS = ("SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY")
_MONTHS = ("JANUARY", "FEBRUARY", "MARCH", "APRIL", "MAY", "JUNE", "JULY", "AUGUST", "SEPTEMBER", "OCTOBER", "NOVEMBER", "DECEMBER")
_RANGE = re.compile(r"(\w+)-(\w+)(?:/([1-9]\d{0,3}))?", re.ASCII)
_STEP = re.compile(r"\*/(\d{1,9})", re.ASCII)
_ANY_STEP = re.compile(r"/(\d{1,9})", re.ASCII)
_NUMBER = re.compile(r"\d{1,9}", re.ASCII)


class Field(NamedTuple):
    """One of the five fields. Its `values` begin again with each `cycle`."""

    unit: str
    cycle: str
    values: range
    names: tuple[str, ...] = ()

    def number_of(self, word: str) -> int | None:
        """Return None for a word that is no value of this field."""
        short_names = [name[:3] for name in self.names]
        if word in short_names:
            return self.values[short_names.index(word)]
        if not _NUMBER.fullmatch(word):
            return None
        is_sunday = self.names == _WEEKDAYS and int(word) == len(_WEEKDAYS)
        return int(word) if is_sunday or int(word) in self.values else None


MINUTE = Field("minute", "hour", range(60))
HOUR = Field("hour", "day", range(24))
DAY = Field("day", "month", range(1, 32))
MONTH = Field("month", "year", range(1, 13), _MONTHS)
WEEKDAY = Field("weekday", "week", range(7), _WEEKDAYS)
FIELDS = (MINUTE, HOUR, DAY, MONTH, WEEKDAY)


def fields_of(expression: str) -> list[str]:
    """Return the fields in capitals, however many there are. Raises ValueError for an unknown macro."""
    text = expression.strip().upper()
    if text == "@REBOOT":
        raise ValueError(f"{expression!r} has no ticks; call the function when your program starts")
    if text.startswith("@") and text not in MACROS:
        raise ValueError(f"{expression!r} is unknown; write one of {', '.join(MACROS).lower()}, five fields, or give a timedelta")
    return MACROS.get(text, text).split()


def for_cronsim(texts: list[str]) -> str:
    """Return five fields as an expression with short names, and without ranges that wrap around. Mistakes stay for cronsim to find."""
    return " ".join(_plain_field(text, field) for text, field in zip(texts, FIELDS, strict=True))


def _plain_field(text: str, field: Field) -> str:
    for name in field.names:
        text = text.replace(name, name[:3])
    return ",".join(_unwrapped(term, field) for term in text.split(","))


def _unwrapped(term: str, field: Field) -> str:
    """Turn a range such as 22-2 into a list. Its step counts on across the end of the field."""
    match = _RANGE.fullmatch(term)
    if match is None:
        return term
    first, last = field.number_of(match[1]), field.number_of(match[2])
    if first is None or last is None or first <= last:
        return term
    values = [*range(first, field.values.stop), *range(field.values.start, last + 1)]
    return ",".join(map(str, values[:: int(match[3] or 1)]))


def doubts_about(texts: list[str]) -> Iterator[str]:
    """Yield what a valid expression does that its author may not expect, and how to say either meaning plainly."""
    minute, hour, day, month, weekday = texts
    if not day.startswith("*") and not weekday.startswith("*"):
        yield f"it ticks on each day {day} and also on each weekday {weekday}. For the first Monday of a month, write * as the day and MON#1"
    names_one_time = any(_is_one_time(text) for text in (hour, day, month, weekday))
    if minute == "*" and names_one_time:
        yield "it ticks every minute of that time. Write 0 as the minute for one tick in an hour, or 0-59 if you mean all"
    for text, field in zip(texts, FIELDS, strict=True):
        if _outruns(text, field):
            even = "; give a timedelta for a longer period" if field in (MINUTE, HOUR, DAY) else ""
            yield f"the step of {text} is longer than its field, so it matches only one {field.unit} in each {field.cycle}{even}"
        elif _is_uneven(text, field):
            even = "give a timedelta for even gaps, or " if field in (MINUTE, HOUR, DAY) else ""
            yield f"{text} begins again with each {field.cycle}, so its gaps differ from that step; {even}list the {field.unit}s"
    if month == "*" and _NUMBER.fullmatch(day) and int(day) > SHORTEST_MONTH_DAYS:
        yield f"it has no tick in a month without a day {day}. Write L for the last day, or 1-12 as the month if you mean that"


def _is_one_time(text: str) -> bool:
    """Whether a field has one value or a step. With a range, such as office hours, a tick in each minute is usual."""
    return text not in ("*", "*/1") and "-" not in text and "," not in text


def _outruns(text: str, field: Field) -> bool:
    """Whether a step is longer than the whole field. One of the same length, such as */60, does what it says."""
    return any(int(step) > len(field.values) for step in _ANY_STEP.findall(text))


def _is_uneven(text: str, field: Field) -> bool:
    match = _STEP.fullmatch(text)
    if match is None or int(match[1]) <= 1:
        return False
    return field is DAY or len(field.values) % int(match[1]) != 0
