"""The numbers in ShareFetch and ShareAcknowledge that brokers and clients must agree on, with Chronik's own (docs/adr/0112)."""

from __future__ import annotations

from enum import IntEnum, StrEnum
from typing import NamedTuple

OPEN, CLOSE = 0, -1
"""The epochs that open and close a share session."""
EPOCH_MAX = 2**31 - 1
UNREAD_MS = 100 * 365 * 86_400_000
"""As its retention.ms, this marks a topic that keeps everything until a group reads it."""

RECORD_LIMIT = 1
"""The acquire mode that fills `max_records`. Mode 0 prefers to end with a whole batch. Neither exceeds it."""
PREFETCH = 100
"""Not in Kafka: `RECORD_LIMIT` for a worker that holds records for long, also before it begins with them.

A repeated delivery counts only after `Verdict.BEGIN`, and the worker can take its locks along to a new leader.
"""
RECLAIM_MS = 2_000
"""A new leader delivers nothing to such workers for this long, so that they can take their locks back first."""

DELIVER_AT = "chronik.deliver.at"
"""The header of a record that share groups get only from a certain time on."""
PAUSED_TOPICS, ALL_TOPICS = "share.paused.topics", "*"
"""A setting of groups, and its element that pauses the whole group."""
SCHEDULE_PREFIX = "schedule."
"""Of the topic and the group of a schedule, which have the same name."""
NO_DELAY = -1
"""In an acknowledgement: the group's backoff applies."""
DELAY_MS_MAX = 365 * 86_400_000
FAILURES_MAX = 4095
"""A leader counts the failures of a record up to this number."""
REASON_BYTES_MAX = 4096
_OMISSION = b"\n[...]\n"


def shortened(reason: str, bytes_max: int = REASON_BYTES_MAX) -> str:
    """Return at most `bytes_max` of valid UTF-8. The middle is left out, because a traceback names its error at one of its ends."""
    data = reason.encode(errors="backslashreplace")
    if len(data) > bytes_max:
        half = (bytes_max - len(_OMISSION)) // 2
        data = data[:half] + _OMISSION + data[-half:]
    return data.decode(errors="ignore")


class Verdict(IntEnum):
    """Kafka's acknowledge types. GAP: the client has found no record at the offset. BEGIN, not in Kafka: RENEW, and the work has begun."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4
    BEGIN = 100

    @property
    def keeps_lock(self) -> bool:
        return self >= Verdict.RENEW


class CallRules(NamedTuple):
    """What a member says about its work. `are_counted`: it counts calls, not deliveries. `timeout_ms`: it ends a call after this time, unless 0."""

    are_counted: bool = False
    timeout_ms: int = 0


class Ending(IntEnum):
    """How the last delivery of a record has ended. The numbers are stored, and sent to members that count calls (docs/adr/0136)."""

    UNKNOWN = -1
    """The leader counts deliveries, not calls."""
    NONE = 0
    """It is new, or has failed with a verdict."""
    POSTPONED = 1
    INTERRUPTED = 2
    """Without a verdict, and without BEGIN."""
    CRASHED = 3
    """Without a verdict, after BEGIN."""


class Obstacle(StrEnum):
    """What keeps due jobs waiting, other than members that are busy. The admin API and the metrics show these values."""

    NEVER_READ = "never_read"
    NO_MEMBERS = "no_members"
    NO_LEADER = "no_leader"
    MEMBER_LIMIT = "member_limit"
    SESSION_LIMIT = "session_limit"
    GROUP_LIMIT = "group_limit"
    LOCK_LIMIT = "lock_limit"
    KEY_LIMIT = "key_limit"
    RUN_LIMIT = "run_limit"
    OPEN_TRANSACTION = "open_transaction"
    DEAD_LETTER_TOPIC = "dead_letter_topic"
    DISK_FULL = "disk_full"
    LONG_RUNNING = "long_running"
    KEY_BLOCKED = "key_blocked"
    PAUSED = "paused"
    NO_COORDINATOR = "no_coordinator"
    RATE_LIMIT = "rate_limit"
    KEY_CONCURRENCY = "key_concurrency"
    KEY_ORDER = "key_order"
    KEY_LATEST = "key_latest"


CHOSEN_OBSTACLES = frozenset((Obstacle.RATE_LIMIT, Obstacle.KEY_CONCURRENCY, Obstacle.KEY_ORDER, Obstacle.KEY_LATEST))
"""The group's own limits. Jobs that wait for them are no fault."""
