"""A cluster of real processes for tests: start, kill, pause, resume, restart. Uses loopback, free ports and its own data directory."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Any
from weakref import WeakSet

import chronik
from tests.support import forks
from tests.support.conditions import WAIT_S
from tests.support.forks.process import Fork
from tools.harness.ports import free_ports

ROOT = Path(__file__).parents[2]
LOOPBACK = "127.0.0.1"
ATTEMPT_S = 5
"""Then the next node is asked, because this one may be paused."""
PEER_WAIT = "CHRONIK_CLUSTER_RAFT_PEER_WAIT_MS"
"""Short by default, because many tests stop all nodes and start only some. Earlier releases do not know it."""
NODES: WeakSet[NodeProcess] = WeakSet()
"""All nodes of this process, for `tests.support.shared_clusters`."""


class EndedError(Exception):
    """The condition can no longer become true."""


def wait_until(what: str, condition: Callable[[], object], seconds: float = WAIT_S) -> None:
    """Wait until `condition()` is true. After `seconds`, raises AssertionError with `what` and the last exception of the condition."""
    end, last = time.monotonic() + seconds, ""
    while time.monotonic() < end:
        try:
            if condition():
                return
        except EndedError:
            raise
        except Exception as error:  # noqa: BLE001 - reported below if it lasts
            last = repr(error)
        time.sleep(0.05)
    raise AssertionError(f"timeout after {seconds:.0f} s: waiting for {what}; {last}")


class NodeProcess:
    """One node as users run it: a process with flags and a log file."""

    def __init__(self, node: int, directory: Path, ports: tuple[int, int, int], seeds: str, environment: dict[str, str]) -> None:
        self.node = node
        self.directory = directory
        self.kafka, self.raft, self.admin = ports
        self.host = LOOPBACK
        self.seeds = seeds
        self.environment = environment
        self.program = chronik.program()  # another version for tests of upgrades
        self.flags: list[str] = []
        self.forked = True  # False for tests of a node's own start: its imports, its memory, its command line
        self.process: subprocess.Popen[bytes] | Fork | None = None
        self.log = directory / "node.log"
        self.fault_file = directory / "faults.json"
        self.started_with: dict[str, str] = {}
        NODES.add(self)

    def faults(self, **what: int | bool | None) -> None:
        """Set the disk faults of this node (`wal.tools.faults`); without arguments remove them."""
        temporary = self.fault_file.with_suffix(".new")
        temporary.write_text(json.dumps(what))
        temporary.replace(self.fault_file)

    def start(self, **environment: str) -> None:
        assert self.process is None or self.process.poll() is not None, f"node {self.node} runs already"
        self.directory.mkdir(parents=True, exist_ok=True)
        self.started_with = environment
        variables = {**forks.environment(), **self.settings(), **environment}
        with open(os.devnull, "rb") as nothing, open(self.log, "ab") as log:
            if self.forked and self.program == chronik.program():
                streams = [nothing.fileno(), log.fileno(), log.fileno()]
                self.process = Fork(forks.address(), ["chronik-server", "start", *self.flags], str(ROOT), variables, streams)
            else:
                self.process = subprocess.Popen([*self.program, "start", *self.flags], cwd=ROOT, stdin=nothing, stdout=log, stderr=log, env=variables)

    def settings(self) -> dict[str, str]:
        """Its configuration, as environment variables."""
        is_this_release = self.program[-len(chronik.program()) :] == chronik.program()  # also behind a wrapper
        return {
            "CHRONIK_NODE_ID": str(self.node),
            "CHRONIK_KAFKA_PORT": str(self.kafka),
            "CHRONIK_ADMIN_PORT": str(self.admin),
            "CHRONIK_NODE_ADDR": f"{self.host}:{self.raft}",
            "CHRONIK_DATA_DIR": str(self.directory / "data"),
            "CHRONIK_ADVERTISED_HOST": self.host,
            **({"CHRONIK_TEST_FAULTS": str(self.fault_file)} if self.fault_file.exists() else {}),
            **({"CHRONIK_CLUSTER_ENABLED": "true", "CHRONIK_SEED_NODES": self.seeds} if self.seeds else {}),
            **({PEER_WAIT: "1000"} if self.seeds and is_this_release else {}),
            **self.environment,
        }

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def send(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        """kill -9."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def terminate(self, seconds: float = WAIT_S) -> int:
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(seconds)

    def wait_ready(self, seconds: float = WAIT_S) -> None:
        def ready() -> bool:
            if not self.running:
                raise EndedError(f"node {self.node} ended with {self.process.returncode if self.process else None}")
            return self.get("/health/ready?exclude=listener_closed")[0] == 200

        try:
            wait_until(f"node {self.node} to be ready", ready, seconds)
        except (AssertionError, EndedError) as error:
            raise AssertionError(f"{error}\n--- log of node {self.node}:\n{self.log_tail()}") from None

    def get(self, path: str, seconds: float = WAIT_S) -> tuple[int, str]:
        """GET from the admin API: (status, body)."""
        try:
            with urllib.request.urlopen(f"http://{self.host}:{self.admin}{path}", timeout=seconds) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def post(self, path: str, **body: Any) -> tuple[int, Any]:
        """POST to the admin API: (status, decoded body)."""
        url = f"http://{self.host}:{self.admin}{path}"
        request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                return answer.status, json.load(answer)
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)

    def log_tail(self, lines: int = 30) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:]) if self.log.exists() else "(no log)"


