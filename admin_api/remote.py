"""Routes for tiered storage (docs/guides/tiered-storage.md)."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Response

from admin_api.answers import answer
from admin_api.changes import ERRORS
from admin_api.models import Request
from admin_api.rules import CHANGE, READ, needs
from admin_api.view import ClusterOperations


class TakeOver(Request):
    """Has no fields, so that one such as `dry_run` is refused and not ignored."""


def remote_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin/remote", tags=["cluster"], responses=ERRORS)

    @routes.get("")
    @needs(READ)
    async def remote_status() -> Response:
        """The offsets and sizes of both tiers, for each tiered partition."""
        return answer(await operations.remote.status())

    @routes.get("/verify")
    @needs(READ)
    async def verify_remote(topic: str, partition: int = 0, offset: Annotated[int, Query(ge=0, lt=1 << 63)] = 0) -> Response:
        """Download and check a few blocks of a partition. Continue at `next_offset`."""
        return answer(await operations.remote.verify(topic, partition, offset))

    @routes.get("/verify-backup")
    @needs(READ)
    async def verify_backup(after: Annotated[str, Query(max_length=200)] = "") -> Response:
        """Download and check a few objects of the newest backup. Continue after `next` until it is empty."""
        return answer(await operations.remote.verify_backup(after))

    @routes.post("/take-over")
    @needs(CHANGE)
    async def take_over_remote(body: TakeOver | None = None) -> Response:
        """Take remote.url from a copy of this cluster, or from the original of this copy."""
        return answer(await operations.remote.take_over())

    return routes
