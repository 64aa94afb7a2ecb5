"""Routes of long work: moving partitions, emptying and restarting nodes, progress. See docs/reference/admin-api.md."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, Response

from admin_api import models
from admin_api.answers import answer, lines
from admin_api.changes import ERRORS, described
from admin_api.rules import CHANGE, READ, needs
from admin_api.view import ClusterTasks

STARTED: dict[int | str, dict[str, Any]] = {202: {"model": models.Task}, **ERRORS}


def _plan(moves: list[models.PlannedMove] | None) -> list[dict[str, Any]] | None:
    return None if moves is None else [move.model_dump() for move in moves]


def task_routes(tasks: ClusterTasks) -> APIRouter:
    routes = APIRouter(prefix="/admin")

    @routes.post("/cluster/decommission", tags=["changes"], status_code=202, responses=STARTED)
    @needs(CHANGE)
    async def decommission(body: models.Decommission) -> Response:
        """Move all replicas of a node to others, then remove it. Returns the task."""
        return answer(
            await tasks.decommission(body.node_id, body.dry_run, _plan(body.moves), body.at_a_time, body.bytes_per_second),
            200 if body.dry_run else 202,
        )

    @routes.post("/cluster/rebalance", tags=["changes"], status_code=202, responses=STARTED)
    @needs(CHANGE)
    async def rebalance(body: models.Rebalance) -> Response:
        """Give every node its share of replicas, data and leaders. Returns the task."""
        return answer(await tasks.rebalance(body.dry_run, _plan(body.moves), body.at_a_time, body.bytes_per_second), 200 if body.dry_run else 202)

    @routes.post("/cluster/reassign", tags=["changes"], status_code=202, responses=STARTED)
    @needs(CHANGE)
    async def reassign(body: models.Reassignment) -> Response:
        """Move partitions to other nodes. Returns the task."""
        found = await tasks.reassign(_plan(body.partitions) or [], body.at_a_time, body.bytes_per_second, body.dry_run)
        return answer(found, 200 if body.dry_run else 202)

    @routes.post("/cluster/restart", tags=["changes"], status_code=202, responses=STARTED)
    @needs(CHANGE)
    async def restart(body: models.Restart) -> Response:
        """Restart nodes one after the other, without interruption for clients. Returns the task."""
        return answer(await tasks.restart(body.node_ids), 202)

    @routes.post("/tasks/{task_id}/cancel", tags=["changes"], responses=described(models.Task))
    @needs(CHANGE)
    async def cancel_task(task_id: str) -> Response:
        """Cancel a task. Moves that have begun are taken back."""
        return answer(await tasks.cancel_task(task_id))

    @routes.post("/tasks/{task_id}/limit", tags=["changes"], responses=described(models.Task))
    @needs(CHANGE)
    async def limit_task(task_id: str, body: models.Limits) -> Response:
        """Change how fast a running task moves partitions."""
        return answer(await tasks.limit_task(task_id, body.at_a_time, body.bytes_per_second))

    @routes.get("/tasks", tags=["cluster"], responses={200: {"model": list[models.Task]}})
    @needs(READ)
    async def list_tasks() -> Response:
        """Long work of the cluster, with its progress."""
        return lines(tasks.tasks())

    @routes.get("/tasks/{task_id}", tags=["cluster"], responses={200: {"model": models.Task}, 404: ERRORS[404]})
    @needs(READ)
    async def task(task_id: str) -> Response:
        """Progress of one task."""
        return answer(tasks.task(task_id))

    return routes
