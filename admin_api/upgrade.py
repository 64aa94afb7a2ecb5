"""Routes for upgrades (docs/operations/upgrade.md)."""

from __future__ import annotations

from fastapi import APIRouter, Response

from admin_api.answers import answer
from admin_api.changes import ERRORS
from admin_api.models import Request
from admin_api.rules import CHANGE, READ, needs
from admin_api.view import ClusterOperations


class Finalization(Request):
    """Has no fields, so that one such as `dry_run` is refused and not ignored."""


def upgrade_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin/upgrade", tags=["cluster"], responses=ERRORS)

    @routes.get("")
    @needs(READ)
    async def upgrade_status() -> Response:
        """The version of each node, and whether the upgrade is finalized."""
        return answer(operations.upgrade.status())

    @routes.post("/finalize")
    @needs(CHANGE)
    async def finalize_upgrade(body: Finalization | None = None) -> Response:
        """Allow the formats of this version. No node can go back afterwards."""
        return answer(await operations.upgrade.finalize())

    return routes
