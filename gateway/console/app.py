"""The web application of the console: its files, and the routes below api/ that only its own pages use. `admin_api.console` checks logins.

It also serves the routes of `admin_api.jobs`.
"""

from __future__ import annotations

from pathlib import Path

from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.staticfiles import StaticFiles
from starlette.exceptions import HTTPException
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from admin_api.answers import error
from chronik._kafka.client.errors import DENIED, NOT_FOUND, ClientError, RefusedError
from chronik._kafka.records.reader import RecordError
from gateway.console import runbooks
from gateway.console.routes import (
    access,
    backups,
    brokers,
    cluster,
    groups,
    jobs,
    losses,
    producing,
    queues,
    records,
    schedules,
    schemas,
    sql,
    topics,
)
from gateway.console.sql.running import Queries
from gateway.node import Node, Refused
from gateway.registry.errors import RegistryError

POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; connect-src 'self'; "
    b"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
)
_HEADERS = [(b"content-security-policy", POLICY), (b"x-content-type-options", b"nosniff"), (b"cross-origin-resource-policy", b"same-origin")]
_STATUS = {"unauthorized": 401, "forbidden": 403, "not_found": 404, "invalid_request": 400, "topic_exists": 409, "stale": 409, "not_running": 409}
_EXPECTED = (Refused, ClientError, RegistryError, RecordError, ValueError, OSError)


def create_app(node: Node, registry: ASGIApp) -> ASGIApp:
    app = FastAPI(openapi_url=None, redirect_slashes=False)
    app.state.node, app.state.registry = node, registry
    app.state.queries = Queries()
    for module in (cluster, brokers, topics, records, producing, groups, jobs, queues, losses, schedules, schemas, access, backups, sql):
        app.include_router(module.routes, prefix="/console/api")
    app.include_router(jobs.admin_routes, prefix="/admin")
    app.include_router(runbooks.routes, prefix="/console")
    app.mount("/console", StaticFiles(directory=Path(__file__).with_name("static"), html=True))
    for kind in (*_EXPECTED, HTTPException, RequestValidationError, Exception):
        app.add_exception_handler(kind, _answer_error)

    async def with_headers(scope: Scope, receive: Receive, send: Send) -> None:
        async def add_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                caching = b"no-store" if scope["path"].startswith(("/console/api/", "/admin/")) else b"no-cache"
                message["headers"] = [*message["headers"], *_HEADERS, (b"cache-control", caching)]
            await send(message)

        await app(scope, receive, add_headers)

    return with_headers


async def _answer_error(_request: Request, problem: Exception) -> Response:
    match problem:
        case Refused():
            return error(_STATUS.get(problem.code, 503), problem.code, str(problem), problem.hint)
        case RefusedError() if problem.code in DENIED:
            return error(403, "forbidden", str(problem), "ask an administrator for this right")
        case RefusedError():
            return error(404 if problem.code in NOT_FOUND else 409, "refused", str(problem), "")
        case RegistryError():
            return error(problem.status, "refused", str(problem), "")
        case ClientError() | OSError():
            return error(503, "unavailable", str(problem), "the overview shows which nodes are down")
        case RequestValidationError():
            return error(400, "invalid_request", "; ".join(f"{one['loc'][-1]}: {one['msg']}" for one in problem.errors()[:5]), "")
        case ValueError() | RecordError():
            return error(400, "invalid_request", str(problem), "")
        case HTTPException():
            return error(problem.status_code, "invalid_request", problem.detail, "")
    return error(500, "internal_error", "the request failed unexpectedly", "see the node's log for details, and please report them")
