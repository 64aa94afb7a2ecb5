"""Routes that change something, and those that show what they change. `tasks` has long work. See docs/reference/admin-api.md."""

from __future__ import annotations

from typing import Annotated, Any

from fastapi import APIRouter, Query, Response

from admin_api import models
from admin_api.answers import answer
from admin_api.rules import CHANGE, READ, REPAIR, needs
from admin_api.view import ClusterOperations

Topic = Annotated[str, Query(max_length=249)]
Partition = Annotated[int, Query(ge=0, le=models.NODE_ID_MAX)]
ERRORS: dict[int | str, dict[str, Any]] = {
    code: {"model": models.ErrorReport, "description": text}
    for code, text in (
        (400, "Invalid request"),
        (401, "No valid token"),
        (404, "Not found"),
        (409, "The state forbids it"),
        (503, "No leader"),
        (504, "Timeout; the change may still happen"),
    )
}


def described(model: type[Any]) -> dict[int | str, dict[str, Any]]:
    return {200: {"model": model}, **ERRORS}


def change_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin")

    @routes.post("/cluster/transfer-leader", tags=["changes"], responses=described(models.Transfers))
    @needs(CHANGE)
    async def transfer_leader(body: models.TransferLeader) -> Response:
        """Move leadership: of the metadata, of one partition, or everything that a node leads."""
        return answer(await operations.transfer_leader(body.target_node_id, body.topic, body.partition, body.from_node_id))

    @routes.post("/cluster/add-learner", tags=["changes"], responses=described(models.NodeState))
    @needs(CHANGE)
    async def add_learner(body: models.Learner) -> Response:
        """Wait until a new node has joined, or say why it has not."""
        return answer(await operations.add_learner(body.node_id, body.addr))

    @routes.post("/cluster/promote", tags=["changes"], responses=described(models.NodeState))
    @needs(CHANGE)
    async def promote(body: models.Node) -> Response:
        """Wait until a learner of the metadata has a vote, or say why it has none."""
        return answer(await operations.promote(body.node_id))

    @routes.post("/cluster/remove", tags=["changes"], responses=described(models.NodeState))
    @needs(CHANGE)
    async def remove(body: models.Removal) -> Response:
        """Remove a stopped node for good (unregister its broker)."""
        return answer(await operations.remove(body.node_id, body.force))

    @routes.post("/snapshot", tags=["changes"], responses=described(models.SnapshotInfo))
    @needs(REPAIR)
    async def snapshot() -> Response:
        """Write a snapshot of the metadata on this node."""
        return answer(await operations.snapshot())

    @routes.post("/compact", tags=["changes"], responses=described(models.TrimmedLog))
    @needs(REPAIR)
    async def compact() -> Response:
        """Write a snapshot, and trim the metadata's log of this node behind it."""
        return answer(await operations.compact())

    @routes.post("/log-level", tags=["changes"], responses=described(dict[str, str]))
    @needs(REPAIR)
    async def set_log_level(body: models.LogLevels) -> Response:
        """Change log levels of this node until its next start."""
        return answer(operations.set_log_levels(body.levels))

    return routes


def state_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin")

    @routes.get("/snapshot/info", tags=["node"], responses={200: {"model": models.SnapshotInfo}})
    @needs(READ)
    async def snapshot_info() -> Response:
        """Newest snapshot of the metadata on this node."""
        return answer(operations.snapshot_info())

    @routes.get("/raft/state", tags=["node"], responses={200: {"model": models.RaftState}, 404: ERRORS[404]})
    @needs(READ)
    async def raft_state(topic: Topic = "__meta", partition: Partition = 0) -> Response:
        """Term, vote, log and peers of one Raft group on this node."""
        return answer(operations.raft_state(topic, partition))

    @routes.get("/log-level", tags=["node"], responses={200: {"model": dict[str, str]}})
    @needs(READ)
    async def log_level() -> Response:
        """Log levels of this node."""
        return answer(operations.log_levels())

    return routes
