"""Lists the unfinished and the dead jobs of a share group together, for the command, the admin API and the console.

Everything here raises ClientError, or ValueError for a request that makes no sense. Brokers check the rights.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import replace
from functools import cached_property
from typing import Any, NamedTuple, get_args

from chronik._jobs.client.attempts import AttemptLimits
from chronik._jobs.client.failed_tasks import FailedTasks
from chronik._jobs.client.letters import Letter, LetterList, has_states
from chronik._jobs.client.paging import Budget, Cursor
from chronik._jobs.client.plans import ACTS_ON, Plan
from chronik._jobs.client.requests import Targets
from chronik._jobs.client.unfinished import BEGINNING, JobList, ListedJob, Place, Selection
from chronik._jobs.queries import JobState, headline_of
from chronik._jobs.reports import Action, JobFacts, JobFailure, JobSummary, RecordPlace, State
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, Cause, RefusedError, ignoring
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record

STATES: tuple[State, ...] = get_args(State)
FAILURES_MAX = 100
"""Rejections are grouped by their reason, so each job may have a kind of its own."""
EXAMPLES_MAX = 10
EXAMPLE_S = 0.2
_BY_DUE_TIME = {"retrying", "delayed"}
_SOONEST = "due/"
_NEWEST = "newest/"
_OLDEST = "dead/"
"""The start of a page begins with its order. Only a node of 0.6.0 begins a list of letters with the oldest."""
_PLACE = re.compile(r"([^:]*):([0-9]{1,9}):([0-9]{1,18})")


class JobRow(NamedTuple):
    facts: JobFacts
    record: Record


class JobRows(NamedTuple):
    """It is one page of a listing."""

    rows: list[JobRow]
    following: str | None
    """It is the `start` of the next page, and None after the last."""
    stopped_early: bool = False
    """The budget has ended the search, so jobs that were not read may belong on this page."""


def name_of(place: Place | RecordPlace) -> str:
    return f"{place.topic}:{place.partition}:{place.offset}"


def read_place(name: str) -> Place:
    found = _PLACE.fullmatch(name)
    if found is None:
        raise ValueError(f"{name!r:.100} does not name a job; write TOPIC:PARTITION:OFFSET, as in orders:0:17")
    return Place(found[1], int(found[2]), int(found[3]))


def topics_of(client: Client, group: str) -> list[str]:
    """Return the group's topics that the user may describe. Raises RefusedError unless it is a share group."""
    names = {topic for topic, _ in share_groups.positions(client, group)}
    if names:
        return sorted(names)
    found = describe_members(client, group)
    if found is None:
        raise RefusedError(f"group {group}", ErrorCode.GROUP_ID_NOT_FOUND, "there is no such group", Cause.NO_GROUP)
    if found["type"] != "share":
        raise RefusedError(f"group {group}", ErrorCode.GROUP_ID_NOT_FOUND, f"it is a {found['type']} group, and only share groups have jobs")
    return sorted({one["topic"] for member in found["members"] for one in member["assignment"]})


def foreign_topic(group: str, topic: str, topics: list[str]) -> RefusedError:
    reason = f"it does not read the topic {topic}; its topics are: {', '.join(topics) or 'none'}"
    return RefusedError(f"group {group}", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, reason)


def _worth_an_example(ranked: list[str]) -> list[str]:
    """Among many kinds, each search for an example passes most of the jobs. The name of a rejection already has its reason."""
    has_many = len(ranked) > FAILURES_MAX
    return [name for name in ranked[:EXAMPLES_MAX] if not (has_many and ":" in name)]


