"""HTTP routes of the admin interface: health, cluster, node, metrics. `admin_api.changes` has those that change something.

All routes are coroutines, so they run on the node's loop thread and see a consistent state. Errors are JSON with a hint, without a traceback.
"""

from __future__ import annotations

import difflib
import html
from typing import Annotated, Any

from fastapi import Depends, FastAPI, Query, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import RedirectResponse
from starlette.exceptions import HTTPException

from admin_api import models
from admin_api.access import Gate
from admin_api.answers import answer, error, lines
from admin_api.backups import backup_routes
from admin_api.changes import change_routes, state_routes
from admin_api.console import console_routes
from admin_api.diagnostics import diagnostic_routes
from admin_api.gateway import Gateway
from admin_api.guard import Guard
from admin_api.identity import identity_headers
from admin_api.jobs import job_routes
from admin_api.live import page_routes
from admin_api.local_token import LocalToken
from admin_api.logins import login_routes
from admin_api.metrics import CONTENT_TYPE, MetricsText
from admin_api.mirrors import mirror_routes
from admin_api.proxy import Proxy
from admin_api.queries import check_query
from admin_api.remote import remote_routes
from admin_api.rules import OPEN, PROBE, READ, needs
from admin_api.tasks import task_routes
from admin_api.topic_restore import topic_restore_routes
from admin_api.topics import topic_routes
from admin_api.upgrade import upgrade_routes
from admin_api.users import user_routes
from admin_api.view import ClusterDiagnostics, ClusterOperations, ClusterTasks, ClusterView
from admin_api.workers import worker_routes
from broker.config import AdminConfig
from broker.refused import Refused
from broker.version import VERSION

STATUS = {"not_found": 404, "invalid_request": 400, "no_leader": 503, "timeout": 504, "snapshot_failed": 503}
"""HTTP status by error code; all others are 409."""


def create_app(
    view: ClusterView,
    operations: ClusterOperations,
    tasks: ClusterTasks,
    diagnostics: ClusterDiagnostics,
    config: AdminConfig,
    local: LocalToken | None = None,
    gateway: Gateway | None = None,
) -> FastAPI:
    """Create the application of one node. `gateway`: it serves the console and the routes for jobs."""
    app = FastAPI(title="Chronik admin", version=VERSION, docs_url=None, redoc_url=None, redirect_slashes=False, dependencies=[Depends(check_query)])
    _add_health(app, view, config)
    _add_cluster(app, view)
    app.include_router(state_routes(operations))
    app.include_router(change_routes(operations))
    app.include_router(task_routes(tasks))
    app.include_router(diagnostic_routes(diagnostics))
    app.include_router(topic_routes(operations))
    app.include_router(user_routes(operations))
    app.include_router(mirror_routes(operations))
    app.include_router(upgrade_routes(operations))
    app.include_router(remote_routes(operations))
    app.include_router(backup_routes(operations))
    app.include_router(topic_restore_routes(operations))
    app.include_router(login_routes(view))
    app.include_router(worker_routes(view, config))
    app.include_router(page_routes())
    gate = Gate.of_node(view, config, local)
    has_console = gateway is not None and config.console != "off"
    if gateway is not None:
        proxy = Proxy(gateway, "console")
        app.include_router(job_routes(gate, proxy))
        if has_console:
            app.include_router(console_routes(gate, proxy))
    _add_index(app, has_console)
    _add_errors(app)
    app.add_middleware(Guard, gate=gate, routes=app.routes)
    return app


def _add_health(app: FastAPI, view: ClusterView, config: AdminConfig) -> None:
    unavailable: dict[int | str, dict[str, Any]] = {503: {"description": "Not healthy or not ready; the body has the reasons."}}

    @app.get("/health", tags=["health"], responses={200: {"model": models.HealthReport}, **unavailable})
    @needs(READ)
    async def health() -> Response:
        """Health of this node and its cluster, with reasons."""
        status_code, body = view.health()
        return answer(body, status_code)

    @app.get("/health/live", tags=["health"])
    @needs(PROBE)
    async def live() -> Response:
        """Liveness: the process responds."""
        return answer({"status": "alive"}, headers=identity_headers(view.fingerprint(), config.registry_port))

    @app.get("/health/ready", tags=["health"], responses=unavailable)
    @needs(PROBE)
    async def ready(exclude: Annotated[list[str] | None, Query(description="Codes of problems that do not count.")] = None) -> Response:
        """Readiness: the node serves clients."""
        status_code, body = view.ready(",".join(exclude or ()).lower().replace(",", " ").split())
        return answer(body, status_code)

    @app.get("/health/startup", tags=["health"], responses=unavailable)
    @needs(PROBE)
    async def startup() -> Response:
        """Startup: the node has finished starting."""
        status_code, body = view.startup()
        return answer(body, status_code)


