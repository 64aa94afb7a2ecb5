"""The web application of the registry. Every error is `{"error_code", "message"}`, also that of an unknown route: serializers probe some."""

from __future__ import annotations

import re
from functools import cache

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send

from admin_api.identity import PROBE, identity_headers
from gateway.node import Caller, Node, Refused
from gateway.registry.codec import Codec
from gateway.registry.errors import Code, RegistryError
from gateway.registry.routes import schemas, settings, subjects
from gateway.registry.routes.arguments import MEDIA_TYPE
from gateway.registry.session import Session
from gateway.registry.store import Store
from gateway.registry.topic import SchemasTopic

_REFUSALS = {"unauthorized": Code.UNAUTHORIZED, "forbidden": Code.DENIED}


class _Answer(JSONResponse):
    media_type = MEDIA_TYPE


@cache
def store_of(node: Node) -> Store:
    return Store(SchemasTopic(node.client()))


def session_for(node: Node, caller: Caller) -> Session:
    return Session(store_of(node), node, caller)


def codec_for(node: Node, caller: Caller) -> Codec:
    """For other services of the gateway. It uses the schemas that `caller` may see."""
    return Codec(session_for(node, caller))


def create_app(node: Node, store: Store | None = None) -> ASGIApp:
    app = FastAPI(openapi_url=None, default_response_class=_Answer, redirect_slashes=False)
    app.state.node, app.state.store = node, store or store_of(node)
    for routes in (subjects.routes, schemas.routes, settings.routes):
        app.include_router(routes)

    @app.get(PROBE)
    def live() -> JSONResponse:
        """Show the cluster, to anybody."""
        return _Answer({"status": "alive"}, headers=identity_headers(node.ask("fingerprint")))

    for kind in (RegistryError, Refused, HTTPException, RequestValidationError, ClientDisconnect, RecursionError, Exception):
        app.add_exception_handler(kind, _answer_error)

    async def on_raw_path(scope: Scope, receive: Receive, send: Send) -> None:
        """The subject of a Protobuf import contains %2F, which must not end its segment."""
        path = re.sub("/+", "/", scope["raw_path"].decode(errors="replace")).rstrip("/")
        await app({**scope, "path": path or "/"}, receive, send)

    return on_raw_path


async def _answer_error(request: Request, cause: Exception) -> JSONResponse:
    error = _translate(request, cause)
    # Never "Basic": a browser would keep the password, and send it for other pages, too.
    headers = {"WWW-Authenticate": "Bearer"} if error.status == 401 else None
    return _Answer({"error_code": error.code, "message": str(error)}, error.status, headers)


def _translate(request: Request, error: Exception) -> RegistryError:
    match error:
        case RegistryError():
            return error
        case Refused():
            return RegistryError(_REFUSALS.get(error.code, 503), f"{error}; {error.hint}")
        case HTTPException():
            return RegistryError(error.status_code, f"{error.detail}: {request.method} {request.scope['path']}")
        case RequestValidationError():
            return RegistryError(Code.BAD_REQUEST, "; ".join(f"{one['loc'][-1]}: {one['msg']}" for one in error.errors()))
        case RecursionError():
            return RegistryError(Code.INVALID_SCHEMA, "Invalid schema: it is nested too deeply")
    return RegistryError(500, "The registry has failed; see the log of this node")
