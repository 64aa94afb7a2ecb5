"""The schedules of `chronik.every`: their last and next runs, and the ways to start a run or remove one. Brokers check the rights."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from fastapi import APIRouter, Response
from pydantic import BaseModel

from chronik._kafka.security.acls import Resource
from chronik._topics.schedules import operating
from chronik._topics.schedules.store import PREFIX
from gateway.console.visit import Changing, Name, Reading, Visit, answer
from gateway.node import ITSELF, Refused

routes = APIRouter()


class Schedule(BaseModel):
    name: Name


def is_stopped_schedule(group: dict[str, Any]) -> bool:
    """Only its processes add the jobs of a schedule. So without them it has no lag, and its coordinator finds nothing wrong."""
    return bool(group["type"] == "share" and group["group"].startswith(PREFIX) and group["state"] == "Empty")


@routes.get("/schedules")
def list_schedules(visit: Reading, name: Name | None = None) -> Response:
    """With `name`, only that schedule."""
    listed, silent = operating.list_names(visit.client)
    names = [one for one in listed if name in (None, one)]
    with visit.node.client(ITSELF) as own:  # whoever may describe a group learns of its pause and letters on its page, too
        rows = [operating.describe(visit.client, one, own) for one in names]
    return answer({"schedules": [row | _rights(visit, row) for row in rows], "silent": silent})


def _rights(visit: Visit, row: operating.Row) -> dict[str, bool]:
    if row["status"] == "unknown":
        return {}
    queue = row["group"]
    return {"may_run": "write" in visit.rights(Resource.TOPIC, queue), "may_remove": "delete" in visit.rights(Resource.GROUP, queue)}


@routes.post("/schedule/run")
def run_now(visit: Changing, body: Schedule) -> None:
    with _refusing():
        operating.run_now(visit.client, body.name)


@routes.post("/schedule/remove")
def remove(visit: Changing, body: Schedule) -> None:
    with _refusing():
        operating.remove(visit.client, body.name)


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except operating.ScheduleError as error:
        raise Refused(error.code, str(error), error.hint) from None
