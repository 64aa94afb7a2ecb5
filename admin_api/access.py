"""Authorizes changes: local programs may make them, and clients with the token `admin.token`.

A browser can be made to send requests to its own machine, and a proxy forwards those of others. Neither counts as a local program. Only the pages of
this interface do, when the browser has loaded them from its own machine: their Origin is the address that the request goes to.
"""

from __future__ import annotations

import hmac
import ipaddress
from base64 import urlsafe_b64decode

from fastapi import Request
from starlette.types import ASGIApp, Receive, Scope, Send

from admin_api.answers import error
from broker.config import AdminConfig
from broker.node.refused import Refused

TOKEN_PROTOCOL = "chronik.token."
"""Begins a WebSocket subprotocol with the token in base64url, without padding."""
READING = ("GET", "HEAD", "OPTIONS")
PRIVATE = "/admin/users"
"""Everybody may read the rest."""
_FORWARDED = ("forwarded", "x-forwarded-for", "x-real-ip", "via")


def _is_loopback(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


def _from_other_page(request: Request) -> bool:
    return request.headers.get("origin", own := f"http://{request.headers.get('host')}") != own


def _is_foreign_form(request: Request) -> bool:
    """Whether any web page could have sent the request. For JSON, a browser first asks for permission (CORS), which no node gives."""
    return _from_other_page(request) and request.headers.get("content-type", "").partition(";")[0] != "application/json"


def is_local(request: Request) -> bool:
    """Whether the request comes from a program on this machine."""
    headers = request.headers
    if request.client is None or any(name in headers for name in _FORWARDED):
        return False
    if _from_other_page(request):
        return False
    return _is_loopback(request.client.host) and _is_loopback(request.url.hostname or "")


def check(request: Request, config: AdminConfig) -> None:
    """Raise Refused if the request may not change anything."""
    if not config.authentication or is_local(request):
        return
    given = _token(request)
    if not config.token:
        reason = "changes from other machines need a token, and this node has none"
        raise Refused("unauthorized", reason, "set admin.token in chronik.toml, or send the request from this machine")
    if not hmac.compare_digest(given, config.token.encode()):
        reason = "the token is wrong" if given else "changes from other machines need a token"
        raise Refused("unauthorized", reason, "send the header Authorization: Bearer TOKEN, with admin.token of this node")


def _token(request: Request) -> bytes:
    """The token of the request. Browsers cannot set headers of a WebSocket, but its subprotocols."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        return token.strip().encode()
    for name in request.headers.get("sec-websocket-protocol", "").split(","):
        if name.strip().startswith(TOKEN_PROTOCOL):
            encoded = name.strip().removeprefix(TOKEN_PROTOCOL)
            try:
                return urlsafe_b64decode(encoded + "=" * (-len(encoded) % 4))
            except ValueError:
                return b""
    return b""


class Guard:
    """ASGI middleware: checks access before the body of a request is read."""

    def __init__(self, app: ASGIApp, config: AdminConfig) -> None:
        self._app = app
        self._config = config

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or (scope["method"] in READING and not scope["path"].startswith(PRIVATE)):
            await self._app(scope, receive, send)
            return
        request = Request(scope)
        try:
            check(request, self._config)
            if not self._config.authentication and _is_foreign_form(request):
                raise Refused("unauthorized", "forms of other web pages may not change the cluster", "send Content-Type: application/json")
        except Refused as refused:
            response = error(401, refused.code, str(refused), refused.hint, {"WWW-Authenticate": "Bearer", "Connection": "close"})
            await response(scope, receive, send)
            return
        # `curl -d` calls every body a form. Real forms come from web pages, and were refused above by their Origin.
        headers = [(name, value) for name, value in scope["headers"] if name != b"content-type"]
        await self._app({**scope, "headers": [*headers, (b"content-type", b"application/json")]}, receive, send)
