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
from admin_api.console_sessions import TICKET_LIFETIME_S, Sessions
from admin_api.proxy import Proxy
from admin_api.rules import CHANGE, OPEN, READ, needs
from broker.io.container import this_container
from broker.refused import Refused
from chronik._base.address import canonical_host

_STATUS = {"invalid_request": 400, "unauthorized": 401, "forbidden": 403}


class _Login(msgspec.Struct):
    user: str = ""
    password: str = ""
    token: str = ""
    ticket: str = ""


class _LoginNeeded(Refused):
    """Its response tells the page which login to offer first. A cluster that is not secured seldom has users."""

    def __init__(self, secured: bool) -> None:
        hint = f"log in as a user of the cluster, with admin.token, or with the link that this prints: {_link_command()}"
        super().__init__("unauthorized", "the console needs a login", hint)
        self._secured = secured

    def response(self) -> Response:
        offer = {"command": _link_command(), "secured": self._secured}
        return answer({"error": self.code, "message": str(self), "hint": self.hint, "login": offer}, 401)


class RecordsGate(Gate):
    """`admin.authentication = false` opens the admin API, but not the records of a cluster that restricts its Kafka clients."""

    @staticmethod
    def of(gate: Gate) -> RecordsGate:
        return RecordsGate(gate.config, gate.secured, gate.logins, gate.local)

    async def identify(self, scope: Scope) -> Caller:
        if self.config.authentication or await self.secured() is False:
            return await super().identify(scope)
        return await replace(self, config=replace(self.config, authentication=True)).identify(scope)


def console_routes(gate: Gate, proxy: Proxy) -> APIRouter:
    routes, entrance = APIRouter(include_in_schema=False), _Entrance(gate, proxy)

    @routes.get("/console")
    @needs(OPEN)
    async def without_slash() -> Response:
        return RedirectResponse("console/")

    @routes.post("/admin/console/link")
    @needs(CHANGE)
    async def link(request: Request) -> Response:
        try:
            return answer(await entrance.link(request))
        except Refused as refused:
            return error(_STATUS.get(refused.code, 503), refused.code, str(refused), refused.hint, gate.local.headers if gate.local else None)

    @routes.api_route("/console/{path:path}", methods=["GET", "POST"])
    @needs(OPEN)
    async def console(request: Request, path: str) -> Response:
        try:
            return await entrance.respond(request, path)
        except _LoginNeeded as needed:
            return needed.response()
        except Refused as refused:
            return error(_STATUS.get(refused.code, 503), refused.code, str(refused), refused.hint)

    return routes


class _Entrance:
    """The files of the page need no login. Without a caller in its handover, the gateway serves nothing else."""

    def __init__(self, gate: Gate, proxy: Proxy) -> None:
        self._gate = RecordsGate.of(gate)
        self._proxy = proxy
        self._sessions = Sessions(self._gate)

    async def respond(self, request: Request, path: str) -> Response:
        if not path.startswith("api/"):
            return await self._proxy.forward(request, {})
        _check_own_page(request)
        if (request.method, path) == ("POST", "api/login"):
            return _with_cookie(request, await self._log_in(request))
        secret = request.cookies.get(_cookie_name(request), "")
        if (request.method, path) == ("POST", "api/logout"):
            self._sessions.close(secret)
            return _with_cookie(request, "")
        return await self._proxy.forward(request, await self._handover(request, secret))

    async def link(self, request: Request) -> dict[str, Any]:
        """For `chronik console`. The ticket is in the fragment, which browsers send to no server, so previews and proxies do not use it up."""
        was_open = not await self._gate.secured()
        caller = await self._gate.identify(request.scope)
        if not caller.operator:
            code = "forbidden" if caller.user else "unauthorized"
            raise Refused(code, "only operators get a link", f"log in on the console's page, or run: {_link_command()}")
        has_no_secret = caller.login in ("loopback", "none")
        path = f"/console/#/login?ticket={self._sessions.issue_ticket(needs_open_cluster=was_open and has_no_secret)}"
        return {"path": path, "valid_seconds": TICKET_LIFETIME_S, "tls": self._gate.config.tls is not None}

    async def _log_in(self, request: Request) -> str:
        login = _read_login(await request.body())
        if login.ticket:
            return self._sessions.redeem(login.ticket, _host(request))
        return await self._sessions.open(request.scope, _authorization(login))

    async def _handover(self, request: Request, secret: str) -> dict[str, Any]:
        """`gateway.console.visit` reads it."""
        logged_in = await self._sessions.find(request.scope, secret)
        caller = logged_in or await self._gate.identify(request.scope)
        if not caller.user and not caller.operator:
            secured = await self._gate.secured()
            if secured is None:
                raise Refused("no_leader", "this node is not ready", "see /health for what it waits for")
            raise _LoginNeeded(secured)
        return {
            "caller": gateway_caller(caller, request),
            "logged_in": logged_in is not None,
            "read_only": self._gate.config.console == "read-only",
            "sql": self._gate.config.sql,
            "registry": bool(self._gate.config.registry_port),
            "public_status": await self._gate.is_public(READ),
        }


def gateway_caller(caller: Caller, request: Request) -> dict[str, Any]:
    return {"user": caller.user or "operator", "host": _host(request), "unlimited": caller.operator}


def _check_own_page(request: Request) -> None:
    """A browser sends a header of our own from another site only with permission (CORS), which no node gives."""
    foreign = request.headers.get("sec-fetch-site") in ("cross-site", "same-site")
    if foreign or (request.method != "GET" and "chronik-console" not in request.headers):
        raise Refused("forbidden", "only the console's own page may send this request", "programs use the admin API or a Kafka client")


def _host(request: Request) -> str:
    return canonical_host(request.client.host) if request.client is not None else ""


def _link_command() -> str:
    container = this_container()
    return "chronik console" if container is None else f"{container.enter} chronik console"


def _read_login(body: bytes) -> _Login:
    try:
        return msgspec.json.decode(body, type=_Login)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as problem:
        raise Refused("invalid_request", f"the login is invalid: {problem}", 'send "user" and "password", or "token"') from None


def _authorization(login: _Login) -> bytes:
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
