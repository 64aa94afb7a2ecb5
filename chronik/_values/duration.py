"""Spans of time."""

from __future__ import annotations

import re
from fractions import Fraction

from chronik._values.text import bare, quoted

_NUMBER = r"[0-9]{1,20}(?:_[0-9]{3}){0,6}(?:\.[0-9]{1,9})?"
_PART = re.compile(rf"({_NUMBER})\s*([A-Za-z]+)\s*")
_UNITS_MS = {
    name: size_ms
    for names, size_ms in (
        ("ms msec millisecond milliseconds", 1),
        ("s sec secs second seconds", 1000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 604_800_000),
    )
    for name in names.split()
}


def read_duration_ms(text: str, unit_ms: int | None = None) -> int:
    """Milliseconds of "500ms", "30s", "1.5 h" or "1h30m". A number alone counts in `unit_ms`, and is refused without it."""
    typed = bare(text)
    parts = _PART.findall(typed)
    if unit_ms is not None and re.fullmatch(_NUMBER, typed):
        total = Fraction(typed) * unit_ms
    elif parts and not _PART.sub("", typed) and all(unit.lower() in _UNITS_MS and unit != "M" for _, unit in parts):  # M may mean months
        total = sum((Fraction(number) * _UNITS_MS[unit.lower()] for number, unit in parts), Fraction())
    else:
        raise ValueError(f"{quoted(text)} is not a duration; write a number with ms, s, m, h or d, as in 30s or 1h30m")
    if total.denominator != 1:
        raise ValueError(f"{quoted(text)} is not a whole number of milliseconds")
    return int(total)
