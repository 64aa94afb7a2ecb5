"""Routes that restore a topic, a group, ACLs or schemas from a backup (docs/operations/undo-a-mistake.md)."""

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
    replace: bool = Field(False, description="Rename a topic that has this name now. It can then only be read.")
    keep_as: str | None = Field(None, min_length=1, max_length=249, description="Its new name. Missing: the name with -replaced.")
    dry_run: bool = Field(False, description="Respond with 200 and the changes instead of a task, and change nothing.")
    keep_later: bool = Field(False, description="With replace: the records that came after the backup follow the restored ones.")
    skip_from_ms: int | None = Field(None, ge=0, le=LONG_MAX, description="Leave out the later records from this time on. The default of at_ms.")
    skip_until_ms: int | None = Field(None, ge=0, le=LONG_MAX, description="Keep them again from this time on. Missing, or in the future: now.")


class RestoreAcls(Request):
    at_ms: int = Field(ge=0, le=LONG_MAX, description="Take the newest backup up to this time.")
    dry_run: bool = Field(False, description="Change nothing.")


class RestoreGroup(RestoreAcls):
    group: str = Field(min_length=1, max_length=32_767)
    allow_stale: bool = Field(False, description="Accept older positions if its coordinator was away when the backup was made.")


class ReadSchemas(Request):
    subject: str = Field(min_length=1, max_length=1000)
    at_ms: int = Field(ge=0, le=LONG_MAX, description="Take the newest backup up to this time.")


class StartedRestore(BaseModel):
    """`task`: its id in /admin/tasks. `offsets`: of all partitions together. `kept_as`: the new name of the replaced topic.

    `skip_until_ms`: the end of the skipped span, if there is one.
    """

    task: str
    topic: str
    name: str
    backup_number: int
    backup_time_ms: int
    partitions: int
    offsets: int
    remarks: list[str]
    kept_as: str | None
    skip_until_ms: int | None = None


def topic_restore_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin/backups", responses=ERRORS)

    @routes.get("/topics", tags=["cluster"])
    @needs(READ)
    async def saved_topics(at_ms: Annotated[int, Query(ge=0, le=LONG_MAX)] = LONG_MAX) -> Response:
        """The topics of the newest backup at or before a time."""
        return answer(await operations.restores.topics(at_ms))

    @routes.get("/of-topic", tags=["cluster"])
    @needs(READ)
    async def backups_of_topic(topic: Annotated[str, Query(min_length=1, max_length=249)]) -> Response:
        """The backups that have a topic, oldest first."""
        return answer(await operations.restores.backups_with(topic))

    @routes.post("/restore", tags=["changes"], status_code=202, responses={200: {"description": "A dry run"}, 202: {"model": StartedRestore}})
    @needs(CHANGE)
    async def restore_topic(body: RestoreTopic) -> Response:
        """Begin to restore one topic from a backup, under a name that is free or in the place of the present topic."""
        return answer(await operations.restores.start(**body.model_dump()), 200 if body.dry_run else 202)

    @routes.post("/restore-group", tags=["changes"])
    @needs(CHANGE)
    async def restore_group(body: RestoreGroup) -> Response:
        """Give a consumer group or share group without members its positions of a backup."""
        return answer(await operations.part_restores.group(body.group, body.at_ms, body.allow_stale, body.dry_run))

    @routes.post("/restore-acls", tags=["changes"])
    @needs(CHANGE)
    async def restore_acls(body: RestoreAcls) -> Response:
        """Add the ACLs of a backup that are missing now."""
        return answer(await operations.part_restores.acls(body.at_ms, body.dry_run))

    @routes.post("/read-schemas", tags=["changes"])
    @needs(CHANGE)
    async def read_schemas(body: ReadSchemas) -> Response:
        """The records of `_schemas` about a subject in a backup. It changes nothing, but passes the subject's ACLs, so it needs the same right."""
        return answer(await operations.part_restores.schemas(body.subject, body.at_ms))

    return routes
