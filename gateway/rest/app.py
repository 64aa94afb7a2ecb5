"""The web application of the REST proxy. It identifies the caller; the brokers apply that user's ACLs and quotas."""

from __future__ import annotations

import time

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from broker.security.acls import ANONYMOUS
from gateway.node import Caller, Node, Refused
from gateway.rest import consumers, metadata, produce_v2, produce_v3
from gateway.rest.bodies import PLAIN, V2, answer
from gateway.rest.browsers import refuse_pages, would_keep_password
from gateway.rest.errors import EXPECTED, RestError, translate
from gateway.rest.instances import Instances
from gateway.rest.threads import Threads
from gateway.rest.v3 import cluster, configs, groups, topics
from gateway.rest.writing import Writers

LOGIN_S = 1.0
"""A connection that repeats its headers is not identified again for this long."""


def create_app(node: Node) -> ASGIApp:
    routes = [*produce_v2.routes, *produce_v3.routes, *consumers.routes, *metadata.routes]
    routes += [*cluster.routes, *configs.routes, *topics.routes, *groups.routes]
    app = Starlette(routes=routes, exception_handlers=dict.fromkeys((*EXPECTED, Exception), _answer_error))
    threads = Threads()
    app.state.node = node
    app.state.has_old_forms = node.ask("rest_proxy_forms") == "0.3.0"
    app.state.threads = threads
    app.state.writers = Writers(node)
    app.state.instances = Instances(threads)
    callers = _Callers(node, threads)

    async def identified(scope: Scope, receive: Receive, send: Send) -> None:
        request = Request({**scope, "app": app})
        try:
            caller = await callers.identify(request)
        except (RestError, Refused) as error:
            await (await _answer_error(request, error))(scope, receive, send)
            return
        path = scope["path"].replace("/kafka/v3/", "/v3/", 1) if scope["path"].startswith("/kafka/") else scope["path"]
        await app({**scope, "user": caller, "path": path.rstrip("/") or "/"}, receive, send)

    return identified


class _Callers:
    def __init__(self, node: Node, threads: Threads) -> None:
        self._node = node
        self._threads = threads
        self._recent: dict[object, Caller] = {}
        self._forget_at_s = 0.0

    async def identify(self, request: Request) -> Caller:
        headers = request.headers
        refuse_pages(headers)
        if time.monotonic() > self._forget_at_s:
            self._recent, self._forget_at_s = {}, time.monotonic() + LOGIN_S
        key = request.client, request.scope.get("certificate"), *(one for one in headers.raw if one[0] != b"content-length")
        recent = self._recent
        if key not in recent:
            caller = await self._threads.run(self._node.identify, request.scope)
            recent[key] = Caller(ANONYMOUS, caller.host) if caller.user == ANONYMOUS else caller
        return recent[key]


async def _answer_error(request: Request, cause: Exception) -> Response:
    error = translate(cause)
    response = answer({"error_code": error.code, "message": str(error)}, PLAIN if "/v3/" in request.scope["path"] else V2, error.status)
    if error.status == 401:
        if not request.app.state.has_old_forms and not would_keep_password(request.headers):
            response.headers.append("WWW-Authenticate", 'Basic realm="Chronik", charset="UTF-8"')  # Java and .NET send a password only then
        response.headers.append("WWW-Authenticate", "Bearer")
    return response
