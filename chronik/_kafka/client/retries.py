"""Retries: which failures are worth another attempt, when to make it, and when to warn (docs/adr/0133)."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from math import inf
from random import SystemRandom
from typing import NamedTuple, TypeVar

from chronik._clock import monotonic
from chronik._kafka.client.errors import (
    NO_TOPIC,
    InvalidResponseError,
    LeaderRefusedError,
    RefusedError,
    UnansweredError,
    UnknownResultError,
    UnreachableError,
)
from chronik._kafka.errors import ErrorCode

ELECTION_S = 5.0
"""Failures that last longer are an outage."""
FINAL_S = 10.0
FIRST_PAUSE_S = 0.01
QUICK_PAUSE_S = 0.1
OUTAGE_PAUSE_S = 1.0
"""With jitter it must stay well below `RECLAIM_MS`, or a worker would lose its locks at the end of an outage."""
JITTER = 0.3
WARN_EVERY_S = 30.0
LISTENER_NOT_FOUND = 72
"""Chronik never returns it."""

RETRIABLE = frozenset(
    {
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.REPLICA_NOT_AVAILABLE,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        ErrorCode.INVALID_FETCH_SESSION_EPOCH,
        LISTENER_NOT_FOUND,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.OFFSET_NOT_AVAILABLE,
        ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
        ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
        ErrorCode.ELECTION_NOT_NEEDED,
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
        ErrorCode.THROTTLING_QUOTA_EXCEEDED,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.INCONSISTENT_TOPIC_ID,
        ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
        ErrorCode.SHARE_SESSION_NOT_FOUND,
        ErrorCode.INVALID_SHARE_SESSION_EPOCH,
        ErrorCode.SHARE_SESSION_LIMIT_REACHED,
    }
)
"""The codes whose exception is a `RetriableException` in Apache Kafka 4.4."""
_AFTER_EXECUTION = frozenset({ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, ErrorCode.NETWORK_EXCEPTION, ErrorCode.UNKNOWN_SERVER_ERROR})

log = logging.getLogger("chronik")
Result = TypeVar("Result")
_random = SystemRandom()
"""Processes that seed `random` alike must not retry in step."""


def is_retriable(error: Exception) -> bool:
    """Whether the same request can succeed later, without anybody's help."""
    if not isinstance(error, RefusedError):
        return isinstance(error, OSError | UnreachableError)
    if error.code in NO_TOPIC:
        return isinstance(error, LeaderRefusedError)
    return error.code in RETRIABLE


def may_have_happened(error: Exception) -> bool:
    """Whether the broker may have executed the request in spite of the error."""
    if isinstance(error, RefusedError):
        return error.code in _AFTER_EXECUTION
    return isinstance(error, UnansweredError | UnknownResultError | InvalidResponseError)


class _Streak(NamedTuple):
    """Failures in a row. `error`: that of the last."""

    error: Exception | None
    failures: int
    first_s: float
    last_s: float


class Backoff:
    """Paces the attempts of one loop, and decides when its errors are worth a warning. No I/O; any thread may ask it.

    Pauses double from `first_pause_s` to `longest_pause_s`. After the length of an election, they last a second or more. All have jitter.
    A streak of failures ends with `reset` or `end_streak`, or after `gap_s` without a failure.
    """

    def __init__(self, gap_s: float = 120.0, first_pause_s: float = FIRST_PAUSE_S, longest_pause_s: float = QUICK_PAUSE_S) -> None:
        self.retry_at_s = 0.0
        self._gap_s = gap_s
        self._first_pause_s = first_pause_s
        self._longest_pause_s = longest_pause_s
        self._streak: _Streak | None = None
        self._refusals: _Streak | None = None
        self._warned_s: dict[object, float] = {}

    @property
    def error(self) -> Exception | None:
        """That of the last failure since `reset`."""
        streak = self._streak
        return None if streak is None else streak.error

    @property
    def has_warned(self) -> bool:
        return bool(self._warned_s)

    def fail(self, error: Exception | None, now_s: float) -> float:
        """Count a failed attempt, and return the pause before the next. `error` is None if the answer was "not yet"."""
        streak = self._extended(self._streak, error, now_s)
        self._streak = streak
        if error is not None and not is_retriable(error):
            self._refusals = self._extended(self._refusals, error, now_s)
        pause_s = min(self._first_pause_s * 2.0 ** min(streak.failures - 1, 10), self._longest_pause_s)
        if now_s - streak.first_s >= ELECTION_S:
            pause_s = max(pause_s, OUTAGE_PAUSE_S)
        pause_s *= _random.uniform(1, 1 + JITTER)
        self.retry_at_s = now_s + pause_s
        return pause_s

    def reset(self) -> None:
        """Call it after a success."""
        self.retry_at_s = 0.0
        self._streak = None
        self._refusals = None
        self._warned_s.clear()

    def end_streak(self) -> None:
        """Call it when an outage is over. Unlike `reset`, it remembers refusals and warnings."""
        self._streak = None

    def take_warning(self) -> bool:
        """Whether to report the last failure: a refusal at once, any other after an election, and each kind once in `WARN_EVERY_S`."""
        streak = self._streak
        if streak is None or streak.error is None:
            return False
        error = streak.error
        if is_retriable(error) and self.lasting(streak.last_s) is None:
            return False
        kind = (error.what, error.code) if isinstance(error, RefusedError) else type(error)
        if streak.last_s - self._warned_s.get(kind, -inf) < WARN_EVERY_S:
            return False
        self._warned_s[kind] = streak.last_s
        return True

    def lasting(self, now_s: float, seconds: float = ELECTION_S) -> Exception | None:
        """The last error, if attempts have failed for `seconds` and still do."""
        return self._error_after(self._streak, seconds, now_s)

    def final(self, now_s: float) -> Exception | None:
        """A lasting error that only a person can end, such as a missing right."""
        return self._error_after(self._refusals, FINAL_S, now_s)

    def _error_after(self, streak: _Streak | None, seconds: float, now_s: float) -> Exception | None:
        if streak is None or now_s - streak.last_s > self._gap_s:
            return None
        return streak.error if streak.last_s - streak.first_s >= seconds else None

    def _extended(self, streak: _Streak | None, error: Exception | None, now_s: float) -> _Streak:
        if streak is None or now_s - streak.last_s > self._gap_s:
            return _Streak(error, 1, now_s, now_s)
        return _Streak(error, streak.failures + 1, streak.first_s, now_s)


class WarnOnce:
    """Logs a problem when it begins, and not again while it lasts."""

    def __init__(self) -> None:
        self.problems: tuple[str, ...] = ()
        """They were reported last."""

    def report(self, *problems: str) -> None:
        """Take all present problems. The others have ended."""
        for problem in problems:
            if problem not in self.problems:
                log.warning("%s", problem)
        self.problems = problems


def retry(
    attempt: Callable[[], Result],
    seconds: float,
    may_repeat: Callable[[Exception], bool] = is_retriable,
    sleep: Callable[[float], object] = time.sleep,
) -> Result:
    """Call `attempt` until it succeeds. Raises its last error after `seconds`, and any other at once."""
    end_s = monotonic() + seconds
    backoff = Backoff()
    while True:
        began_s = monotonic()
        try:
            return attempt()
        except Exception as error:
            now_s = monotonic()
            expected_s = now_s - began_s if isinstance(error, UnknownResultError) else 0.0  # the broker would wait as long again
            if not may_repeat(error) or now_s + expected_s >= end_s:
                raise
        sleep(min(backoff.fail(None, now_s), end_s - now_s))
