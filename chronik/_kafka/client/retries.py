"""The one rule that says which failures are worth another attempt, and the one loop that makes the attempts."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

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

BACKOFF_S_MIN = 0.01
BACKOFF_S_MAX = 0.1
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

Result = TypeVar("Result")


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


def backoff_s(failures: int) -> float:
    """The pause after so many failures in a row."""
    return min(BACKOFF_S_MIN * 2.0 ** min(failures - 1, 10), BACKOFF_S_MAX)


def retry(
    attempt: Callable[[], Result],
    seconds: float,
    may_repeat: Callable[[Exception], bool] = is_retriable,
    sleep: Callable[[float], object] = time.sleep,
) -> Result:
    """Call `attempt` until it succeeds. Raises its last error after `seconds`, and any other at once."""
    end_s = monotonic() + seconds
    failures = 0
    while True:
        began_s = monotonic()
        try:
            return attempt()
        except Exception as error:
            now_s = monotonic()
            expected_s = now_s - began_s if isinstance(error, UnknownResultError) else 0.0  # the broker would wait as long again
            if not may_repeat(error) or now_s + expected_s >= end_s:
                raise
        failures += 1
        sleep(backoff_s(failures))