class JobListing:
    """A job listing has the jobs that match `selection` and have one of `states`. The place of its letter also selects a dead job."""

    def __init__(self, client: Client, group: str, selection: Selection, states: tuple[State, ...] = STATES) -> None:
        if selection.offset is not None and None in (selection.topic, selection.partition):
            raise ValueError("an offset names a job only together with its topic and partition")
        self._client = client
        self._group = group
        self._selection = selection
        self._states = states
        self._lists: list[JobList | LetterList] = []
        self._topics = self._find_topics()
        if selection.topic is not None:
            self._check_place(selection.topic, selection.partition or 0)

    @property
    def hidden(self) -> list[str]:
        """These topics were left out so far, because the user may not read them."""
        return sorted({topic for one in self._lists for topic in one.hidden_topics})

    def summary(self) -> JobSummary:
        """Count the jobs of all states and keys."""
        job_list = self._jobs(STATES)
        unfinished = job_list.counts()
        counts: Counter[tuple[State, str]] = Counter({(state.value, exception): jobs for (state, exception), jobs in unfinished.items()})
        letters = self._letters()
        counts.update({("dead", exception): jobs for exception, jobs in letters.counts().items()})
        totals: Counter[State] = Counter()
        by_exception: defaultdict[str, dict[State, int]] = defaultdict(dict)
        for (state, exception), jobs in (+counts).items():
            totals[state] += jobs
            if exception:
                by_exception[exception][state] = jobs
        states: dict[State, int | None] = {state: totals[state] for state in STATES}
        if letters.hidden_topics:
            states["dead"] = None
        failed = FailedTasks(self._group, job_list.failed())
        sizes = failed.counts + Counter({name: sum(own.values()) for name, own in by_exception.items()})
        ranked = sorted(sizes, key=lambda name: (-sizes[name], name))
        shown = [name for rank, name in enumerate(ranked) if rank < FAILURES_MAX or name in failed.last]
        explained = _worth_an_example(ranked)
        failures = [self._failure(name, by_exception[name], failed, name in explained) for name in shown]
        rarer = len(ranked) - len(shown)
        return JobSummary(self._group, self._topics, states, failures, self.hidden, failed.counts.total(), failed.advice, rarer)

    def _failure(self, exception: str, states: dict[State, int], failed: FailedTasks, finds_example: bool) -> JobFailure:
        last = failed.last.get(exception)
        if last is not None:
            return JobFailure(exception, headline_of(last.reason), states, failed.counts[exception], last)
        return JobFailure(exception, self._example(exception, tuple(states)) if finds_example else exception, states)

    def page(self, size: int, start: str = "", budget: Budget | None = None) -> JobRows:
        """Return unfinished jobs, and then dead ones with the newest first.

        A list of only delayed and retrying jobs begins with the one that is due next. Any other has the order of their places.
        """
        budget = budget or Budget()
        is_one_job = self._selection.offset is not None
        if start.startswith((_NEWEST, _OLDEST)) or self._states == ("dead",):
            return self._dead_page([], size, start, budget)
        is_by_due_time = _BY_DUE_TIME.issuperset(self._states) and not is_one_job
        if is_by_due_time and (not start or start.startswith(_SOONEST)):
            jobs, cursor = self._jobs(self._states).soonest(size, Cursor.unpack(start.removeprefix(_SOONEST)), budget)
            return JobRows(list(map(self._job_row, jobs)), None if cursor is None else _SOONEST + cursor.packed(), budget.has_stopped)
        jobs, following = self._jobs(self._states).page(size, read_place(start) if start else BEGINNING, budget)
        rows = [self._job_row(job) for job in jobs]
        if following is not None and not (rows and is_one_job):
            return JobRows(rows, name_of(following), budget.has_stopped)
        if (rows and is_one_job) or "dead" not in self._states:
            return JobRows(rows, None)
        return self._dead_page(rows, size, "", budget)

    def _dead_page(self, rows: list[JobRow], size: int, start: str, budget: Budget) -> JobRows:
        """Fill a page that begins with `rows`."""
        found = self._letters()
        is_one_letter = self._selection.offset is not None and self._selection.topic == found.topic
        if is_one_letter or start.startswith(_OLDEST):
            letters, place = found.page(size - len(rows), read_place(start.removeprefix(_OLDEST)) if start else BEGINNING, budget)
            following = None if place is None or is_one_letter else _OLDEST + name_of(place)
        else:
            letters, cursor = found.newest(size - len(rows), Cursor.unpack(start.removeprefix(_NEWEST)), budget)
            following = None if cursor is None else _NEWEST + cursor.packed()
        return JobRows([*rows, *map(self._letter_row, letters)], following, budget.has_stopped and following is not None)

    def plan(self, action: Action) -> Plan:
        """Find the jobs that an action would change. It searches them all, however long that takes."""
        return Plan(self._group, action, self._targets(action))

    def plan_among(self, action: Action, places: Iterable[Place]) -> tuple[Plan, list[Place]]:
        """Return the plan for those of these jobs that match, and the places of the others."""
        targets: list[Targets] = []
        others: list[Place] = []
        for place in dict.fromkeys(places):
            if self._selection.topic not in (None, place.topic) or self._selection.partition is not None:
                raise ValueError(f"the job {name_of(place)} has its own topic and partition; leave them out")
            self._check_place(place.topic, place.partition)
            found = self._targets(action, **place._asdict())
            targets += [one for one in found if one not in targets]  # a dead job has two places
            if not found:
                others.append(place)
        return Plan(self._group, action, targets), others

    def _targets(self, action: Action, **narrower: Any) -> list[Targets]:
        states = tuple(state for state in ACTS_ON[action] if state in self._states)
        if not states:
            raise ValueError(f"{action} is for jobs that are {' or '.join(ACTS_ON[action])}, not {' or '.join(self._states)}")
        found = self._letters(**narrower) if "dead" in states else self._jobs(states, **narrower)
        return found.targets()

    def _find_topics(self) -> list[str]:
        """A deleted group has open letters if their topic was away at the time, or if a release before 0.7.0 has deleted it."""
        try:
            return topics_of(self._client, self._group)
        except RefusedError as error:
            selection = Selection(topic=self._selection.topic)
            may_have_letters = error.cause == Cause.NO_GROUP and has_states(self._client, self._group)
            if not may_have_letters or not LetterList(self._client, self._group, selection).counts():
                raise
            return []

    def _check_place(self, topic: str, partition: int) -> None:
        """A topic that the group no longer reads may still have letters."""
        if topic not in self._topics:
            letters = LetterList(self._client, self._group, Selection(topic=topic))
            if topic != letters.topic and not letters.page(1).letters:
                raise foreign_topic(self._group, topic, self._topics)
        elif partition >= len(self._client.topic(topic).partitions):
            raise RefusedError(f"topic {topic}", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"it has no partition {partition}")

    def _jobs(self, states: tuple[State, ...], **narrower: Any) -> JobList:
        unfinished = frozenset(JobState(state) for state in states if state != "dead")
        found = JobList(self._client, self._group, replace(self._selection, states=unfinished, **narrower))
        self._lists.append(found)
        return found

    def _letters(self, **narrower: Any) -> LetterList:
        found = LetterList(self._client, self._group, replace(self._selection, **narrower))
        self._lists.append(found)
        return found

    def _example(self, exception: str, states: tuple[State, ...]) -> str:
        if states == ("dead",):
            reasons = [letter.reason for letter in self._letters(exception=exception).page(1, budget=Budget(EXAMPLE_S)).letters]
        else:
            reasons = [job.span.reason for job in self._jobs(states, exception=exception).page(1, budget=Budget(EXAMPLE_S)).jobs]
        return headline_of(reasons[0]) if reasons else exception

    @cached_property
    def _members(self) -> list[dict[str, Any]]:
        """A broker describes members only to a user who may describe all their topics."""
        found: dict[str, Any] = {}
        with ignoring(*DENIED):
            found = describe_members(self._client, self._group) or {}
        return list(found.get("members", ()))

    @cached_property
    def _workers(self) -> dict[str, str]:
        """Return names for the random member ids of Kafka's clients. Chronik's ids have host, process and handler, with colons."""
        return {one["member"]: f"{one['client']} ({one['host'].lstrip('/')})" for one in self._members if ":" not in one["member"]}

    @cached_property
    def _limits(self) -> AttemptLimits:
        return AttemptLimits(self._client, self._group, self._members)

    def _job_row(self, job: ListedJob) -> JobRow:
        span = job.span
        attempt = job.attempt - 1 if span.state == JobState.DYING else job.attempt
        facts = JobFacts(
            *job.place,
            state=span.state.value,
            attempt=attempt,
            attempts_max=self._limits.of(job.place.topic, job.record, attempt),
            exception=headline_of(span.reason) or None,
            traceback=self._traceback(span.reason),
            since_ms=span.since_ms or None,
            due_ms=span.due_ms or None,
            worker=self._workers.get(span.member, span.member) if span.member else None,
            blocked_by=job.blocked_by,
            has_begun=span.has_begun,
        )
        return JobRow(facts, job.record)

    def _letter_row(self, letter: Letter) -> JobRow:
        facts = JobFacts(
            *letter.origin[:3],
            state="dead",
            attempt=letter.attempts or None,
            attempts_max=self._limits.of(letter.origin.topic, letter.record, letter.attempts),
            exception=headline_of(letter.reason) or None,
            traceback=self._traceback(letter.reason),
            since_ms=letter.time_ms,
            letter=RecordPlace(*letter.place),
        )
        return JobRow(facts, letter.record)

    def _traceback(self, reason: str) -> str | None:
        has_more = reason != headline_of(reason)
        return reason if has_more and self._selection.offset is not None else None
