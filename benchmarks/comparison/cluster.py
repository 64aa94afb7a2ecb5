"""A cluster that lives through the whole comparison, and is suspended outside its turns.

It has at most one topic, and further ones that are named after it. It deletes them in its own turn, and leaves no dirty pages to the next cluster.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from confluent_kafka import Producer

from benchmarks.client.job import PROMPT
from benchmarks.comparison import disk
from benchmarks.comparison.distance import Distance
from benchmarks.context import Context, WorkloadError
from tools.harness.children import Children
from tools.harness.systems.base import wait_until
from tools.harness.systems.chronik import Chronik
from tools.harness.systems.processes import ProcessSystem
from tools.harness.systems.security import Security, grant

JOB_SECONDS = 150.0
WAIT_SECONDS = 30.0
_HOUR_MS = "3600000"
KAFKA_SETTINGS = {
    # The kernel sizes the socket buffers. The defaults of 64 and 100 KB are small for batches of 1 MB.
    "socket.send.buffer.bytes": "-1",
    "socket.receive.buffer.bytes": "-1",
    "replica.socket.receive.buffer.bytes": "-1",
    # Files of a deleted topic go at once, not during a later measurement.
    "log.segment.delete.delay.ms": "100",
    "log.initial.task.delay.ms": "100",
    "auto.create.topics.enable": "false",
    # A suspension is no failure.
    "broker.session.timeout.ms": _HOUR_MS,
    "controller.quorum.fetch.timeout.ms": _HOUR_MS,
    "replica.lag.time.max.ms": _HOUR_MS,
}


def _is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def token_header(file: Path) -> tuple[str, str]:
    """The name and value of the header in a node's token file. A node opens its port, then creates the file, and then fills it."""

    def is_whole() -> bool:
        return file.exists() and file.read_text().endswith("\n")

    wait_until("the token of the admin API", is_whole)
    name, _, value = file.read_text().partition(":")
    return name, value.strip()


class Cluster:
    """`topic`: "" while there is none. `stored_bytes`: payload in it. `security`: for the rows that allow it."""

    def __init__(self, system: ProcessSystem, children: Children, directory: Path, scale: float, security: Security | None) -> None:
        self.system = system
        self.context = Context(system, children, directory, scale)
        self._security = security
        self.topic = ""
        self.partitions = 0
        self.stored_bytes = 0
        self._further_topics: list[str] = []
        self._distance: Distance | None = None

    def set_secured(self, allowed: bool) -> None:
        """A cluster that gains or loses its security starts anew in its next turn."""
        wanted = self._security if allowed else None
        if wanted != self.system.security:
            self.stop()
            self.system.security = wanted

    def set_distance(self, round_trip_ms: float | None) -> None:
        """With None, the nodes connect directly. A cluster that gains or loses its proxy starts anew in its next turn."""
        if (round_trip_ms is None) != (self._distance is None):
            self.stop()
            self.system.proxy = self._distance = None if round_trip_ms is None else Distance(self.context.children, round_trip_ms)
        elif self._distance and round_trip_ms is not None:
            self._distance.change(round_trip_ms)

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Let the cluster run. Starts it empty in its first turn, and after `stop`."""
        try:
            if self.system.pids():
                self._signal(signal.SIGCONT)
                self.system.wait_healthy(WAIT_SECONDS)
            else:
                self.system.start(self.context.directory)
                if self.system.security:
                    grant(self.context.admin())
            yield
        finally:
            self._signal(signal.SIGSTOP)
        disk.settle(self.context.directory)

    def _signal(self, number: signal.Signals) -> None:
        for pid in self.system.pids().values():
            with suppress(ProcessLookupError):
                os.killpg(pid, number)

    def recover(self) -> None:
        """Clean up after a failure. Only a cluster that cannot do so is stopped, because a new JVM is cold."""
        try:
            if self.system.pids():
                with self.turn():
                    self.delete_topic()
        except Exception:  # noqa: BLE001 - the first failure is the one that is reported
            self.stop()

    def stop(self) -> None:
        self.system.stop()
        shutil.rmtree(self.context.directory, ignore_errors=True)
        self.topic, self.stored_bytes, self._further_topics = "", 0, []

    def about(self) -> dict[str, str]:
        """Versions and settings. Chronik's come from a running node, which may belong to another installation."""
        if not isinstance(self.system, Chronik):
            return self.system.about()
        port = self.system.ports[1][2]
        wait_until("the admin port, which opens after Kafka's", lambda: _is_open(port))
        request = urllib.request.Request(f"http://127.0.0.1:{port}/admin/node/info")
        if self.system.security:
            request.add_header(*token_header(self.system.node_directory(1) / "data" / "admin.header"))
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS) as response:
            info = json.load(response)
        return {"version": info["version"], "modules": info["hot_modules"], "durability": self.system.about()["durability"]}

    def create_topic(self, partitions: int, settings: Mapping[str, str]) -> None:
        """Returns when each partition has acknowledged a record."""
        self.topic, self.partitions = self.context.create_topic(partitions, settings=settings), partitions
        errors: list[object] = []
        producer = Producer({**PROMPT, **self.system.access(), "acks": "all"})
        producer.list_topics(self.topic, timeout=WAIT_SECONDS)
        for partition in range(partitions):
            producer.produce(self.topic, bytes(1024), partition=partition, on_delivery=lambda error, _message: errors.append(error))
        if producer.flush(WAIT_SECONDS) or any(errors):
            raise WorkloadError(f"a new topic did not acknowledge its first records: {next(filter(None, errors), 'timeout')}")

    def create_further_topics(self, count: int) -> list[str]:
        """Create empty topics with as many partitions as `topic`. They are deleted with it."""
        names = [f"{self.topic}-{len(self._further_topics) + number}" for number in range(count)]
        self.context.create_topics(names, self.partitions)
        self._further_topics += names
        return names

    def placement(self) -> dict[str, float]:
        """Number of nodes that lead partitions, and the smallest ISR. Both are 3 in a healthy cluster."""
        partitions = self.context.admin().list_topics(self.topic, timeout=WAIT_SECONDS).topics[self.topic].partitions.values()
        return {"leaders": len({one.leader for one in partitions}), "in_sync": min(len(one.isrs) for one in partitions)}

    def delete_topic(self) -> None:
        """Returns when the files are gone."""
        if self.topic:
            admin = self.context.admin()
            for deleted in admin.delete_topics([self.topic, *self._further_topics]).values():
                deleted.result(WAIT_SECONDS)
            wait_until(f"{self.system.name} to remove the files of {self.topic}", lambda: not self._has_files(), WAIT_SECONDS)
            self.topic, self.stored_bytes, self._further_topics = "", 0, []

    def _has_files(self) -> bool:
        return any(self.topic in name for _, folders, _ in os.walk(self.context.directory) for name in folders)
