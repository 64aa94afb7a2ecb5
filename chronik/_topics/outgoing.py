"""Makes the headers of the values of one send: the user's, those of the trace, and the time at which they are due."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from chronik._clock import wall_time
from chronik._jobs.delays import DELIVER_AT, due_time_ms
from chronik._jobs.headers import HEADERS
from chronik._topics import tracing
from chronik._topics.record import Headers, header_bytes, is_received
from chronik._topics.times import seconds_of, time_ms_of

log = logging.getLogger("chronik")


def due_time(delay: float | timedelta | None, at: datetime | None, debounce: float | timedelta | None, key: object) -> datetime | None:
    if delay is None and debounce is None:
        return at
    if at is not None or (delay is not None and debounce is not None):
        raise ValueError("give either delay or at or debounce")
    if delay is not None:
        return datetime.fromtimestamp(wall_time() + seconds_of(delay, "delay"), UTC)
    if key is None:
        raise ValueError("debounce needs a key, because a value replaces only those with the same key")
    window_s = seconds_of(debounce or 0, "debounce")
    return datetime.fromtimestamp((wall_time() // window_s + 1) * window_s, UTC) if window_s else None


def checked_headers(topic: str, given: Headers | None, at: datetime | None) -> Headers:
    headers = {name: content for name, content in given.items() if name not in HEADERS or _acts(topic, name, content)} if given else {}
    if DELIVER_AT in headers:
        _check_own_time(topic, headers[DELIVER_AT], at)
    if at is not None:
        time_ms_of(at, "at")
        headers[DELIVER_AT] = at.astimezone(UTC).isoformat()
    return headers


def traced(own: Headers) -> Sequence[tuple[str, bytes]]:
    """Call it inside the span of the send."""
    headers = {**own, **tracing.current_headers()}
    return [(name, header_bytes(name, content)) for name, content in headers.items()] if headers else ()


def _acts(topic: str, name: str, content: str | bytes) -> bool:
    """Decide on one of Chronik's headers. That of a received record is left out without a warning."""
    if is_received(name, content):
        return False
    advice = HEADERS[name].advice
    if advice is not None:
        _warn_once(topic, name, advice)
    return advice is None


def _check_own_time(topic: str, content: str | bytes, at: datetime | None) -> None:
    if at is not None:
        _warn_once(topic, DELIVER_AT, "delay, at or debounce replaces it")
        return
    try:
        due_time_ms([(DELIVER_AT, header_bytes(DELIVER_AT, content))])
    except ValueError as error:
        _warn_once(topic, DELIVER_AT, f"{error}; choose the time with at= or delay=")


@lru_cache(maxsize=1000)
def _warn_once(topic: str, name: str, reason: str) -> None:
    log.warning("The header %s of a value for topic %s has no effect: %s", name, topic, reason)
