"""A supervisor with its workers, and clients for it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import threading
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import chronik
from tests.integration.support.clients import ADMIN, QUIET
from tests.support.conditions import WAIT_S
from tests.support.processes import wait_until
from tests.support.reports import Reports
from tools.harness.ports import free_base

WORKERS = 3
PORTS = [0, 1, 2, 3, *range(100, 103 + 3 * WORKERS)]


class Machine:
    """One machine with several workers. `start` may be called again after the supervisor has ended."""

    def __init__(self, directory: Path, count: int = WORKERS, **environment: str) -> None:
        self.count = count
        self.kafka = free_base(PORTS)
        self.api, self.bootstrap = self.kafka + 3, f"127.0.0.1:{self.kafka}"
        self.directory, self.log = directory, directory / "log"
        self.environment = {
            **os.environ,
            "CHRONIK_KAFKA_PORT": str(self.kafka),
            "CHRONIK_CLUSTER_NODE_ADDR": f"127.0.0.1:{self.kafka + 1}",
            "CHRONIK_ADMIN_PORT": str(self.kafka + 2),
            "CLUSTER_API_PORT": str(self.api),
            "CHRONIK_DATA_DIR": str(directory / "data"),
            "CHRONIK_KAFKA__DEFAULT_REPLICATION_FACTOR": "3",
            "WORKER_RESTART_DELAY": "100",
            "WORKER_MEMORY_LIMIT": str(512 << 20),
            **environment,
        }
        self.supervisor: subprocess.Popen[bytes]

    def start(self) -> None:
        with open(self.log, "ab") as log:
            self.supervisor = subprocess.Popen(
                [*chronik.program(), "start", "--workers", str(self.count)], env=self.environment, stdout=log, stderr=log, stdin=subprocess.DEVNULL
            )

    def get(self, path: str, content: object = None, port: int = 0) -> tuple[int, str]:
        """GET, or POST with `content`. Without `port`, to the supervisor."""
        data = None if content is None else json.dumps(content).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{port or self.api}{path}", data, {"Content-Type": "application/json"})
        try:
            with urllib.request.urlopen(request, timeout=WAIT_S) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def workers(self) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = json.loads(self.get("/stats")[1])["workers"]
        return found

    def pids(self) -> set[int]:
        return {worker["pid"] for worker in self.workers()}

    def wait_healthy(self) -> None:
        wait_until("all workers to be ready", lambda: self.get("/health")[0] == 200)


@contextmanager
def running(made: Machine) -> Iterator[Machine]:
    made.start()
    try:
        made.wait_healthy()
        yield made
    except AssertionError as error:
        raise AssertionError(f"{error}\n{made.log.read_text()[-6000:]}") from error
    finally:
        made.supervisor.kill()
        made.supervisor.wait()
        for lock in made.directory.glob("data*/lock"):
            if lock.read_text().strip():
                try:
                    os.kill(int(lock.read_text()), signal.SIGKILL)
                except ProcessLookupError:
                    continue


class Load:
    """Produces numbers in the background until `stop`, which returns how many were acknowledged."""

    def __init__(self, machine: Machine, topic: str) -> None:
        bootstrap = f"127.0.0.1:{machine.kafka}"
        admin = AdminClient({"bootstrap.servers": bootstrap, **ADMIN})
        admin.create_topics([NewTopic(topic, 1, 3)])[topic].result(WAIT_S)
        self._machine = machine
        self._topic = topic
        self._producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 0, "retry.backoff.ms": 20, **QUIET})
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.sent = 0
        self._reports = Reports()
        self._thread.start()

    def _run(self) -> None:
        while not self._ending.is_set():
            self._producer.produce(self._topic, b"%d" % self.sent, on_delivery=self._reports)
            self.sent += 1
            self._producer.poll(0.005)
        self._producer.flush(60)

    def progress(self) -> None:
        """Wait until a record that is sent from now on is acknowledged."""
        wanted = self.sent + 1
        wait_until("an acknowledgement", lambda: len(self._reports.delivered) > wanted)

    def stop(self) -> int:
        self._ending.set()
        self._thread.join(90)
        log = [(0, offset, b"%d" % number) for offset, number in enumerate(read_all(self._machine, self._topic, self.sent))]
        assert self._reports.problems(log) == [] and len(self._reports.delivered) == self.sent
        return self.sent


def read_all(machine: Machine, topic: str, count: int) -> list[int]:
    consumer = Consumer({"bootstrap.servers": f"127.0.0.1:{machine.kafka}", "group.id": "reader", "enable.partition.eof": True, **QUIET})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    values: list[int] = []
    while len(values) < count:
        message = consumer.poll(WAIT_S)
        assert message is not None, f"{len(values)} of {count} records"
        if message.error() is None:
            values.append(int(message.value()))
    consumer.close()
    return values


def as_cluster(machine: Machine) -> Any:
    """The parts of a `ProcessCluster` that clients need."""
    nodes = {number: SimpleNamespace(node=number, running=True, kafka=machine.kafka + 100 + 3 * number) for number in range(machine.count)}
    return SimpleNamespace(bootstrap=machine.bootstrap, nodes=nodes)


def stats(machine: Machine) -> Any:
    return json.loads(machine.get("/stats")[1])


def change(machine: Machine, path: str, **content: int) -> Any:
    """Returns the state of the cluster after the change."""
    assert machine.get(path, content)[0] == 202
    wait_until(f"the end of {path} {content}", lambda: not stats(machine)["cluster"]["change"], 600)
    return stats(machine)["cluster"]


def replica_counts(machine: Machine, topics: tuple[str, ...] = ()) -> Counter[int]:
    """By worker, of those topics or of all."""
    partitions = json.loads(machine.get("/admin/cluster/partitions", port=machine.kafka + 2)[1])
    return Counter(node for one in partitions if not topics or one["topic"] in topics for node in one["replicas"])
