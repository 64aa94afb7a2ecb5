"""Base of systems with one process per node."""

from __future__ import annotations

import subprocess
import time
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

from tools.harness.children import Children
from tools.harness.ports import free_ports
from tools.harness.systems.base import START_TIMEOUT_SECONDS, StartError, System, log_tail


class Proxy(Protocol):
    def open(self, ports: list[int]) -> dict[int, int]:
        """Start forwarding, and return the port in front of each of `ports`."""

    def close(self) -> None: ...


class ProcessSystem(System):
    """`start_seconds`: time from the start of the first process until a client sees all brokers, without `prepare`.

    `proxy`: with it, nodes reach each other through `fronts`, its ports in front of their `peer_ports`.
    """

    ports_per_node = 2
    proxy: Proxy | None = None

    def __init__(self, children: Children) -> None:
        self._children = children
        self._directory = Path()
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self.ports: dict[int, tuple[int, ...]] = {}
        self.fronts: dict[int, int] = {}
        self.start_seconds = 0.0

    @abstractmethod
    def prepare(self) -> None:
        """Write configuration files and format directories before the first start."""

    @abstractmethod
    def command(self, node: int) -> list[str]: ...

    def environment(self, node: int) -> Mapping[str, str]:
        return {}

    def peer_ports(self, node: int) -> Sequence[int]:
        """The ports on which a node listens for other nodes."""
        return self.ports[node][1:2]

    def peer_address(self, port: int) -> str:
        """The address under which other nodes reach one of `peer_ports`."""
        return f"127.0.0.1:{self.fronts.get(port, port)}"

    def started_nodes(self) -> Sequence[int]:
        """The nodes for which `command` is run."""
        return list(self.ports)

    def properties(self, node: int) -> dict[str, str]:
        """The `server.properties` of a node. Its ports are those for clients, controllers and, last, brokers."""
        clients, controller, *_, brokers = self.ports[node]
        voters = ",".join(f"{other}@{self.peer_address(ports[1])}" for other, ports in self.ports.items())
        advertised = f"CLIENTS://127.0.0.1:{clients},BROKERS://{self.peer_address(brokers)},CONTROLLER://{self.peer_address(controller)}"
        return {
            "process.roles": "broker,controller",
            "node.id": str(node),
            "controller.quorum.voters": voters,
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "BROKERS",
            "listeners": f"CLIENTS://127.0.0.1:{clients},BROKERS://127.0.0.1:{brokers},CONTROLLER://127.0.0.1:{controller}",
            "advertised.listeners": advertised,
            "listener.security.protocol.map": "CLIENTS:PLAINTEXT,BROKERS:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "log.dirs": str(self.node_directory(node) / "data"),
            "default.replication.factor": "3",
            "min.insync.replicas": "2",
            "offsets.topic.replication.factor": "3",
            "transaction.state.log.replication.factor": "3",
            "transaction.state.log.min.isr": "2",
            **(self.security.server_properties() if self.security else {}),
            **self.settings,
        }

    def properties_file(self, node: int) -> Path:
        return self.node_directory(node) / "server.properties"

    def write_properties(self, node: int) -> None:
        self.properties_file(node).write_text("".join(f"{key}={value}\n" for key, value in self.properties(node).items()))

    def node_directory(self, node: int) -> Path:
        return self._directory / f"node-{node}"

    def start(self, directory: Path) -> None:
        self._directory = directory
        found = free_ports(self.ports_per_node * self.nodes)
        self.ports = {node: tuple(found[(node - 1) * self.ports_per_node : node * self.ports_per_node]) for node in range(1, self.nodes + 1)}
        self.bootstrap = ",".join(f"127.0.0.1:{ports[0]}" for ports in self.ports.values())
        self.fronts = self.proxy.open([port for node in self.ports for port in self.peer_ports(node)]) if self.proxy else {}
        for node in self.ports:
            self.node_directory(node).mkdir(parents=True)
        self.prepare()
        begin = time.perf_counter()
        for node in self.started_nodes():
            self._start_node(node)
        self.wait_healthy(check=self._check_running)
        self.start_seconds = time.perf_counter() - begin

    def _start_node(self, node: int) -> None:
        with open(self.node_directory(node) / "node.log", "ab") as log:
            self._processes[node] = self._children.start(self.command(node), output=log, environment=self.environment(node))

    def _check_running(self) -> None:
        for node, process in self._processes.items():
            if process.poll() is not None:
                text = log_tail(self.node_directory(node) / "node.log")
                raise StartError(f"node {node} of {self.name} exited with {process.returncode}; end of its log:\n{text}")

    def stop(self) -> None:
        for process in self._processes.values():
            self._children.kill(process)
        self._processes = {}
        if self.proxy:
            self.proxy.close()

    def pids(self) -> Mapping[int, int]:
        return {node: process.pid for node, process in self._processes.items()}

    def kill_node(self, node: int) -> None:
        self._children.kill(self._processes[node])

    def stop_node(self, node: int) -> None:
        self._children.stop(self._processes[node], START_TIMEOUT_SECONDS)

    def restart(self, *nodes: int, wait: bool = True) -> None:
        for node in nodes:
            self.kill_node(node)
        for node in nodes:
            self._start_node(node)
        if wait:
            self.wait_healthy(check=self._check_running)
