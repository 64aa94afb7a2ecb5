"""Context of a workload: the running system, its topics, and functions to run clients.

The measurement of a Python client is limited by its events `begin` and `end`. An external tool is measured from its start to its exit, including its
start-up time.
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeoutError
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AdminClient,
    NewTopic,
)

from benchmarks.client.job import READ
from benchmarks.measure import Cost, Meter
from tools.harness.children import Children
from tools.harness.systems.base import System, wait_until
from tools.harness.systems.security import ADMIN, PREFIX

JOB_SECONDS = 900.0
LEADERS_PAUSE_SECONDS = 0.1
REQUEST_PARTITIONS_MAX = 5000
"""Partitions created by one request. Kafka refuses 10,000."""
COUNTED_MARK = b"."


class WorkloadError(Exception):
    """A client failed; the text has its last output."""


@dataclass(frozen=True, slots=True)
class Phase:
    """Results of a client between `begin` and `end`, and the resources used by the brokers in that time."""

    name: str
    values: dict[str, float]
    cost: Cost


OnEvent = Callable[[dict[str, Any]], Any]
"""Handles an event of a client and returns the response to it."""


@dataclass
class Context:
    """One system in one round. `machine`: state of the machine during all phases."""

    system: System
    children: Children
    directory: Path
    scale: float = 1.0
    machine: list[dict[str, float]] = field(default_factory=list)
    _topics: itertools.count[int] = field(default_factory=itertools.count)

    def amount(self, records: int) -> int:
        """Number of records, scaled but at least 100."""
        return max(100, int(records * self.scale))

    def check_space(self, size: int) -> None:
        """Raises WorkloadError unless the disk has room for `size` bytes of records."""
        needed, free = int(size * 1.15) + (2 << 30), shutil.disk_usage(self.directory).free
        if free < needed:
            raise WorkloadError(f"{needed / 1e9:.0f} GB of disk space are needed, {free / 1e9:.0f} GB are free; choose another disk with --dir")

    # Topics are not deleted while the system runs: Kafka would remove their files a minute later, during another workload.

    def create_topic(self, partitions: int, replicas: int | list[int] = 3, settings: Mapping[str, str] | None = None) -> str:
        """Create a topic and wait for its leaders. `replicas`: their number, or the brokers."""
        name = f"{PREFIX}{next(self._topics)}-{partitions}"
        self.create_topics([name], partitions, replicas=replicas, settings=settings)
        return name

    def admin(self) -> AdminClient:
        return AdminClient({**self.system.access(ADMIN), "log_level": 0})

    def create_topics(
        self, names: Sequence[str], partitions: int, seconds: float = 180, replicas: int | list[int] = 3, settings: Mapping[str, str] | None = None
    ) -> None:
        """Create topics and wait until all partitions have a leader."""
        admin = self.admin()
        placed: dict[str, Any] = {"replication_factor": replicas} if isinstance(replicas, int) else {"replica_assignment": [replicas] * partitions}
        topics = [NewTopic(name, partitions, **placed, config=dict(settings or {})) for name in names]
        step = max(1, REQUEST_PARTITIONS_MAX // partitions)
        for first in range(0, len(topics), step):
            created = admin.create_topics(topics[first : first + step], operation_timeout=seconds - 60, request_timeout=seconds - 30)
            _finish(created, f"creating {len(names)} topics with {partitions} partitions", seconds)
        wanted = set(names)

        def led() -> bool:
            try:
                found = admin.list_topics(timeout=10).topics
            except KafkaException:
                return False
            return wanted <= found.keys() and all(
                len(found[name].partitions) == partitions and all(p.leader >= 0 for p in found[name].partitions.values()) for name in wanted
            )

        wait_until(f"leaders of {len(names)} topics with {partitions} partitions", led, seconds, LEADERS_PAUSE_SECONDS)

    # Clients

    def meter(self) -> Meter:
        return Meter(self.system.pids().values())

    def job(self, kind: str, on_event: OnEvent | None = None, **what: Any) -> Phase:
        """Run a client process and return its last phase. `on_event` responds to events for which the client waits."""
        return self.phases(kind, on_event, **what)[-1]

    def phases(self, kind: str, on_event: OnEvent | None = None, **what: Any) -> list[Phase]:
        with self.start_job(kind, **what) as client:
            client.follow(on_event)
            return client.phases

    def start_job(self, kind: str, **what: Any) -> Client:
        job = {"kind": kind, "bootstrap": self.system.bootstrap, "access": self.system.access(), **what}
        return Client(self, [sys.executable, "-m", "benchmarks.client", json.dumps(job)])

    def external(self, command: Sequence[str], copies: int = 1) -> External:
        """Run one or more copies of an external tool in parallel until they exit. Raises WorkloadError when one fails."""
        return finish_external(self, start_external(self, command, copies))

    def note(self, cost: Cost) -> None:
        self.machine.append(cost.machine)

    def machine_state(self) -> dict[str, float]:
        """The highest value of each field over all phases."""
        return {key: max(state[key] for state in self.machine) for key in (self.machine[0] if self.machine else ())}


def _finish(futures: Mapping[str, Future[None]], what: str, seconds: float) -> None:
    """Wait for all results. Raises TimeoutError that contains `what`."""
    for done in futures.values():
        try:
            done.result(seconds)
        except FutureTimeoutError:
            raise TimeoutError(f"{what} did not finish within {seconds:.0f} s") from None


class Client:
    """A running client process (`benchmarks.client`). A context manager that stops the process at its end.

    `context` can change between phases, so that one process serves several systems.
    """

    def __init__(self, context: Context, command: Sequence[str]) -> None:
        self.context = context
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - closed in __exit__
        self._process = context.children.start(command, output=subprocess.PIPE, source=subprocess.PIPE, errors=self._errors)
        self._meter: Meter | None = None
        self.phases: list[Phase] = []

    @property
    def pid(self) -> int:
        return self._process.pid

    def follow(self, on_event: OnEvent | None = None, until: str = "", seconds: float = JOB_SECONDS) -> None:
        """Process events until the client exits, or until the event named `until`."""
        timer = threading.Timer(seconds, self._process.kill)
        timer.daemon = True
        timer.start()
        try:
            for line in self._process.stdout or ():
                event = json.loads(line)
                self._take(event, on_event)
                if event["event"] == until:
                    return
        finally:
            timer.cancel()
        if self._process.wait() or not self.phases:
            raise WorkloadError(f"the client exited with {self._process.returncode}: {self._last_error()}")

    def _take(self, event: dict[str, Any], on_event: OnEvent | None) -> None:
        if event["event"] == "begin":
            self._meter = self.context.meter()
        elif event["event"] == "end" and self._meter is not None:
            cost = self._meter.read(event["client_cpu_s"])
            self.context.note(cost)
            self.phases.append(Phase(event["phase"], event["values"], cost))
        elif on_event is not None:
            self.send(on_event(event))

    def send(self, what: Any) -> None:
        if self._process.stdin is not None:
            self._process.stdin.write(json.dumps(what).encode() + b"\n")
            self._process.stdin.flush()

    def _last_error(self) -> str:
        self._errors.seek(0)
        lines = self._errors.read().decode(errors="replace").strip().splitlines()
        return lines[-1] if lines else "no output"

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.context.children.kill(self._process)
        self._errors.close()


@dataclass(frozen=True, slots=True)
class External:
    """Output of external tools, and the resources used by the brokers while the tools ran."""

    outputs: list[str]
    seconds: float
    cost: Cost


@dataclass(frozen=True, slots=True)
class Running:
    processes: list[subprocess.Popen[bytes]]
    files: list[Any]
    meter: Meter
    start: float


def start_external(context: Context, command: Sequence[str], copies: int = 1) -> Running:
    files = [tempfile.TemporaryFile() for _ in range(copies)]  # noqa: SIM115 - closed in finish_external
    meter, start = context.meter(), time.perf_counter()
    processes = [context.children.start(command, output=file) for file in files]
    return Running(processes, files, meter, start)


def finish_external(context: Context, running: Running, seconds: float = 300) -> External:
    cpu = 0.0
    failed: list[int] = []

    def end() -> None:
        for process in running.processes:
            process.kill()

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()
    try:
        for process in running.processes:
            _, status, resources = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            cpu += resources.ru_utime + resources.ru_stime
            if process.returncode:
                failed.append(process.returncode)
    finally:
        timer.cancel()
        took = time.perf_counter() - running.start
        cost = running.meter.read(cpu)
        for process in running.processes:
            context.children.kill(process)
    context.note(cost)
    outputs = []
    for file in running.files:
        file.seek(0)
        outputs.append(file.read().decode(errors="replace"))
        file.close()
    if failed:
        raise WorkloadError(f"a tool exited with {failed[0]}: {outputs[0].strip()[-500:]}")
    return External(outputs, took, cost)


def kcat(bootstrap: str, topic: str, *more: str) -> list[str]:
    """Command line of kcat that reads a topic from the start. It prints one character for each record, to count them at little cost."""
    settings = [option for key, value in READ.items() for option in ("-X", f"{key}={value}")]
    return ["kcat", "-C", "-q", "-b", bootstrap, "-t", topic, "-o", "beginning", "-f", COUNTED_MARK.decode(), *settings, *more]
