"""Routes that restore one topic from a backup (docs/operations/backup.md)."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Response
from pydantic import BaseModel, Field

from admin_api.answers import answer
from admin_api.changes import ERRORS
from admin_api.models import Request
from admin_api.rules import CHANGE, READ, needs
from admin_api.view import ClusterOperations

LONG_MAX = 2**63 - 1


class RestoreTopic(Request):
    topic: str = Field(min_length=1, max_length=249, description="Its name in the backup.")
    name: str | None = Field(None, min_length=1, max_length=249, description="Of the restored topic. Missing: its own.")
    at_ms: int | None = Field(None, ge=0, le=LONG_MAX, description="Take the newest backup up to this time. Missing: the newest that has the topic.")
    bytes_per_second: int = Field(0, ge=0, le=LONG_MAX, description="What each node may restore; 0: no limit.")
    allow_stale: bool = Field(False, description="Accept partitions that had no leader when the backup was made.")


class StartedRestore(BaseModel):
    """`task`: its id in /admin/tasks. `offsets`: of all partitions together."""

    task: str
    topic: str
    name: str
    backup_number: int
    backup_time_ms: int
    partitions: int
    offsets: int
    remarks: list[str]


def topic_restore_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin/backups", responses=ERRORS)

    @routes.get("/topics", tags=["cluster"])
    @needs(READ)
    async def saved_topics(at_ms: Annotated[int, Query(ge=0, le=LONG_MAX)] = LONG_MAX) -> Response:
        """The topics of the newest backup at or before a time."""
        return answer(await operations.restores.topics(at_ms))

    @routes.post("/restore", tags=["changes"], status_code=202, responses={202: {"model": StartedRestore}})
    @needs(CHANGE)
    async def restore_topic(body: RestoreTopic) -> Response:
        """Begin to restore one topic from a backup, under a name that is free."""
        return answer(await operations.restores.start(body.topic, body.name, body.at_ms, body.bytes_per_second, body.allow_stale), 202)

    return routes
