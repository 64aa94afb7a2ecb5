"""`chronik-server start --workers 3`: brokers of one machine under a supervisor, with an idempotent producer."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import chronik
from benchmarks.ports import free_base
from tests.integration.support import ADMIN, QUIET
from tests.processes import ROOT, wait_until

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
            with urllib.request.urlopen(request, timeout=20) as response:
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


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with running(Machine(tmp_path)) as made:
        yield made


class Load:
    """Produces numbers in the background until `stop`, which returns how many were acknowledged."""

    def __init__(self, machine: Machine, topic: str) -> None:
        bootstrap = f"127.0.0.1:{machine.kafka}"
        admin = AdminClient({"bootstrap.servers": bootstrap, **ADMIN})
        admin.create_topics([NewTopic(topic, 1, 3)])[topic].result(30)
        self._topic = topic
        self._producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 0, "retry.backoff.ms": 20, **QUIET})
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.sent = self.acknowledged = 0
        self.errors: list[object] = []
        self._thread.start()

    def _run(self) -> None:
        while not self._ending.is_set():
            self._producer.produce(self._topic, b"%d" % self.sent, on_delivery=self._delivered)
            self.sent += 1
            self._producer.poll(0.005)
        self._producer.flush(60)

    def _delivered(self, error: object, _message: object) -> None:
        if error is None:
            self.acknowledged += 1
        else:
            self.errors.append(error)

    def progress(self) -> None:
        """Wait until a record that is sent from now on is acknowledged."""
        wanted = self.sent + 1
        wait_until("an acknowledgement", lambda: self.acknowledged > wanted)

    def stop(self) -> int:
        self._ending.set()
        self._thread.join(90)
        assert self.errors == [] and self.acknowledged == self.sent
        return self.sent


def read_all(machine: Machine, topic: str, count: int) -> list[int]:
    consumer = Consumer({"bootstrap.servers": f"127.0.0.1:{machine.kafka}", "group.id": "reader", "enable.partition.eof": True, **QUIET})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    values: list[int] = []
    while len(values) < count:
        message = consumer.poll(30)
        assert message is not None, f"{len(values)} of {count} records"
        if message.error() is None:
            values.append(int(message.value()))
    consumer.close()
    return values


def test_workers_are_replaced_taken_over_and_restarted_without_losing_a_record(machine: Machine) -> None:
    load = Load(machine, "numbers")
    load.progress()
    assert [worker["brokerId"] for worker in machine.workers()] == [1, 65_537, 131_073]

    # A worker crashes: the others serve, and it is started again.
    before = machine.pids()
    os.kill(machine.workers()[1]["pid"], signal.SIGKILL)
    load.progress()
    wait_until("a new worker", lambda: len(machine.pids() - before - {0}) == 1)
    machine.wait_healthy()
    assert "worker 1 (pid" in machine.log.read_text() and "killed by SIGKILL" in machine.log.read_text()

    # The supervisor dies: the workers continue, and the next supervisor takes them over.
    before = machine.pids()
    machine.supervisor.kill()
    machine.supervisor.wait()
    load.progress()
    assert {one["info"]["pid"] for one in json.loads(machine.get("/admin/node/workers", port=machine.kafka + 2)[1])} == before
    machine.start()
    machine.wait_healthy()
    assert machine.pids() == before

    # A rolling restart replaces all of them.
    machine.supervisor.send_signal(signal.SIGUSR2)
    wait_until("the end of the rolling restart", lambda: "all 3 workers are restarted" in machine.log.read_text(), 120)
    assert not machine.pids() & before
    load.progress()

    status, text = machine.get("/metrics")
    assert status == 200 and all(f'chronik_connections_opened_total{{worker="{number}"}}' in text for number in range(WORKERS))
    alerts = (ROOT / "deploy" / "prometheus" / "workers.rules.yml").read_text()
    assert [name for name in re.findall(r"chronik_\w+", alerts) if f"\n{name}" not in text] == []
    wait_until("counted requests", lambda: sum(worker["requestsHandled"] for worker in machine.workers()))

    # A fourth worker comes and goes again, with the replicas that it has got.
    assert machine.get("/scale", {"workers": 4})[0] == 202
    wait_until("the fourth worker", lambda: len(machine.workers()) == 4 and machine.get("/health")[0] == 200)
    more = Load(machine, "more")
    more.progress()
    wait_until("the partitions of the fourth worker", lambda: machine.get("/scale", {"workers": 3})[0] == 202)  # 409 until it has them
    wait_until("the fourth worker to leave", lambda: len(machine.workers()) == 3)
    more.progress()
    assert not machine.directory.joinpath("data-worker-3").exists()
    count = more.stop()
    assert read_all(machine, "more", count) == list(range(count))

    count = load.stop()
    assert read_all(machine, "numbers", count) == list(range(count))
    machine.supervisor.terminate()
    assert machine.supervisor.wait(60) == 0
    assert machine.log.read_text().count("SIGTERM received") >= 2 * WORKERS


@pytest.mark.long
def test_the_last_worker_and_its_supervisor_may_crash_when_the_second_is_removed(tmp_path: Path) -> None:
    with running(Machine(tmp_path, 2)) as machine:
        wait_until("the second vote", lambda: "becomes a voter" in machine.log.read_text())
        first = machine.workers()[0]["pid"]
        assert machine.get("/scale", {"workers": 1})[0] == 202
        wait_until("the task", lambda: json.loads(machine.get("/admin/tasks", port=machine.kafka + 2)[1]))
        machine.supervisor.kill()
        machine.supervisor.wait()
        wait_until("the removal", lambda: "decommission node 65537: done" in machine.log.read_text())
        os.kill(first, signal.SIGKILL)
        wait_until("its end", lambda: not Path(f"/proc/{first}/fd/0").exists())
        machine.count = 1
        machine.start()
        wait_until("a leader", lambda: machine.workers()[0]["healthy"])
        wait_until("advice", lambda: "POST /scale" in machine.get("/health")[1])
        assert machine.get("/scale", {"workers": 1})[0] == 202
        machine.wait_healthy()
