"""Defines the job query and its answer, which travel as msgpack in a tagged field, and the actions on jobs (docs/adr/0139).

A leader knows jobs only by their offsets. The client reads their keys and values with ordinary fetches.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from enum import StrEnum
from hashlib import blake2b

import msgspec

END = (1 << 63) - 1
"""It lies beyond every offset."""
SPANS_MAX = 1_000
"""An answer has at most so many spans."""
ACTION_RECORDS_MAX = 2_000
"""One request acts on at most so many jobs."""
KEY_BYTES_MAX = 64
HEADLINE_CHARACTERS_MAX = 200
EXCEPTION_CHARACTERS_MAX = 140
LABEL_CHARACTERS = 12
"""A leader stores the group of a letter in so many characters before its exception."""
FAILURE_HEADER, FAILURES_HEADER = "chronik.failure", "chronik.failures"
"""A record that repeats a failed job, as Celery's retries do, has the exception and the number of failed attempts in these."""
_VARIABLE = re.compile(r"""[0-9@/]|^['"]""")
"""A word with this is probably an id, an address or a value."""


class JobState(StrEnum):
    """An unfinished job is in one of these states."""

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
    """Return the name by which failures are grouped: the type, as in `KeyError` or `KeyError in shop.pay`. A rejection adds its reason.

    The name of a name is that name, so a leader may store it in place of the headline.
    """
    kind, _, message = headline.partition(":")
    if not kind.partition(" ")[0].endswith("Reject"):
        return kind[:EXCEPTION_CHARACTERS_MAX]
    words = ["*" if _VARIABLE.search(word) else word for word in message.partition(":")[0].split()]
    return f"{kind}: {' '.join(words)}"[:EXCEPTION_CHARACTERS_MAX].rstrip(": ")


def is_named(wanted: str, exception: str) -> bool:
    """Return whether a filter selects this result of `exception_of`. A type alone selects it for all tasks and reasons."""
    kind = exception.partition(":")[0]
    return wanted in (exception, kind, kind.partition(" in ")[0])


def letter_exception(reason: str) -> str:
    """Return the type, by which dead letters are grouped."""
    return exception_of(headline_of(reason))[: EXCEPTION_CHARACTERS_MAX - LABEL_CHARACTERS].rstrip(": ")


def portions(offsets: Iterable[range], size: int) -> Iterator[list[range]]:
    """Divide the offsets into portions of at most `size`."""
    part: list[range] = []
    room = size
    for span in offsets:
        rest = span
        while len(rest) >= room:
            yield [*part, rest[:room]]
            rest = rest[room:]
            part = []
            room = size
        if rest:
            part.append(rest)
            room -= len(rest)
    if part:
        yield part


class Soonest(msgspec.Struct, frozen=True):
    """It asks for the `count` spans that are due first, from the job with `due_ms` and `offset` on. Equal times go by offset."""

    count: int
    due_ms: int = 0
    offset: int = 0


class JobQuery(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job query asks for the jobs of a partition from offset `first` to before `stop` that have one of `states`."""

    topic: str
    partition: int
    """With -1 and `letters`, it asks only for `JobAnswer.letter_topic`."""
    first: int = 0
    stop: int = END
    states: frozenset[JobState] = frozenset(JobState)
    exception: str | None = None
    """Unless it is None, only jobs whose last failure has this type match."""
    spans_max: int = SPANS_MAX
    """With 0, it asks for the counts of the jobs."""
    keys: list[bytes] = []
    """It asks which record holds each of these short keys."""
    letters: bool = False
    """It asks for the group's open letters in a dead-letter topic."""
    position: bool = False
    """It asks only for `JobAnswer.position`."""
    soonest: Soonest | None = None
    """The leader may leave out the other spans that it has read. Nodes of 0.6.0 leave out none, so the client still has to choose."""
    failed: bool = False
    """It also asks for `JobAnswer.failed`."""


class FailedJobs(msgspec.Struct, frozen=True):
    """So many jobs of a queue have ended with one exception, and have no dead letter. The other fields describe the last of them."""

    exception: str
    jobs: int
    last_ms: int
    offset: int
    reason: str


class JobSpan(msgspec.Struct, frozen=True, omit_defaults=True):
    """A span has the jobs from offset `first` to before `stop`, which are alike. Times are those of the wall clock, or 0."""

    first: int
    stop: int
    state: JobState
    failures: int = 0
    """So many attempts have failed."""
    due_ms: int = 0
    reason: str = ""
    """It is the headline of the last failure. The answer about one record adds the traceback, if the leader has it."""
    member: str = ""
    since_ms: int = 0
    is_unread: bool = False
    """The leader has not seen these records, so some may be delayed, and some offsets may have none."""
    has_begun: bool | None = None
    """False for running jobs that their member has only fetched. It is None unless the member reports its calls, as Celery's workers do."""


class JobAnswer(msgspec.Struct, frozen=True):
    """A leader answers a job query with this."""

    topic_id: bytes
    wall_ms: int
    read_committed: bool
    next_offset: int = END
    """The answer covers the offsets of the query below it."""
    spans: list[JobSpan] = []
    counts: list[tuple[JobState, str, int]] = []
    """It counts the jobs by state and exception."""
    holders: list[int] = []
    """It has an offset, or -1, for each key of the query."""
    letter_topic: str = ""
    """It is the topic of the query if that has letters of any group, and otherwise the group's own."""
    letter_state: LetterState | None = None
    """Only the answer about one letter has it."""
    lacks_letters: bool = False
    """The leader's dead-letter index has no room for the newest letters."""
    keeps_latest: bool = False
    """The group has `latest` in the topic of the query. Only the answer that names `letter_topic` has it."""
    finished: int | None = None
    """An answer with counts covers so many finished records. It is None until the upgrade to 0.7.0 is finalized."""
    position: bytes | None = None
    """It is the whole position of the queue or index, for a mirror, or empty if there is none. Nodes of 0.6.0 leave it None."""
    takes_position: bool = False
    """The cluster lets a reset give it a whole position. Only an answer with `position` says so."""
    failed: list[FailedJobs] = []
    """This leader has counted them, whatever the offsets of the query."""
    keeps_failed: bool = False
    """The group makes dead letters of further ones. Only an answer with `failed` says so."""
    is_in_backoff: bool = False
    """The only job of the query waits because it has failed, and not because it has asked to. Nodes of 0.6.0 leave it False."""


class ActionResult(msgspec.Struct, frozen=True):
    """A leader answers an action with this."""

    jobs: int = 0
    """It has changed so many jobs."""
    running: int = 0
    """A member held so many of them."""
