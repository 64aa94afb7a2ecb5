"""Reads the times that users give."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
SECONDS_MAX = 100 * 365 * 86_400


def seconds_of(span: float | timedelta, name: str) -> float:
    """A span in the past is none. `name`: of the argument."""
    seconds = span.total_seconds() if isinstance(span, timedelta) else span
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{name} is {span!r}; give a number of seconds, or a timedelta")
    if not seconds <= SECONDS_MAX:
        raise ValueError(f"{name} is {span!r}, but must be at most 100 years")
    return max(seconds, 0.0)


def time_ms_of(moment: datetime, name: str) -> int:
    """Milliseconds since 1970, and never negative. A time without a zone is refused: programs mean either UTC or the local time by it."""
    if not isinstance(moment, datetime):
        raise TypeError(f"{name} is {moment!r}; give a datetime")
    if moment.utcoffset() is None:
        raise ValueError(f"{name} has no time zone; use datetime.now(UTC), or .astimezone() for the local one")
    return max((moment - EPOCH) // timedelta(milliseconds=1), 0)
