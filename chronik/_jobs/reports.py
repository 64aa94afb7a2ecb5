"""Defines the results of `client.listing` that the command and the admin API publish. Fields may be added, but never renamed or removed."""

# The annotations are not postponed: older versions of pydantic look for their names in the module of a subclass.

from dataclasses import dataclass
from typing import Literal

State = Literal["running", "retrying", "delayed", "waiting", "dying", "dead"]
Action = Literal["run-now", "cancel", "resend", "discard"]


@dataclass(frozen=True)
class RecordPlace:
    topic: str
    partition: int
    offset: int


@dataclass(frozen=True)
class JobFacts(RecordPlace):
    """The state of one job. `attempt`: the one that runs or comes next; of a job that is given up, the last.

    `exception`: the first line of the last failure. `traceback`: only in the answer about one job.
    `since_ms`: when its worker took it, or when it died. `blocked_by`: the offset of the job that holds its key.
    `attempts_max`: the limit of the workers that read its topic now, if it is known.
    `has_begun`: false for a running job that its worker has only fetched. Only Celery's workers tell it.
    """

    state: State
    attempt: int | None
    exception: str | None
    traceback: str | None
    since_ms: int | None
    due_ms: int | None = None
    worker: str | None = None
    blocked_by: int | None = None
    letter: RecordPlace | None = None
    attempts_max: int | None = None
    has_begun: bool | None = None


@dataclass(frozen=True)
class FailedTask(RecordPlace):
    """A task that has ended with an exception. `reason`: that exception, with the traceback if the leader still has it."""

    time_ms: int
    reason: str


@dataclass(frozen=True)
class JobFailure:
    """The jobs whose last exception has one type, by state. The most frequent types have an `example` with its message.

    `failed`: tasks of Celery or Taskiq that have ended with it, and have no dead letter. `last_failed`: the newest of these.
    """

    exception: str
    example: str
    states: dict[State, int]
    failed: int = 0
    last_failed: FailedTask | None = None


@dataclass(frozen=True)
class JobSummary:
    """The jobs of a group by state. `hidden`: topics that are left out, because the user may not read them. The dead may then be unknown.

    `failed`: the sum of the failures' `failed`. `advice`: how to keep such tasks, unless there are none or the group does that now.
    `rarer_failures`: so many further kinds of failures are left out of `failures`, which has the 100 commonest, and all with `failed`.
    """

    group: str
    topics: list[str]
    states: dict[State, int | None]
    failures: list[JobFailure]
    hidden: list[str]
    failed: int = 0
    advice: str | None = None
    rarer_failures: int = 0


@dataclass(frozen=True)
class JobOutcome:
    """The result of an action. `running`: cancelled jobs that a worker held. `missing`: letters that could not be resent, and stay open.

    `replaced`: letters that a resend has discarded, because their keys have newer values under `latest`.
    """

    group: str
    action: Action
    counted: int
    changed: int
    running: int
    missing: int
    message: str
    remarks: list[str]
    replaced: int = 0


@dataclass(frozen=True)
class PauseOutcome:
    """The result of a pause or its end. `jobs`: the unfinished ones that it concerns. `paused_topics`: afterwards; `*` stands for all."""

    group: str
    jobs: int
    paused_topics: list[str]


@dataclass(frozen=True)
class JobLoss:
    """The jobs that one group would lose in one topic, by state. The dead ones are open letters, and `topic` is then their dead-letter topic."""

    group: str
    topic: str
    states: dict[State, int]


@dataclass(frozen=True)
class JobLosses:
    """The unfinished jobs and open letters that a change drops. `uncounted`: why there may be more. Unless it `is_certain`, it may drop fewer."""

    unfinished_jobs: int
    open_letters: int
    queues: list[JobLoss]
    uncounted: list[str]
    is_certain: bool = True
