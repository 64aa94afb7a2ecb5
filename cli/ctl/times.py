"""Points in time on the command line."""

from __future__ import annotations

from datetime import UTC, datetime

from cli.ctl.exits import usage, warn


def parse_time(text: str, now: datetime) -> int:
    """`read_moment_ms` for a command, with a warning for the future. Raises CommandError."""
    from chronik._values.moment import future_warning, read_moment_ms

    try:
        time_ms = read_moment_ms(text, now)
    except ValueError as error:
        raise usage(str(error)) from None
    if warning := future_warning(text, time_ms, now):
        warn(warning)
    return time_ms


def local_now() -> datetime:
    """Without a zone, because today's offset from UTC does not hold for other dates."""
    return datetime.now()


def show_time(time_ms: int) -> str:
    """A record's time in the local time zone, "-" if it has none, and the number if it is beyond the calendar."""
    try:
        return datetime.fromtimestamp(time_ms / 1000, UTC).astimezone().isoformat(timespec="milliseconds") if time_ms >= 0 else "-"
    except ValueError, OverflowError, OSError:
        return str(time_ms)


def duration(milliseconds: float | None) -> str | None:
    """A time span with its two largest units: "3d4h", "5m2s", "1.2s"."""
    if milliseconds is None:
        return None
    if milliseconds < 10_000:
        return f"{milliseconds / 1000:.1f}s" if milliseconds else "0s"
    seconds = round(milliseconds / 1000)
    for size, unit, smaller_size, smaller in ((86_400, "d", 3_600, "h"), (3_600, "h", 60, "m"), (60, "m", 1, "s")):
        if seconds >= size:
            rest = seconds % size // smaller_size
            return f"{seconds // size}{unit}{rest}{smaller}" if rest else f"{seconds // size}{unit}"
    return f"{seconds}s"