class ProcessCluster:
    """Use it as a context manager, which kills all remaining processes at the end."""

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        environment: dict[str, str] | None = None,
        faulty_disks: bool = False,
        first_id: int = 1,
        host_of: Callable[[int], str] = lambda node: LOOPBACK,
        forked: bool = True,
    ) -> None:
        ports = free_ports(3 * nodes)
        defaults = {
            "CHRONIK_KAFKA__DEFAULT_REPLICATION_FACTOR": str(min(3, nodes)),
            "CHRONIK_KAFKA__GROUP_INITIAL_REBALANCE_DELAY_MS": "100",  # instead of 3 s for each new consumer group
        }
        each = [(ports[3 * i], ports[3 * i + 1], ports[3 * i + 2]) for i in range(nodes)]
        seeds = json.dumps([f"{i + first_id}@{host_of(i + first_id)}:{each[i][1]}" for i in range(nodes)]) if nodes > 1 else ""
        self.nodes = {
            id_: NodeProcess(id_, directory / f"node-{id_}", each[id_ - first_id], seeds, {**defaults, **(environment or {})})
            for id_ in range(first_id, first_id + nodes)
        }
        for node in self.nodes.values():
            node.host = host_of(node.node)
            node.forked = forked
        if faulty_disks:
            for node in self.nodes.values():
                node.directory.mkdir(parents=True, exist_ok=True)
                node.faults()

    @property
    def bootstrap(self) -> str:
        return ",".join(f"{node.host}:{node.kafka}" for node in self.nodes.values())

    def start(self) -> None:
        for node in self.nodes.values():
            node.start()
        self.wait_ready()

    def wait_ready(self, seconds: float = WAIT_S) -> None:
        """Wait until the admin interface of every running node reports that it is ready."""
        for node in self.nodes.values():
            node.wait_ready(seconds)

    def partition_leader(self, topic: str, partition: int = 0) -> int:
        """Broker id of a partition's leader, from the admin interface of any node; 0 = none."""
        for node in self.nodes.values():
            if node.running:
                try:
                    for found in json.loads(node.get("/admin/cluster/partitions", ATTEMPT_S)[1]):
                        if found["topic"] == topic and found["partition"] == partition:
                            return max(0, int(found["leader"] or 0))
                except OSError, ValueError:
                    continue
        return 0

    def wait_leader(self, topic: str, partition: int = 0, node: int = 0, seconds: float = WAIT_S) -> int:
        """Wait until the partition has a leader, or until `node` leads it; returns the leader."""
        leader = 0

        def found() -> bool:
            nonlocal leader
            leader = self.partition_leader(topic, partition)
            return leader != 0 and leader == (node or leader)

        wait_until(f"a leader of {topic}-{partition}", found, seconds)
        return leader

    def wait_taken_over(self, killed: int, seconds: float = WAIT_S) -> None:
        """Wait until other nodes lead all partitions of a killed node."""
        other = next(node for node in self.nodes.values() if node.running)

        def taken_over() -> bool:
            return all(one["leader"] not in (killed, -1, None) for one in json.loads(other.get("/admin/cluster/partitions")[1]))

        wait_until(f"others to lead the partitions of node {killed}", taken_over, seconds)

    def stop(self) -> None:
        for node in self.nodes.values():
            if node.running:
                node.send(signal.SIGCONT)
                node.kill()

    def log_tails(self, lines: int = 30) -> str:
        """Last lines of all logs, for error messages."""
        return "\n".join(f"--- log of node {node.node}:\n{node.log_tail(lines)}" for node in self.nodes.values())

    def surprises(self) -> list[str]:
        """Log lines that must never occur, such as tracebacks, each with the line before it."""
        found = []
        for node in self.nodes.values():
            text = node.log.read_text(errors="replace") if node.log.exists() else ""
            found += [
                f"node {node.node}: {before}\n{line}"
                for before, line in pairwise(["", *text.splitlines()])
                if any(w in line for w in ("Traceback", "InvariantError", "AssertionError"))
            ]
        return found

    def __enter__(self) -> ProcessCluster:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
