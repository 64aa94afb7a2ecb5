"""ASGI middleware: applies the rule of a route before the body of its request is read."""

from __future__ import annotations

from collections.abc import Sequence

from starlette.routing import BaseRoute
from starlette.types import ASGIApp, Receive, Scope, Send

from admin_api.access import Gate, check_encrypted
from admin_api.answers import error
from admin_api.auditing import run_audited
from admin_api.rules import READING, Rules, is_probe
from broker.io import audit
from broker.refused import Refused

STATUS = {"unauthorized": 401, "forbidden": 403}


class Guard:
    """Routes that are not public find their `Caller` in `scope["caller"]`. Code of this process may have put one there."""

    def __init__(self, app: ASGIApp, gate: Gate, routes: Sequence[BaseRoute] = ()) -> None:
        self._app = app
        self._gate = gate
        self._rules = Rules(routes)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        if scope["method"] in READING and is_probe(scope["path"]):
            scope = {**scope, "method": "GET"}  # HAProxy sends OPTIONS, and wget --spider HEAD. The server leaves out the body for HEAD.
        gate, rule = self._gate, self._rules.of(scope["method"], scope["path"])
        try:
            if not rule.plain and "caller" not in scope:
                check_encrypted(scope, gate.config, gate.local)
            if not await gate.is_public(rule):
                caller = await gate.admit(scope, rule, scope.get("caller"))
                # `curl -d` calls every body a form. Real forms come from web pages, and were refused by their Origin.
                headers = [(name, value) for name, value in scope["headers"] if name != b"content-type"]
                scope = {**scope, "caller": caller, "headers": [*headers, (b"content-type", b"application/json")]}
        except Refused as refused:
            # Never "Basic": a browser would keep the password, and send it for other pages, too.
            challenge = {"WWW-Authenticate": "Bearer", "Connection": "close", **(gate.local.headers if gate.local is not None else {})}
            await error(STATUS.get(refused.code, 503), refused.code, str(refused), refused.hint, challenge)(scope, receive, send)
            return
        if rule.audited and audit.is_on():
            await run_audited(self._app, scope, receive, send)
        else:
            await self._app(scope, receive, send)
