"""Nodes of one test cluster: ports, directories, processes, faults. Runs in the helper process. Blocks; not thread-safe."""

from __future__ import annotations

import json
import select
import shutil
import socket
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import chronik
from chronik import _processes as processes
from cli.exits import describe_exit
from cli.testing.faults import Fault
from cli.testing.layout import Layout, NodeLayout, Options
from cli.testing.node import run_test_node
from wal import system

READY_S = 30.0 if processes.LINUX else 120.0  # elsewhere a node is no fork, so it repeats the imports
RESPONSE_S = 10.0
STOP_S = 15.0
POLL_S = 0.02
LOG_LINES = 15


class ClusterError(Exception):
    """An error that the author of a test can solve. The text says what happened, why, and what to do."""


class UnknownTopicError(ClusterError):
    """The topic does not exist. It may still be created, so `wait_for` continues."""


class Node:
    """One node. Invariant: `control` is open until the end of the process is detected."""

    def __init__(self, layout: NodeLayout) -> None:
        self.layout = layout
        self.node_id = layout.node_id
        self.log = layout.directory / "node.log"
        self.disk_faults = layout.directory / "disk-faults.json"
        self.process: processes.Process | processes.Fork | None = None
        self.paused = False
        self.control: socket.socket | None = None
        self.received = b""

    @property
    def running(self) -> bool:
        return self.control is not None

    def request(self, **command: Any) -> dict[str, Any]:
        """Send a command and return the response. Raises ClusterError when the node exits."""
        if self.control is None:
            raise ClusterError(f"node {self.node_id} is not running; start it with restart()")
        try:
            self.control.sendall(json.dumps(command).encode() + b"\n")
            return self.receive(RESPONSE_S)
        except OSError as error:
            raise self.exited() from error

    def receive(self, seconds: float) -> dict[str, Any]:
        """The next message of the node. Raises ClusterError when the node exits or does not respond in time."""
        end = time.monotonic() + seconds
        while b"\n" not in self.received:
            if self.control is None or not select.select([self.control], [], [], max(0.0, end - time.monotonic()))[0]:
                raise ClusterError(f"node {self.node_id} did not respond in {seconds:.0f} s. The end of its log:\n{self.log_tail()}")
            try:
                data = self.control.recv(65_536)
            except ConnectionResetError:
                data = b""
            if not data:
                raise self.exited()
            self.received += data
        line, _, self.received = self.received.partition(b"\n")
        found: dict[str, Any] = json.loads(line)
        return found

    def wait_for_space(self) -> None:
        """Return when the node has noticed that its disk is no longer full."""
        end = time.monotonic() + READY_S
        while self.request()["disk_full"]:
            if time.monotonic() > end:
                raise ClusterError(f"the disk of node {self.node_id} is still full; make room in {self.layout.directory}")
            time.sleep(POLL_S)

    def exited(self) -> ClusterError:
        """Clean up after the process has exited unexpectedly; returns the error to raise."""
        code = self._forget()
        return ClusterError(f"node {self.node_id} exited unexpectedly ({describe_exit(code)}). The end of its log:\n{self.log_tail()}")

    def kill(self) -> None:
        """Send SIGKILL, which also ends a paused node."""
        if self.process is not None:
            self.process.kill()
            self._forget()

    def terminate(self) -> None:
        """Send SIGTERM and wait: the node transfers its leaderships and shuts down."""
        if self.process is not None and self.control is not None:
            self.resume()
            self.process.terminate()
            select.select([self.control], [], [], STOP_S)  # readable when the process has ended; closing it here would kill the node
            self.kill()

    def pause(self) -> None:
        if self.process is not None and not self.paused:
            processes.pause(self.process.pid)
            self.paused = True

    def resume(self) -> None:
        if self.process is not None and self.paused:
            processes.resume(self.process.pid)
            self.paused = False

    def _forget(self) -> int:
        """Returns the exit code."""
        if self.control is not None:
            self.control.close()
        code = self.process.wait() if self.process is not None else 0
        self.process = None
        self.control, self.received, self.paused = None, b"", False
        return code

    def log_tail(self) -> str:
        try:
            lines = self.log.read_text("utf-8", errors="replace").splitlines()
        except OSError:
            lines = []
        return "\n".join(f"  {line}" for line in lines[-LOG_LINES:]) or "  (empty)"


