"""The queries with which clients list the jobs of a share group, and their answers. Both travel as msgpack in a tagged field (docs/adr/0139).

A leader knows jobs only by their offsets. The client reads their keys and values with ordinary fetches.
"""

from __future__ import annotations

from enum import StrEnum
from hashlib import blake2b

import msgspec

END = (1 << 63) - 1
"""Beyond every offset."""
SPANS_MAX = 1_000
"""Of one answer."""
ACTION_RECORDS_MAX = 2_000
"""Of one request that cancels jobs or makes them due."""
KEY_BYTES_MAX = 64
HEADLINE_CHARACTERS_MAX = 200
EXCEPTION_CHARACTERS_MAX = 80
LABEL_CHARACTERS = 12
"""A leader stores the group of a letter in so many characters before its exception."""
FAILURE_HEADER, FAILURES_HEADER = "chronik.failure", "chronik.failures"
"""Of a record that repeats a failed job, as Celery's retries do: the exception, and the number of failed attempts."""


class JobState(StrEnum):
    """The states of an unfinished job."""

    RUNNING = "running"
    """A member holds it. That includes what the member has fetched ahead."""
    RETRYING = "retrying"
    DELAYED = "delayed"
    WAITING = "waiting"
    DYING = "dying"
    """It is given up, and its dead letter is not written yet."""


class JobAction(StrEnum):
    RUN_NOW = "run-now"
    CANCEL = "cancel"


class LetterAction(StrEnum):
    RESEND = "resend"
    DISCARD = "discard"


class LetterState(StrEnum):
    OPEN = "open"
    RESENT = "resent"
    DISCARDED = "discarded"
    CLOSED = "closed"
    """Resent or discarded, so many actions ago that the leader has forgotten which."""


def short_key(key: bytes) -> bytes:
    """Return a key as leaders know it: a long one by its hash."""
    return key if len(key) <= KEY_BYTES_MAX else blake2b(key, digest_size=32).digest()


def headline_of(reason: str) -> str:
    """Return the line `Type: message` with which a reason begins."""
    return reason[:HEADLINE_CHARACTERS_MAX].partition("\n")[0]


def exception_of(headline: str) -> str:
    """Return the type, by which failures are grouped."""
    return headline[:EXCEPTION_CHARACTERS_MAX].partition(":")[0]


def letter_exception(reason: str) -> str:
    """Return the type, by which dead letters are grouped."""
    return exception_of(headline_of(reason))[: EXCEPTION_CHARACTERS_MAX - LABEL_CHARACTERS]


class JobQuery(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks for the jobs of a partition from offset `first` to before `stop` that have one of `states`, and `exception` unless that is None.

    With a `spans_max` of 0, it asks for their counts. `keys`: it asks which record holds each of these short keys.
    `letters`: it asks for the group's open letters in a dead-letter topic. With partition -1, it asks only for `JobAnswer.letter_topic`.
    """

    topic: str
    partition: int
    first: int = 0
    stop: int = END
    states: frozenset[JobState] = frozenset(JobState)
    exception: str | None = None
    spans_max: int = SPANS_MAX
    keys: list[bytes] = []
    letters: bool = False


class JobSpan(msgspec.Struct, frozen=True, omit_defaults=True):
    """Jobs from offset `first` to before `stop` that are alike. Times are those of the wall clock, or 0.

    `failures`: attempts so far. `reason`: the headline of the last; in the answer about one record, with its traceback if the leader has it.
    `is_unread`: the leader has not seen these records, so some may be delayed, and some offsets may have none.
    """

    first: int
    stop: int
    state: JobState
    failures: int = 0
    due_ms: int = 0
    reason: str = ""
    member: str = ""
    since_ms: int = 0
    is_unread: bool = False


class JobAnswer(msgspec.Struct, frozen=True):
    """Covers the offsets of the query below `next_offset`. `counts`: jobs by state and exception. `holders`: an offset or -1 for each key.

    `letter_topic`: the topic of the query if it has letters of any group, otherwise the group's own. `letter_state`: in the answer about one letter.
    `lacks_letters`: the leader has no room for the newest ones.
    """

    topic_id: bytes
    wall_ms: int
    read_committed: bool
    next_offset: int = END
    spans: list[JobSpan] = []
    counts: list[tuple[JobState, str, int]] = []
    holders: list[int] = []
    letter_topic: str = ""
    letter_state: LetterState | None = None
    lacks_letters: bool = False


class ActionResult(msgspec.Struct, frozen=True):
    """The result of an action: the `jobs` that it has changed. `running`: those of them that a member held."""

    jobs: int = 0
    running: int = 0
