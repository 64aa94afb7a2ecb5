"""Routes for the backups in the bucket (docs/operations/backup.md)."""

from __future__ import annotations

from fastapi import APIRouter, Response
from pydantic import Field

from admin_api.answers import answer
from admin_api.changes import ERRORS
from admin_api.models import Request
from admin_api.rules import CHANGE, READ, needs
from admin_api.view import ClusterOperations


class BackUp(Request):
    timeout_ms: int = Field(default=60_000, ge=1, le=2_000_000_000, description="How long to wait for the backup.")


def backup_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin/backups", tags=["cluster"], responses=ERRORS)

    @routes.get("")
    @needs(READ)
    async def list_backups() -> Response:
        """The backups that are kept, oldest first."""
        return answer(await operations.remote.backups())

    @routes.post("")
    @needs(CHANGE)
    async def back_up(body: BackUp | None = None) -> Response:
        """Make a backup, and respond when it has everything up to this request."""
        return answer(await operations.remote.back_up((body or BackUp()).timeout_ms))

    return routes
