"""Requests and responses of the routes for jobs. The node documents them, and the gateway serves them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import BaseModel, Field

from admin_api.models import Request
from chronik._jobs.reports import Action, JobFacts, State

Name = Annotated[str, Field(min_length=1, max_length=8_000)]


class JobScope(Request):
    """A share group, or one of its topics."""

    group: Name
    topic: Name | None = None


class JobTopic(Request):
    """A topic, with the jobs of all share groups."""

    topic: Name


class JobFilter(JobScope):
    state: State | None = None
    key: str | None = Field(None, description="The whole key, or the id of a task.")
    search: Name | None = Field(None, description="A part of the key, of the value, or of a task's name, id or arguments, in any case.")
    exception: Name | None = Field(None, description="The type of the last exception.")
    partition: int | None = Field(None, ge=0, lt=1 << 31)
    offset: int | None = Field(None, ge=0, lt=1 << 62, description="With topic and partition: one job.")


class JobSearch(JobFilter):
    start: str = Field("", description="The field `next` of the page before.")
    limit: int = Field(50, ge=1, le=200)


class JobIntent(JobFilter):
    action: Action
    job: list[Name] = Field([], max_length=200, description="Only these jobs, each as TOPIC:PARTITION:OFFSET.")


class JobPlan(Request):
    """`plan` names the `jobs` that were counted. `hidden`: topics that are left out, because the caller may not read them."""

    group: Name
    action: Action
    jobs: int = 0
    hidden: list[str] = Field(default_factory=list)
    plan: str


@dataclass(frozen=True, kw_only=True)
class Job(JobFacts):
    """A job with its record. Data that is not UTF-8 is in base64; if it names a schema, it is also decoded. `task`: of Celery, Django or Taskiq."""

    timestamp: int
    headers: list[dict[str, str | None]]
    task: dict[str, Any] | None
    key: str | None = None
    key_base64: str | None = None
    key_decoded: Any = None
    value: str | None = None
    value_base64: str | None = None
    value_decoded: Any = None


class JobPage(BaseModel):
    """A long search returns short or empty pages. It has ended when `next` is null.

    `searched`: the jobs that this request has read. `stopped_early`: it has reached its bound, and has left jobs for the later pages to read.
    """

    jobs: list[Job]
    next: str | None
    searched: int
    stopped_early: bool
    hidden: list[str]
