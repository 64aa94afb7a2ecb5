"""The kept backups, and the restore of one topic. The node checks no rights for its questions, so the routes here do."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, Response
from pydantic import BaseModel

from broker.io import audit
from chronik._kafka.security.acls import Operation, Resource
from gateway.console.visit import Changing, Long, Name, Reading, Visit, answer
from gateway.node import Refused

routes = APIRouter()


class Restore(BaseModel):
    topic: Name
    name: Name
    at_ms: Long


class Cancel(BaseModel):
    task: Name


@routes.get("/backups")
def backups(visit: Reading) -> Response:
    visit.check_sees_status()
    return answer(visit.node.ask("backups"))


@routes.get("/backups/topics")
def saved_topics(visit: Reading, at_ms: Long) -> Response:
    visit.check_sees_status()
    return answer(visit.node.ask("saved_topics", at_ms=at_ms))


@routes.get("/backups/restores")
def restores(visit: Reading) -> Response:
    """The newest first."""
    visit.check_sees_status()
    return answer(visit.node.ask("restores")[::-1])


@routes.get("/backups/preview")
def preview(visit: Reading, topic: Name, at_ms: Long) -> Response:
    """Preview the restore of a topic under its own name. It names groups, so it needs the right to restore."""
    if not visit.node.may(visit.caller, Operation.ALTER, Resource.CLUSTER):
        raise _forbidden(visit)
    return answer(visit.node.ask("restore_topic", topic=topic, at_ms=at_ms, dry_run=True))


@routes.post("/backups/restore")
def restore(visit: Changing, body: Restore) -> Response:
    return _administer(visit, "POST /admin/backups/restore", "restore_topic", body.model_dump())


@routes.post("/backups/cancel")
def cancel(visit: Changing, body: Cancel) -> Response:
    return _administer(visit, f"POST /admin/tasks/{body.task}/cancel", "cancel_task", {"id_": body.task})


def _forbidden(visit: Visit) -> Refused:
    return Refused("forbidden", _lacking_right(visit), visit.grant_advice(Operation.ALTER))


def _lacking_right(visit: Visit) -> str:
    return f"ACLs do not allow User:{visit.caller.user} to alter the cluster"


def _administer(visit: Visit, action: str, question: str, arguments: dict[str, Any]) -> Response:
    """Needs the same right as the admin API's route `action`, and is audited like it."""
    node, caller = visit.node, visit.caller
    if not node.may(caller, Operation.ALTER, Resource.CLUSTER):
        node.audit(caller, action, audit.REFUSED, reason=_lacking_right(visit))
        raise _forbidden(visit)
    try:
        result = node.ask(question, **arguments)
    except Refused as refused:
        may_have_acted = refused.code in ("timeout", "unavailable")
        node.audit(caller, action, audit.UNKNOWN if may_have_acted else audit.FAILED, request=arguments)
        raise
    node.audit(caller, action, audit.OK, request=arguments)
    return answer(result)
