"""The schedules of `chronik.every`: their last and next runs, and the ways to start a run or remove one. Brokers check the rights."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, Response
from pydantic import BaseModel

from chronik._jobs.client.group_setup import remove_settings
from chronik._jobs.client.letters import LetterList
from chronik._jobs.client.pausing import paused_topics
from chronik._jobs.client.provisioning import find_topic
from chronik._jobs.client.unfinished import Place, Selection
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ClientError, ignoring
from chronik._kafka.security.acls import Resource
from chronik._topics.schedules.states import State, with_manual_run
from chronik._topics.schedules.store import PREFIX, Look, Store
from gateway.console.record_states import state_in
from gateway.console.visit import Changing, Name, Reading, Visit, answer
from gateway.node import ITSELF, Refused

routes = APIRouter()
LATE_S = 10
"""A tick is late if its run has not begun after this time."""


class Schedule(BaseModel):
    name: Name


def is_stopped_schedule(group: dict[str, Any]) -> bool:
    """Only its processes add the jobs of a schedule. So without them it has no lag, and its coordinator finds nothing wrong."""
    return bool(group["type"] == "share" and group["group"].startswith(PREFIX) and group["state"] == "Empty")


@routes.get("/schedules")
def list_schedules(visit: Reading) -> Response:
    found, silent = groups.all_groups(visit.client)
    queues = sorted(row["group"] for row in found if row["type"] == "share" and row["group"].startswith(PREFIX))
    rows = [{"name": queue.removeprefix(PREFIX), "group": queue} | _row(visit, queue) for queue in queues]
    return answer({"schedules": rows, "silent": silent})


def _row(visit: Visit, queue: str) -> dict[str, Any]:
    try:
        return _described(visit, queue)
    except ClientError as error:
        return {"status": "unknown", "problem": str(error)}


def _described(visit: Visit, queue: str) -> dict[str, Any]:
    client = visit.client
    with Store(client, queue) as store:
        look = store.look()
    state = look.state
    if state is None:
        return {"status": "unknown", "problem": "no process has set its rule"}
    with visit.node.client(ITSELF) as own:  # whoever may describe a group learns this on its page, too
        is_paused = bool(paused_topics(own, queue))
        open_letters = LetterList(own, queue, Selection()).counts().total()
    row = {
        "rule": state.rule,
        "next_ms": 1000 * state.next_s,
        "last": _last_run(client, queue, state),
        "processes": _count_members(client, queue),
        "open_letters": open_letters,
        "may_run": "write" in visit.rights(Resource.TOPIC, queue),
        "may_remove": "delete" in visit.rights(Resource.GROUP, queue),
    }
    return row | {"status": "paused" if is_paused else _status(row, state, look)}


def _last_run(client: Client, queue: str, state: State) -> dict[str, Any] | None:
    run = state.run
    if run is None:
        return None
    found = state_in(client, queue, True, Place(queue, 0, run.offset))
    exception = found["job"].exception if "job" in found else None
    return {"due_ms": 1000 * run.due_s, "is_manual": run.is_manual, "state": found["state"], "exception": exception}


def _count_members(client: Client, queue: str) -> int:
    return len((describe_members(client, queue) or {}).get("members", ()))


def _status(row: dict[str, Any], state: State, look: Look) -> str:
    """A killed process stays a member for a while, so a missing run counts, too."""
    last = row["last"] or {}
    if not row["processes"]:
        return "stopped"
    if row["open_letters"] or last.get("exception"):
        return "failing"
    is_waiting = last.get("state") in ("waiting", "unread")
    owed_since_s = last["due_ms"] // 1000 if is_waiting else state.next_s
    return "late" if look.now_s - owed_since_s >= LATE_S else "ok"


@routes.post("/schedule/run")
def run_now(visit: Changing, body: Schedule) -> None:
    """The next tick stays as it is."""
    with Store(visit.client, PREFIX + body.name) as store:
        look = store.look()
        if look.state is None:
            raise Refused("not_found", f"no process has set the rule of schedule {body.name}", "start one with `chronik run`")
        if look.is_busy:
            raise Refused("stale", "the last run is not finished", "wait for it, or act on it on the page of its group")
        if not store.maybe_change(look, with_manual_run(look.state, look.end, look.now_s)):
            raise Refused("stale", "the schedule has just changed, so no run was started", "look at its last run, and try again")


@routes.post("/schedule/remove")
def remove(visit: Changing, body: Schedule) -> None:
    """The group goes last: while it is listed, this can be repeated."""
    client = visit.client
    queue = PREFIX + body.name
    if _count_members(client, queue):
        raise Refused("stale", f"a process still runs schedule {body.name}", "remove it from the code first; a killed process counts for a minute")
    existing = [name for name in (f"dlq.{queue}", queue) if find_topic(client, name) is not None]
    if existing:
        topics.delete(client, existing)
    if any(row["group"] == queue for row in groups.all_groups(client)[0]):
        groups.delete(client, queue)
    with ignoring(*DENIED):  # without the right they stay, as those of any deleted group
        remove_settings(client, queue)
