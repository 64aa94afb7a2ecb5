"""Routes for consumer lag, request traces and CPU profiles. See docs/reference/admin-api.md."""

from __future__ import annotations

from fastapi import APIRouter, Response

from admin_api import models
from admin_api.answers import answer, lines
from admin_api.changes import described
from admin_api.rules import CHANGE, LOGS, READ, REPAIR, needs
from admin_api.tasks import STARTED
from admin_api.view import ClusterDiagnostics


def diagnostic_routes(diagnostics: ClusterDiagnostics) -> APIRouter:
    routes = APIRouter(prefix="/admin")

    @routes.get("/groups", tags=["consumer groups"], responses=described(list[models.GroupSummary]))
    @needs(READ)
    async def groups() -> Response:
        """Lag and status of all consumer groups, one per line."""
        return lines(await diagnostics.groups())

    @routes.get("/groups/{group:path}", tags=["consumer groups"], responses=described(models.GroupLag))
    @needs(READ)
    async def group(group: str) -> Response:
        """Lag and status of one consumer group, by partition."""
        return answer(await diagnostics.group(group))

    @routes.post("/trace", tags=["diagnostics"], responses=described(models.Trace))
    @needs(CHANGE)
    async def trace(body: models.TraceRequest) -> Response:
        """Follow the next Produce request with a key through the cluster."""
        return answer(await diagnostics.trace(body.key, body.topic, body.wait_seconds))

    @routes.post("/verify", tags=["diagnostics"], status_code=202, responses=STARTED)
    @needs(REPAIR)
    async def verify() -> Response:
        """Check all files of this node for damage. Returns the task."""
        return answer(diagnostics.verify(), 202)

    @routes.post("/diagnostics", tags=["diagnostics"], status_code=202, responses=STARTED)
    @needs(REPAIR)
    async def collect() -> Response:
        """Save the state of all nodes in an archive on this node. Returns the task."""
        return answer(diagnostics.collect(), 202)

    @routes.get("/diagnostics", tags=["diagnostics"], response_class=Response, responses={404: {"model": models.ErrorReport}})
    @needs(LOGS)
    async def archive() -> Response:
        """The last archive of diagnostics, as .tar.gz."""
        return Response(await diagnostics.archive(), media_type="application/gzip")

    @routes.get("/log", tags=["diagnostics"], response_class=Response)
    @needs(LOGS)
    async def log() -> Response:
        """The last log lines of this node, as text."""
        return Response("".join(f"{line}\n" for line in diagnostics.log()), media_type="text/plain")

    @routes.post("/profile/start", tags=["diagnostics"], responses=described(models.Profile))
    @needs(REPAIR)
    async def start_profile() -> Response:
        """Start a CPU profile of this node."""
        return answer(await diagnostics.start_profile())

    @routes.post("/profile/stop", tags=["diagnostics"], responses=described(models.Profile))
    @needs(REPAIR)
    async def stop_profile() -> Response:
        """End the CPU profile."""
        return answer(await diagnostics.stop_profile())

    @routes.get("/profile/flamegraph", tags=["diagnostics"], response_class=Response, responses={404: {"model": models.ErrorReport}})
    @needs(READ)
    async def flamegraph() -> Response:
        """The last CPU profile as SVG."""
        return Response(diagnostics.flamegraph(), media_type="image/svg+xml")

    return routes
