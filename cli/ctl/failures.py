"""The commonest exceptions of a share group, for `chronik group describe`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from chronik._jobs.client.failed_tasks import FailedTasks
from chronik._jobs.client.letters import LetterList
from chronik._jobs.client.paging import Budget
from chronik._jobs.client.unfinished import JobList, Selection
from chronik._jobs.queries import JobState, headline_of
from chronik._kafka.client.connection.client import Client

COLUMNS = {"jobs": "JOBS", "state": "STATE", "example": "LAST EXCEPTION"}
EXCEPTIONS_MAX = 3
"""Of retrying jobs, of open letters, and of failed tasks."""


def commonest(client: Client, group: str) -> list[dict[str, Any]]:
    """Return a row for each, with the message of its first job. Topics that the user may not read are left out. Raises ClientError."""
    return [*_retrying(client, group), *_dead(client, group), *_failed(client, group)]


def _retrying(client: Client, group: str) -> Iterator[dict[str, Any]]:
    selection = Selection(frozenset({JobState.RETRYING}))
    for (_, exception), count in JobList(client, group, selection).counts().most_common(EXCEPTIONS_MAX):
        jobs = JobList(client, group, replace(selection, exception=exception)).page(1, budget=Budget(0)).jobs
        yield _row("retrying", exception, count, jobs[0].span.reason if jobs else "")


def _dead(client: Client, group: str) -> Iterator[dict[str, Any]]:
    for exception, count in LetterList(client, group, Selection()).counts().most_common(EXCEPTIONS_MAX):
        letters = LetterList(client, group, Selection(exception=exception)).page(1, budget=Budget(0)).letters
        yield _row("dead", exception, count, letters[0].reason if letters else "")


def _failed(client: Client, group: str) -> Iterator[dict[str, Any]]:
    failed = FailedTasks(group, JobList(client, group, Selection()).failed())
    for exception, count in failed.counts.most_common(EXCEPTIONS_MAX):
        yield _row("failed", exception, count, failed.last[exception].reason)


def _row(state: str, exception: str, count: int, reason: str) -> dict[str, Any]:
    return {"state": state, "exception": exception, "jobs": count, "example": headline_of(reason) or exception or None}
