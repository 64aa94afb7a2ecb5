"""Points in time."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from chronik._values.duration import read_duration_ms
from chronik._values.text import bare, quoted

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_AGO_MS_MAX = 3000 * 365 * 86_400_000
_AHEAD_MS_MAX = 60_000
_DATE_DIGITS = re.compile(r"20\d\d(0[1-9]|1[0-2])[0-3]\d[0-2]\d([0-5]\d){0,2}")
"""202612170930, which must not pass for milliseconds."""
_DATE = re.compile(r"\d{4}(-?\d\d-?\d\d|-?W\d\d-?\d?)([T _].*)?")
"""`fromisoformat` takes any character after the date, and would read 2026-12-17+01:00 as one o'clock."""


def read_moment_ms(text: str, now: datetime) -> int:
    """Milliseconds since 1970 of an ISO 8601 time, of "30m" (ago), or of seconds or milliseconds since 1970.

    A time without a zone is in that of `now`, or in the local one if `now` has none. Never negative: Kafka gives -1 and -2 other meanings.
    """
    typed = bare(text)
    if re.fullmatch(r"[0-9]{10}|[0-9]{12,15}", typed) and not _DATE_DIGITS.fullmatch(typed):
        return int(typed) * (1000 if len(typed) == 10 else 1)
    with suppress(ValueError):
        if (ago_ms := read_duration_ms(typed.removesuffix("ago"))) <= _AGO_MS_MAX:
            return max(0, int(now.timestamp() * 1000) - ago_ms)
    try:
        moment = _iso(typed)
        moment = moment.replace(tzinfo=moment.tzinfo or now.tzinfo)
        clocks_change = moment.timestamp() != moment.replace(fold=1).timestamp()
        time_ms = (moment.astimezone(UTC) - _EPOCH) // timedelta(milliseconds=1)
    except ValueError, OverflowError, OSError:
        forms = "2026-12-17T09:30, 2026-12-17T09:30Z, 30m (ago; also s, h, d) or milliseconds since 1970"
        raise ValueError(f"{quoted(text)} is not a time; write {forms}") from None
    if clocks_change:
        raise ValueError(f"{quoted(text)} is skipped or repeated when the clocks change; add its offset from UTC, such as +01:00 or Z")
    return max(0, time_ms)


def future_warning(text: str, time_ms: int, now: datetime) -> str:
    """For a time that is meant to select records or backups; "" unless it is still to come. Clocks may differ a little."""
    if time_ms <= now.timestamp() * 1000 + _AHEAD_MS_MAX:
        return ""
    shown = (now if now.tzinfo else now.astimezone()).isoformat(timespec="minutes")
    return f"{quoted(text)} is in the future, so all that exists is before it; it is now {shown}. Check its date, time zone and unit"


def _iso(typed: str) -> datetime:
    typed = re.sub(r" ?(UTC|GMT)$", "Z", typed.upper())
    if not _DATE.fullmatch(typed):
        raise ValueError(typed)
    return datetime.fromisoformat(re.sub(r" (?=[+-])", "", typed))