def _add_cluster(app: FastAPI, view: ClusterView) -> None:
    text = MetricsText(view.families)

    @app.get("/admin/cluster", tags=["cluster"])
    @needs(READ)
    async def cluster() -> Response:
        """Summary of the cluster."""
        return answer(view.cluster())

    @app.get("/admin/cluster/members", tags=["cluster"], responses={200: {"model": list[models.ClusterMember]}})
    @needs(READ)
    async def members() -> Response:
        """All nodes with address, role and health."""
        return lines(view.members())

    @app.get("/admin/cluster/leader", tags=["cluster"], responses={200: {"model": models.Leader}, 503: {"model": models.ErrorReport}})
    @needs(READ)
    async def leader() -> Response:
        """Leader of the cluster metadata; every node returns the same."""
        found = view.leader()
        if found is None:
            reasons = view.health()[1].get("reasons") or ["the metadata has no leader"]
            return error(
                503, "no_leader", str(reasons[0]), "a majority of the voters must be running and connected: see /health", {"Retry-After": "1"}
            )
        return answer(found)

    @app.get("/admin/cluster/partitions", tags=["cluster"], responses={200: {"model": list[models.Partition]}})
    @needs(READ)
    async def partitions() -> Response:
        """Leader and replicas of all partitions, one per line."""
        return lines(view.partitions())

    @app.get("/admin/node/info", tags=["node"])
    @needs(READ)
    async def node_info() -> Response:
        """Id, version, paths and resource use of this node."""
        return answer(view.node_info())

    @app.get("/metrics", tags=["metrics"], response_class=Response)
    @needs(READ)
    async def metrics() -> Response:
        """Metrics in Prometheus text format."""
        return Response(await text.render_aside(), headers={"Content-Type": CONTENT_TYPE})


def _routes(app: FastAPI) -> list[dict[str, str]]:
    return [
        {"method": method.upper(), "path": path, "description": operation.get("description", "")}
        for path, methods in app.openapi()["paths"].items()
        for method, operation in methods.items()
    ]


def _add_index(app: FastAPI, has_console: bool) -> None:
    def row(method: str, path: str, description: str) -> str:
        shown = f'<a href="{path}">{path}</a>' if method == "GET" else path
        return f"<tr><td>{method}<td>{shown}<td>{html.escape(description)}"

    @app.get("/", tags=["index"])
    @needs(OPEN)
    async def index(request: Request) -> Response:
        """All routes."""
        is_browser = "text/html" in request.headers.get("accept", "")
        if is_browser and has_console:
            return RedirectResponse("console/")
        routes = _routes(app)
        if not is_browser:
            return answer({"name": "chronik", "version": VERSION, "routes": routes})
        table = "\n".join(row(**one) for one in routes)
        page = f'<!doctype html><meta charset="utf-8"><title>Chronik</title><h1>Chronik {VERSION}</h1><table>\n{table}\n</table>\n'
        return Response(page, media_type="text/html")


def _add_errors(app: FastAPI) -> None:
    async def refuse(request: Request, problem: Exception) -> Response:
        if not isinstance(problem, HTTPException):
            return await fail(request, problem)
        path = request.url.path
        if problem.status_code == 404:
            near = difflib.get_close_matches(path.rstrip("/") or "/", list(app.openapi()["paths"]), 1, 0.5)
            return error(404, "not_found", f"there is no path {path}", f"did you mean {near[0]}?" if near else "/ lists all paths")
        if problem.status_code == 405:
            allowed = (problem.headers or {}).get("Allow", "GET")
            return error(405, "method_not_allowed", f"{path} does not allow {request.method}", f"{path} allows {allowed}", problem.headers)
        return error(problem.status_code, "invalid_request", str(problem.detail), "see /openapi.json for its parameters", problem.headers)

    async def invalid(request: Request, problem: Exception) -> Response:
        found = problem.errors() if isinstance(problem, RequestValidationError) else []
        text = "; ".join(f"{'.'.join(map(str, one['loc'][1:])) or 'body'}: {one['msg']}" for one in found[:5])
        return error(422, "invalid_request", text, "send a JSON object as in docs/reference/admin-api.md")

    async def refused(request: Request, problem: Exception) -> Response:
        if not isinstance(problem, Refused):
            return await fail(request, problem)
        return error(STATUS.get(problem.code, 409), problem.code, str(problem), problem.hint)

    async def fail(request: Request, problem: Exception) -> Response:
        return error(500, "internal_error", "the request failed unexpectedly", "see the node's log for details, and please report them")

    app.add_exception_handler(HTTPException, refuse)
    app.add_exception_handler(RequestValidationError, invalid)
    app.add_exception_handler(Refused, refused)
    app.add_exception_handler(Exception, fail)