class Cluster:
    """The nodes of one `chronik.testing.Cluster`, with their data in a new directory below `root`."""

    def __init__(self, number: int, root: Path, options: Options) -> None:
        self.directory = root / f"cluster-{number}"
        self.layout = Layout(options, self.directory)
        self.nodes = {one.node_id: Node(one) for one in self.layout.nodes}
        for one in self.layout.nodes:
            one.directory.mkdir(parents=True)
        self._faults: dict[int, Fault] = {}
        self._next_fault = 1
        self.fail_disk(self.nodes.values())

    def start(self, nodes: Iterable[Node]) -> None:
        """Start `nodes` and return when all of them are ready."""
        started = list(nodes)
        for node in started:
            self.fork(node)
        for node in started:
            node.receive(READY_S)

    def fork(self, node: Node) -> None:
        """Start a node. Its first message reports that it is ready."""
        order = {"flags": node.layout.flags, "settings": node.layout.settings, "faults": list(self._faults.values()), "disk": str(node.disk_faults)}
        node.control, theirs = processes.socket_pair()
        with theirs:
            node.process = processes.fork_or_start(run_test_node, [*chronik.program(), "testing", "--node"], theirs, node.log)
        node.control.sendall(json.dumps(order).encode() + b"\n")

    def running(self) -> Iterator[Node]:
        """Nodes that are neither stopped nor paused."""
        return (node for node in self.nodes.values() if node.running and not node.paused)

    def add_fault(self, fault: Mapping[str, Any]) -> int:
        """Inject a fault (fields of `Fault`) on all nodes; returns its number."""
        number, self._next_fault = self._next_fault, self._next_fault + 1
        self._faults[number] = Fault(hits=str(self.directory / f"fault-{number}"), **fault)
        self.send_faults()
        return number

    def end_fault(self, number: int) -> None:
        if self._faults.pop(number, None) is not None:
            self.send_faults()

    def end_faults(self) -> None:
        """Remove all faults of requests and disks."""
        self._faults.clear()
        self.send_faults()
        self.fail_disk(self.nodes.values())
        for node in list(self.running()):
            node.wait_for_space()

    def hits(self, number: int) -> int:
        """Number of requests that fault `number` has affected, also after its end."""
        try:
            return (self.directory / f"fault-{number}").stat().st_size
        except OSError:
            return 0

    def send_faults(self, spare_gateway: bool = False) -> None:
        for node in list(self.running()):
            node.request(faults=[fault._replace(spares_gateway=spare_gateway) for fault in self._faults.values()])

    @contextmanager
    def sparing_registry(self) -> Iterator[None]:
        """While the helper uses the schema registry, faults skip the registry's own Kafka requests."""
        self.send_faults(spare_gateway=True)
        try:
            yield
        finally:
            self.send_faults()

    def fail_disk(self, nodes: Iterable[Node], **how: Any) -> None:
        """Set the disk faults of `nodes` (`how`: see `wal.tools.faults`). fsync is always skipped: test data need not survive a power failure."""
        for node in nodes:
            temporary = node.disk_faults.with_suffix(".new")
            temporary.write_text(json.dumps({"skip_fsync": True, **how}))
            system.replace(str(temporary), str(node.disk_faults))

    def kill(self) -> None:
        """Send SIGKILL to all nodes without waiting."""
        for node in self.nodes.values():
            if node.process is not None:
                node.process.kill()

    def remove(self) -> None:
        """Kill all nodes, wait for them to exit, and remove their data."""
        self.kill()
        for node in self.nodes.values():
            node.kill()
        self.layout.close()
        shutil.rmtree(self.directory, ignore_errors=True)
