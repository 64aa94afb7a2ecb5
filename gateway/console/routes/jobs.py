"""The jobs of share groups. The console and the admin API (`admin_api.jobs`) differ only in how they show a record."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from typing import Annotated, Any

from fastapi import APIRouter, Query, Response

from admin_api.job_models import JobFilter, JobIntent, JobPlan, JobScope, JobSearch, JobTopic, Name
from admin_api.models import Request
from chronik._formats import exact_json
from chronik._formats.json_jobs import containing, job_to_json
from chronik._jobs.client import letters
from chronik._jobs.client.listing import STATES, JobListing, read_place
from chronik._jobs.client.losses import topic_losses
from chronik._jobs.client.paging import SEARCH_JOBS_MAX, Budget
from chronik._jobs.client.pausing import set_paused
from chronik._jobs.client.plans import Plan
from chronik._jobs.client.provisioning import find_topic
from chronik._jobs.client.unfinished import Place, Selection
from chronik._jobs.dead_letters import origin_of
from chronik._jobs.reports import JobFacts
from chronik._jobs.settings import KEEPS_FAILED
from chronik._kafka.client.administration import topics
from chronik._kafka.records.reader import Record
from gateway.console.display import Display
from gateway.console.reading import read_one
from gateway.console.routes.producing import NewRecord, Stored
from gateway.console.routes.records import PREVIEW_CHARACTERS, SEARCH_S, row_of
from gateway.console.visit import Changing, Reading, Visit, answer
from gateway.node import Refused

routes = APIRouter()
admin_routes = APIRouter()

LIST_JOBS_MAX = 10_000
"""A page without a search reads at most so many jobs. It has to read those that no leader has, to see which are delayed."""


class WholeGroup(Request):
    group: Name


class EditedLetter(NewRecord):
    letter: Stored


def _board(visit: Visit, wanted: JobFilter) -> JobListing:
    key = None if wanted.key is None else wanted.key.encode()
    search = None if wanted.search is None else containing(wanted.search)
    selection = Selection(topic=wanted.topic, partition=wanted.partition, offset=wanted.offset, key=key, exception=wanted.exception, search=search)
    return JobListing(visit.client, wanted.group, selection, (wanted.state,) if wanted.state else STATES)


def _page(visit: Visit, search: JobSearch, show: Callable[[JobFacts, Record], dict[str, Any]]) -> dict[str, Any]:
    board = _board(visit, search)
    is_search = (search.key, search.search, search.offset) != (None, None, None)
    budget = Budget(SEARCH_S, SEARCH_JOBS_MAX if is_search else LIST_JOBS_MAX)
    page = board.page(search.limit, search.start, budget)
    progress = {"next": page.following, "searched": budget.searched, "stopped_early": page.stopped_early}
    return {"jobs": [show(*row) for row in page.rows], **progress, "hidden": board.hidden}


@routes.get("/jobs")
def previews(visit: Reading, search: Annotated[JobSearch, Query()]) -> Response:
    display = Display(visit)
    return answer(_page(visit, search, lambda facts, record: row_of(display, facts.partition, record, PREVIEW_CHARACTERS) | asdict(facts)))


@admin_routes.get("/jobs")
def whole_jobs(visit: Reading, search: Annotated[JobSearch, Query()]) -> Response:
    display = Display(visit)
    page = _page(visit, search, lambda facts, record: job_to_json(facts, record) | display.decoded_fields(record))
    return Response(exact_json.encode(page), media_type="application/json")


@admin_routes.get("/jobs/summary")
def summary(visit: Reading, scope: Annotated[JobScope, Query()]) -> Response:
    return answer(JobListing(visit.client, scope.group, Selection(topic=scope.topic)).summary())


@admin_routes.get("/jobs/losses")
def losses(visit: Reading, wanted: Annotated[JobTopic, Query()]) -> Response:
    """A topic that does not exist has nothing to lose."""
    exists = find_topic(visit.client, wanted.topic) is not None
    return answer(topic_losses(visit.client, [wanted.topic] if exists else []))


@routes.get("/jobs/plan")
@admin_routes.get("/jobs/plan")
def plan(visit: Reading, intent: Annotated[JobIntent, Query()]) -> JobPlan:
    board = _board(visit, intent)
    found = board.plan_among(intent.action, map(read_place, intent.job))[0] if intent.job else board.plan(intent.action)
    return JobPlan(group=found.group, action=found.action, jobs=found.size, hidden=board.hidden, plan=found.packed())


@routes.post("/jobs/apply")
@admin_routes.post("/jobs/apply")
def apply(visit: Changing, body: JobPlan) -> Response:
    return answer(Plan.unpack(body.plan, body.group, body.action).apply(visit.client))


@routes.post("/jobs/edit")
def resend_edited(visit: Changing, body: EditedLetter) -> Response:
    """The job goes where the letter has come from, and the letter is closed."""
    client = visit.client
    place = body.letter.model_dump()
    origin = origin_of(read_one(client, **place))
    if origin is None:
        raise ValueError("this record is no dead letter")
    edited = Display(visit).typed_record(origin.topic, body.key, body.value, body.headers)
    targets = letters.LetterList(client, origin.group, Selection(**place)).targets()
    done = letters.resend(client, origin.group, targets, edited)
    if done.missing:
        raise Refused("stale", f"group {origin.group} no longer reads {origin.topic}", "start its worker, or discard the letter")
    if done.last_place is None:
        raise Refused("stale", "this letter was already resent or discarded", "your change was not sent")
    return answer(Place(*done.last_place)._asdict())


@routes.post("/jobs/keep-failed")
def keep_failed(visit: Changing, body: WholeGroup) -> Response:
    topics.change_settings(visit.client, "group", body.group, {KEEPS_FAILED: "true"})
    return answer({"group": body.group})


@routes.post("/jobs/pause")
@admin_routes.post("/jobs/pause")
def pause(visit: Changing, body: JobScope) -> Response:
    return answer(set_paused(visit.client, body.group, body.topic, paused=True))


@routes.post("/jobs/resume")
@admin_routes.post("/jobs/resume")
def resume(visit: Changing, body: JobScope) -> Response:
    return answer(set_paused(visit.client, body.group, body.topic, paused=False))
