"""ASGI middleware: gives each request a correlation id, and logs those that change something."""

from __future__ import annotations

import logging
import secrets

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from admin_api.rules import READING
from chronik._base.correlation import correlated, usable_id

log = logging.getLogger("chronik_server")

HEADER = b"x-correlation-id"


class Correlating:
    """The outermost middleware, so that every response names its id. A client may choose the id, in the same header."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        given = dict(scope["headers"]).get(HEADER, b"")
        id_ = usable_id(given.decode("latin-1")) or secrets.token_hex(6)

        async def respond(message: Message) -> None:
            if message["type"] == "http.response.start":
                _log_response(scope, message["status"])
                message = {**message, "headers": [*message.get("headers", ()), (HEADER, id_.encode())]}
            await send(message)

        with correlated(id_):
            try:
                await self._app(scope, receive, respond)
            except Exception as error:
                error.add_note(f"correlation_id={id_}")  # the server logs the traceback, outside this block
                raise


def _log_response(scope: Scope, status: int) -> None:
    """The console also reads with POST."""
    is_change = scope["method"] not in READING and scope["path"].startswith("/admin/") and status < 400
    log.log(logging.INFO if is_change else logging.DEBUG, "%s %s: %d", scope["method"], scope["path"], status)
