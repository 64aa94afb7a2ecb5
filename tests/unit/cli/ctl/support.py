"""A node with prepared responses, for commands that use the admin API."""

from __future__ import annotations

import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from typer.testing import CliRunner

from cli.ctl.app import app

PROBLEM = {"code": "node_unreachable", "severity": "degraded", "node_id": 3, "reason": "node 3 does not respond", "action": "start node 3"}
HEALTHY = {"status": "healthy", "cluster_size": 3}
DEGRADED = {"status": "degraded", "cluster_size": 3, "reasons": [PROBLEM["reason"]], "problems": [PROBLEM]}
LEADER = {"node_id": 1, "addr": "node1:9093", "term": 4}
MEMBERS = [
    {
        "node_id": 1,
        "addr": "node1:9093",
        "state": "leader",
        "reachable": True,
        "health": "healthy",
        "match_index": 120,
        "lag_entries": 0,
        "lag_ms": 0,
    },
    {"node_id": 3, "addr": "node3:9093", "state": "follower", "reachable": False, "health": "unreachable", "reason": "port 9093 is closed"},
]
PARTITIONS = [
    {"topic": "__meta", "partition": 0, "leader": 1, "replicas": [1, 3], "isr": [1]},
    {"topic": "orders", "partition": 0, "leader": -1, "replicas": [1, 3], "isr": [1, 3]},
    {"topic": "orders", "partition": 1, "leader": 1, "replicas": [1], "isr": [1]},
]
CLUSTER = {"cluster_id": "c1", "leader": LEADER, "members": MEMBERS, "health": DEGRADED, "topics": 1, "partitions": 2}


class Node:
    """An HTTP server with prepared responses: (status, data) by path. The last one of a list is repeated."""

    def __init__(self) -> None:
        self.responses: dict[str, list[tuple[int, Any]]] = {}
        self.requests: list[tuple[str, str | None, Any]] = []
        node = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                node.requests.append((self.path, self.headers.get("Authorization"), json.loads(body) if body else None))
                prepared = node.responses.get(self.path, [(404, {"error": "not_found", "hint": "see /"})])
                status, data = prepared.pop(0) if len(prepared) > 1 else prepared[0]
                self.send_response(status)
                self.send_header("Content-Type", "text/plain" if isinstance(data, str) else "application/json")
                self.end_headers()
                self.wfile.write((data if isinstance(data, str) else json.dumps(data)).encode())

            do_POST = do_GET

            def log_message(self, *_: object) -> None: ...

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server.server_port}"


def run(node: Node, *arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, [*arguments, "--admin", node.address])
    return result.exit_code, result.stdout + result.stderr
