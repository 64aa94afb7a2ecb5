"""The JVM that runs Java's producer (Clients.java) for all systems."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.comparison.cluster import JOB_SECONDS
from benchmarks.context import Client, Context, Phase
from tools.harness import jars

SOURCE = Path(__file__).with_name("Clients.java")
OPTIONS = ("-Xms512m", "-Xmx512m", "-Dlog4j2.level=OFF")


class JavaClients:
    """Starts with the first job, and again after a failed one."""

    def __init__(self) -> None:
        self._client: Client | None = None
        self._stack = ExitStack()

    def pids(self) -> list[int]:
        return [self._client.pid] if self._client else []

    def run(self, context: Context, **what: Any) -> tuple[Phase, list[float]]:
        """Run a job. Returns its result and, for a fixed rate, its latencies in seconds."""
        if self._client is None:
            jars.fetch()
            self._client = self._stack.enter_context(Client(context, jars.java(str(SOURCE), options=OPTIONS)))
        self._client.context = context
        taken: list[float] = []
        system = context.system
        login = system.security.java() if system.security else {}
        try:
            self._client.send({"access": {"bootstrap.servers": system.bootstrap, **login}, **what})
            self._client.follow(lambda event: taken.extend(event.get("taken", ())), until="closed", seconds=JOB_SECONDS * max(1, context.scale))
        except Exception:
            self.stop()
            raise
        return self._client.phases.pop(), taken

    def stop(self) -> None:
        self._client = None
        self._stack.close()
