"""Interface of a system under test: its addresses and processes."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from tools.harness.systems.security import ADMIN, APP, Security

RECONNECTING = {"log_level": 0, "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 100}
"""Settings of a client that waits for brokers to start."""
START_TIMEOUT_SECONDS = 120.0


class StartError(Exception):
    """A system did not start, or exited. The text has the last lines of its log."""


def wait_until(what: str, condition: Callable[[], bool], seconds: float = START_TIMEOUT_SECONDS, pause_seconds: float = 0.05) -> None:
    """Wait until `condition()` is true. Raises TimeoutError that contains `what`."""
    end = time.perf_counter() + seconds
    while not condition():
        if time.perf_counter() > end:
            raise TimeoutError(f"timeout after {seconds:.0f} s: waiting for {what}")
        time.sleep(pause_seconds)


def log_tail(path: Path, lines: int = 20) -> str:
    return "\n".join(path.read_text(errors="replace").splitlines()[-lines:]) if path.exists() else "(no log)"


class System(ABC):
    """Invariant: between `start` and `stop`, clients can connect to `bootstrap`, and `pids` returns the brokers' processes.

    `settings`, `security`: for the next start.
    """

    name: str
    bootstrap = ""
    nodes = 3
    settings: Mapping[str, str] = {}
    security: Security | None = None

    def access(self, user: str = APP) -> dict[str, str]:
        """librdkafka's settings to connect and log in."""
        login = self.security.librdkafka(user) if self.security else {}
        return {"bootstrap.servers": self.bootstrap, **login}

    @abstractmethod
    def start(self, directory: Path) -> None:
        """Start the system with its data in the empty `directory`; returns when it is healthy."""

    @abstractmethod
    def stop(self) -> None:
        """Stop all processes, if any are running."""

    @abstractmethod
    def pids(self) -> Mapping[int, int]:
        """Process ids by broker id; empty when they are unknown."""

    def kill_node(self, node: int) -> None:
        """kill -9."""
        raise StartError(f"the nodes of {self.name} cannot be killed")

    def stop_node(self, node: int) -> None:
        """Shut a node down with SIGTERM."""
        raise StartError(f"the nodes of {self.name} cannot be stopped")

    def restart(self, *nodes: int, wait: bool = True) -> None:
        """Kill nodes, if they run, and start them again; with `wait`, returns when all brokers are registered."""
        raise StartError(f"{self.name} cannot restart a node")

    @abstractmethod
    def about(self) -> dict[str, str]:
        """Relevant versions and settings, for the results."""

    def wait_healthy(self, seconds: float = START_TIMEOUT_SECONDS, check: Callable[[], None] = lambda: None) -> None:
        """Wait until a client sees all brokers and a controller. `check` raises an error to stop waiting."""
        admin = AdminClient({**self.access(ADMIN), **RECONNECTING})
        start = time.perf_counter()

        def healthy() -> bool:
            check()
            try:
                found = admin.list_topics(timeout=0.5 + (time.perf_counter() - start) / 4)  # thousands of partitions take longer
            except KafkaException:
                return False
            return len(found.brokers) >= self.nodes and found.controller_id >= 0

        wait_until(f"{self.name} to show {self.nodes} brokers at {self.bootstrap}", healthy, seconds, 0.01)
