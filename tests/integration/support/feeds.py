"""A client of the live feed."""

from __future__ import annotations

import json
from typing import Any

from websockets.sync.client import ClientConnection, connect

from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess


def local_token(node: NodeProcess) -> str:
    return (node.directory / "data" / "admin.header").read_text().split()[-1]


def feed(node: NodeProcess, **options: Any) -> ClientConnection:
    if json.loads(node.get("/admin/node/load")[1])["secured"]:
        options["additional_headers"] = {"Authorization": f"Bearer {local_token(node)}"}
    return connect(f"ws://127.0.0.1:{node.admin}/live", max_size=None, **options)


def ask(client: ClientConnection, **request: Any) -> dict[str, Any]:
    client.send(json.dumps(request))
    return receive(client)


def receive(client: ClientConnection) -> dict[str, Any]:
    message: dict[str, Any] = json.loads(client.recv(timeout=WAIT_S))
    return message


def records(client: ClientConnection, count: int) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    while len(found) < count:
        found += receive(client)["records"]
    return found
