"""Writes HTTP requests that change something to the audit log, with their result."""

from __future__ import annotations

import json
from typing import Any

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from broker.io import audit
from broker.serving.summary import summary

PUBLIC_FIELDS = frozenset({"name", "topic", "topics", "topic_id", "keep_as", "group", "subject", "addr", "servers", "levels", "mechanism", "action"})
"""Texts in all other fields are hidden, so that the secrets of a new route are, too."""


def action_of(scope: Scope) -> str:
    return f"{scope.get('method', 'GET')} {scope.get('path', '')}"


async def run_audited(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """`admin_api.connections` limits the size of the body."""
    body, status = bytearray(), 500

    async def read() -> Message:
        message = await receive()
        body.extend(message.get("body", b""))
        return message

    async def respond(message: Message) -> None:
        nonlocal status
        status = message.get("status", status)
        await send(message)

    try:
        await app(scope, read, respond)
    finally:
        caller = scope["caller"]
        result = audit.OK if status < 400 else audit.UNKNOWN if status in (500, 504) else audit.FAILED
        audit.write(action_of(scope), result, caller.user, caller.host, login=caller.login, status=status, request=_shown(body))


def _shown(body: bytearray) -> Any:
    try:
        return summary(json.loads(body), lambda field, _: field in PUBLIC_FIELDS)
    except ValueError, RecursionError:
        return None
