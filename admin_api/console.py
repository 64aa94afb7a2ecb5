"""The entrance of the console: finds out who sends a request to /console/, and passes it to the gateway process (`gateway.console`)."""

from __future__ import annotations

from base64 import b64encode
from dataclasses import replace
from typing import Any

import msgspec
from fastapi import APIRouter, Request, Response
from fastapi.responses import RedirectResponse
from starlette.types import Scope

from admin_api.access import Caller, Gate
from admin_api.answers import answer, error
from admin_api.console_sessions import Sessions
from admin_api.gateway import Gateway
from admin_api.proxy import Proxy
from admin_api.rules import OPEN, READ, needs
from broker.node.parts.refused import Refused
from chronik._base.address import canonical_host

_STATUS = {"invalid_request": 400, "unauthorized": 401, "forbidden": 403}


class _Login(msgspec.Struct):
    user: str = ""
    password: str = ""
    token: str = ""


class _RecordsGate(Gate):
    """`admin.authentication = false` opens the admin API, but not the records of a cluster that restricts its Kafka clients."""

    async def identify(self, scope: Scope) -> Caller:
        if self.config.authentication or await self.secured() is False:
            return await super().identify(scope)
        return await replace(self, config=replace(self.config, authentication=True)).identify(scope)


def console_routes(gate: Gate, gateway: Gateway) -> APIRouter:
    routes, entrance = APIRouter(include_in_schema=False), _Entrance(gate, gateway)

    @routes.get("/console")
    @needs(OPEN)
    async def without_slash() -> Response:
        return RedirectResponse("console/")

    @routes.api_route("/console/{path:path}", methods=["GET", "POST"])
    @needs(OPEN)
    async def console(request: Request, path: str) -> Response:
        try:
            return await entrance.respond(request, path)
        except Refused as refused:
            return error(_STATUS.get(refused.code, 503), refused.code, str(refused), refused.hint)

    return routes


class _Entrance:
    """The files of the page need no login. Without a caller in its handover, the gateway serves nothing else."""

    def __init__(self, gate: Gate, gateway: Gateway) -> None:
        self._gate = _RecordsGate(gate.config, gate.secured, gate.logins, gate.local)
        self._proxy = Proxy(gateway, "console")
        self._sessions = Sessions(self._gate)

    async def respond(self, request: Request, path: str) -> Response:
        if not path.startswith("api/"):
            return await self._proxy.forward(request, {})
        _check_own_page(request)
        if (request.method, path) == ("POST", "api/login"):
            return _with_cookie(request, await self._sessions.open(request.scope, _authorization(await request.body())))
        secret = request.cookies.get(_cookie_name(request), "")
        if (request.method, path) == ("POST", "api/logout"):
            self._sessions.close(secret)
            return _with_cookie(request, "")
        return await self._proxy.forward(request, await self._handover(request, secret))

    async def _handover(self, request: Request, secret: str) -> dict[str, Any]:
        """`gateway.console.visit` reads it."""
        logged_in = await self._sessions.find(request.scope, secret)
        caller = logged_in or await self._gate.identify(request.scope)
        if not caller.user and not caller.operator:
            if await self._gate.secured() is None:
                raise Refused("no_leader", "this node is not ready", "see /health for what it waits for")
            raise Refused("unauthorized", "the console needs a login", "log in as a user of the cluster, or with admin.token")
        host = canonical_host(request.client.host) if request.client is not None else ""
        return {
            "caller": {"user": caller.user or "operator", "host": host, "unlimited": caller.operator},
            "logged_in": logged_in is not None,
            "read_only": self._gate.config.console == "read-only",
            "registry": bool(self._gate.config.registry_port),
            "public_status": await self._gate.is_public(READ),
        }


def _check_own_page(request: Request) -> None:
    """A browser sends a header of our own from another site only with permission (CORS), which no node gives."""
    foreign = request.headers.get("sec-fetch-site") in ("cross-site", "same-site")
    if foreign or (request.method != "GET" and "chronik-console" not in request.headers):
        raise Refused("forbidden", "only the console's own page may send this request", "programs use the admin API or a Kafka client")


def _authorization(body: bytes) -> bytes:
    try:
        login = msgspec.json.decode(body, type=_Login)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as problem:
        raise Refused("invalid_request", f"the login is invalid: {problem}", 'send "user" and "password", or "token"') from None
    return b"Bearer " + login.token.encode() if login.token else b"Basic " + b64encode(f"{login.user}:{login.password}".encode())


def _cookie_name(request: Request) -> str:
    """All ports of a host share their cookies."""
    return f"chronik-{request.url.port or 0}"


def _with_cookie(request: Request, secret: str) -> Response:
    """Without a path, the cookie is valid for the folder api/, also below a proxy's prefix."""
    response = answer({})
    secure = request.headers.get("origin", request.url.scheme).startswith("https")
    response.set_cookie(_cookie_name(request), secret, None if secret else 0, path=None, secure=secure, httponly=True, samesite="strict")
    return response
