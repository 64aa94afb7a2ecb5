"""WebSocket connections at /live. Checks their access, and passes each to the gateway process, with the head of its request."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path
from typing import Any

from fastapi import APIRouter, Request, Response

from admin_api.access import check
from admin_api.answers import error
from admin_api.gateway import Gateway
from admin_api.local_token import LocalToken
from admin_api.refusals import report_refusal
from admin_api.relay import detach
from admin_api.rules import OPEN, needs
from admin_api.view import ClusterView
from broker.config import AdminConfig
from broker.refused import Refused
from chronik._base.address import host_of, join_address, split_address

PATH = "/live"
WAITING_MAX = 500
"""Connections that wait for the process. Further ones are refused."""
_BUILT = Path(__file__).parents[1] / "gateway/console/static"
_HEAD = '<!doctype html><html lang="en"><meta name="viewport" content="width=device-width"><title>Chronik: live records</title>'
_ANY = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def _bound_ports(members: Iterable[Mapping[str, Any]]) -> dict[int, int]:
    return {member["node_id"]: member["bound_kafka_port"] for member in members if "bound_kafka_port" in member}


class LiveFeed:
    """Loop thread only."""

    def __init__(self, gateway: Gateway, view: ClusterView, config: AdminConfig, local: LocalToken | None = None) -> None:
        self._local = local
        self._view = view
        self._config = config
        self._gateway = gateway
        self._tasks: set[asyncio.Task[None]] = set()

    def take(self, scope: Mapping[str, Any], head: bytes, transport: asyncio.Transport) -> None:
        """Take over a connection that asks for WebSocket."""
        try:
            if scope["path"] != PATH:
                raise Refused("not_found", f"there is no WebSocket at {scope['path']}", f"use {PATH}")
            check(Request(dict(scope)), self._config, self._view.secured(), self._local)
            protocol = self._view.node_info()["security_protocol"]
            if protocol.endswith("SSL") and self._config.live_tls is None:
                reason = "Kafka clients need TLS here, and the live feed is not configured for it"
                raise Refused("not_supported", reason, "set kafka_tls.live_ca_file; see docs/guides/live-feed.md")
            if len(self._tasks) >= WAITING_MAX:
                raise Refused("busy", f"{WAITING_MAX} connections are being opened", "try again, or use another node")
        except Refused as refused:
            transport.write(_refusal(refused))
            transport.close()
            return
        transport.pause_reading()
        task = asyncio.ensure_future(self._pass_on(transport, head.decode("latin-1"), protocol.startswith("SASL")))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _pass_on(self, transport: asyncio.Transport, head: str, needs_login: bool) -> None:
        with suppress(OSError), await detach(transport) as connection:  # the client may have gone
            try:
                await self._gateway.pass_on("live", connection, {"head": head, "needs_login": needs_login, **self._brokers()})
            except OSError as problem:
                report_refusal("the live feed", "has no process")
                refused = Refused("unavailable", f"the process of the live feed does not run: {problem}", "try again, or use another node")
                connection.send(_refusal(refused))

    def _brokers(self) -> Mapping[str, Any]:
        """How the process finds this broker and the others. Clients may use addresses that do not work between the nodes, as in containers."""
        info, members = self._view.node_info(), self._view.members()
        bound, port = split_address(info["listeners"]["kafka"])
        host = _ANY.get(bound, bound)
        hosts = {member["node_id"]: host_of(member["addr"]) for member in members if member["addr"]}
        if self._config.live_tls is not None:  # certificates contain the advertised names
            own: Mapping[str, Any] = next((member for member in members if member["node_id"] == info["node_id"]), {})
            if own.get("advertised_host"):
                host, port = own["advertised_host"], own["kafka_port"]
            elif len(set(hosts.values())) > 1:
                host = hosts.get(info["node_id"], host)
            ports = _bound_ports(member for member in members if not member.get("advertised_host"))
            files = {name: value for name, value in asdict(self._config.live_tls).items() if name.endswith("_file")}
            return {"kafka": join_address(host, port), "hosts": {}, "ports": ports, "tls": files}
        if bound not in _ANY:  # the brokers may not listen at their Raft hosts
            hosts = {info["node_id"]: host}
        return {"kafka": join_address(host, port), "hosts": hosts, "ports": _bound_ports(one for one in members if one["node_id"] in hosts)}

    async def stop(self) -> None:
        await self._gateway.stop()


def _with_fonts(style: str) -> str:
    """Put the fonts into the style sheet, because the page must also work when the console, which serves them, is off."""
    for font in _BUILT.glob("*.woff2"):
        style = style.replace(f"./{font.name}", f"data:font/woff2;base64,{b64encode(font.read_bytes()).decode()}")
    return style


def page_routes() -> APIRouter:
    """The page that shows the feed in a browser, built from web/src/live. It contains no data; its WebSocket has the access checks."""
    style, script = ((_BUILT / name).read_text("utf-8") for name in ("console.css", "live.js"))
    text = f'{_HEAD}<style>{_with_fonts(style)}</style><script type="module">{script}</script>'
    digest = b64encode(sha256(script.encode()).digest()).decode()
    # Records are other people's text. Even if one got into the page as HTML, its scripts would not run.
    policy = (
        f"default-src 'none'; script-src 'sha256-{digest}'; style-src 'unsafe-inline'; font-src data:; "
        "connect-src 'self' ws: wss:; frame-ancestors 'none'"
    )
    routes = APIRouter()

    @routes.get(PATH, tags=["records"], response_class=Response)
    @needs(OPEN)
    async def live() -> Response:
        """Records of topics as they arrive: a page for browsers, a WebSocket for programs."""
        return Response(text, headers={"Content-Security-Policy": policy, "X-Content-Type-Options": "nosniff"}, media_type="text/html")

    return routes


def _refusal(refused: Refused) -> bytes:
    """An ordinary HTTP error."""
    status = {"unauthorized": "401 Unauthorized", "not_found": "404 Not Found"}.get(refused.code, "503 Service Unavailable")
    response = error(int(status[:3]), refused.code, str(refused), refused.hint, {"Connection": "close"})
    head = b"".join(b"%s: %s\r\n" % pair for pair in response.raw_headers)
    return b"HTTP/1.1 %s\r\n%s\r\n%s" % (status.encode(), head, bytes(response.body))
