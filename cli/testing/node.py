"""One node of a test cluster: a child of the helper that runs an ordinary node and accepts commands from the helper.

Commands arrive on a socket pair that no other process can access. When the helper ends, the system kills the node,
or the node exits because the socket is closed.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from collections.abc import Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from admin_api.gateway import Gateway
from admin_api.registry import serve_registry, serve_rest_proxy
from broker.config import NodeConfig
from broker.network.dispatcher import Dispatcher
from broker.network.listener import KafkaListener
from broker.node.node import Node, run_node
from broker.partition.api import Partitions
from cli import logs
from cli.config import load
from cli.exits import Exit
from cli.start import run
from cli.testing.faults import Fault, RequestFaults
from cli.testing.own_port import OwnPort
from wal.logs.store import WalStore
from wal.tools.faults import ENVIRONMENT as DISK_FAULTS


class Commands:
    """Executes commands of the helper: one JSON object per line, each with one line as response."""

    def __init__(self, control: socket.socket, faults: list[Fault]) -> None:
        self._control = control
        self._first = faults
        self._received = b""
        self._faults: RequestFaults | None = None
        self._store: WalStore | None = None

    def listening(self, dispatcher: Dispatcher, listener: KafkaListener, store: WalStore, partitions: Partitions) -> None:
        """Apply the first faults before the node accepts requests."""
        self._store = store
        self._faults = RequestFaults(dispatcher, listener, partitions)
        self._faults.apply(self._first)

    def ready(self) -> None:
        self.send({"ready": True})
        asyncio.get_running_loop().add_reader(self._control, self._receive)

    def send(self, answer: Mapping[str, Any]) -> None:
        self._control.sendall(json.dumps(answer).encode() + b"\n")

    def _receive(self) -> None:
        try:
            data = self._control.recv(65_536)
        except ConnectionResetError:
            data = b""
        if not data:
            os._exit(Exit.INTERRUPTED)  # the helper has ended
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            command = json.loads(line)
            if self._faults is None or self._store is None:
                continue
            if command.get("disk_full"):
                self._store.disk_full = True  # otherwise the node would notice it only when it needs more space
            if "faults" in command:
                self._faults.apply(Fault(*fault) for fault in command["faults"])
            dropped = self._faults.drop_connections() if command.get("drop_connections") else 0
            self.send({"dropped": dropped, "disk_full": self._store.disk_full})


def run_test_node(control: socket.socket) -> int:
    """Run a node and return its exit code. The first line on `control` describes it; "disk" is the file of `wal.tools.faults`."""
    with control.makefile("rb") as lines:  # the helper sends no more until the node is ready
        order = json.loads(lines.readline())
    os.environ[DISK_FAULTS] = order["disk"]
    settings = load(order["flags"], {}, None, order["settings"])  # ignores the environment, so that tests are reproducible
    commands = Commands(control, [Fault(*fault) for fault in order["faults"]])
    return run(settings, partial(_run_node, commands))


async def _run_node(commands: Commands, config: NodeConfig, on_ready: Any, serve_admin: Any, on_budget: Any) -> int:
    logs.logger(logs.SERVER).warning("This node was started by chronik.testing: its tests can inject faults")

    def ready() -> None:
        on_ready()
        commands.ready()

    def open_ports(node: Node) -> None:
        gateway = Gateway(lambda: node.diagnostics.gateway)
        serve_registry(gateway, _listen(config.services_host, config.admin.registry_port), node.view, config.admin)
        serve_rest_proxy(gateway, _listen(config.services_host, config.admin.rest_proxy_port), node.view, config.admin)
        node.base.schemas.ask = gateway.judge
        running.push_async_callback(gateway.stop)
        running.push_async_callback(OwnPort(config.admin, node.diagnostics.gateway).stop)

    async with AsyncExitStack() as running:
        return await run_node(config, ready, None, on_budget, commands.listening, open_ports)


def _listen(host: str, port: int) -> socket.socket:
    if ":" in host:
        return socket.create_server((host, port), family=socket.AF_INET6, dualstack_ipv6=socket.has_dualstack_ipv6())
    return socket.create_server((host, port))
