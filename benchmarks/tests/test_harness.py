"""Child processes, measurements and clients of the benchmarks."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from benchmarks import measure
from benchmarks.client.job import Job, latencies_ms, percentile
from benchmarks.client.produce import payloads
from benchmarks.comparison.distance import Distance
from benchmarks.context import kcat
from tools.harness import jars
from tools.harness.children import Children
from tools.harness.systems.chronik import Chronik
from tools.harness.systems.kafka import Kafka
from tools.harness.systems.security import Security


@pytest.fixture
def children() -> Iterator[Children]:
    found = Children()
    yield found
    found.stop_all()


def test_kafka_is_configured_for_three_replicas(children: Children) -> None:
    kafka = Kafka(children)
    kafka.ports = {1: (11, 12, 13), 2: (21, 22, 23), 3: (31, 32, 33)}
    properties = kafka.properties(2)
    assert properties["controller.quorum.voters"] == "1@127.0.0.1:12,2@127.0.0.1:22,3@127.0.0.1:32"
    assert properties["min.insync.replicas"] == "2" and properties["default.replication.factor"] == "3"


def test_with_a_distance_only_nodes_use_the_proxy(children):
    kafka, ours = Kafka(children), Chronik(children)
    for system in (kafka, ours):
        system.ports = {node: tuple(range(10 * node + 1, 10 * node + 1 + system.ports_per_node)) for node in (1, 2)}
        system.proxy = Distance(children, 30)
        system.fronts = {port: port + 100 for node in system.ports for port in system.peer_ports(node)}
    properties, environment = kafka.properties(2), ours.environment(2)
    assert properties["controller.quorum.voters"] == "1@127.0.0.1:112,2@127.0.0.1:122"
    assert properties["advertised.listeners"] == "CLIENTS://127.0.0.1:21,BROKERS://127.0.0.1:123,CONTROLLER://127.0.0.1:122"
    assert properties["inter.broker.listener.name"] == "BROKERS"
    assert environment["CHRONIK_SEED_NODES"] == '["1@127.0.0.1:112", "2@127.0.0.1:122"]'
    assert (environment["CHRONIK_ADVERTISED_NODE_ADDR"], environment["CHRONIK_KAFKA_PORT"]) == ("127.0.0.1:122", "21")


# Children


def _ended(pid: int) -> bool:
    try:
        return bool(psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True


def _wait_ended(pids: list[int], seconds: float = 10.0) -> list[int]:
    end = time.monotonic() + seconds
    while time.monotonic() < end and not all(map(_ended, pids)):
        time.sleep(0.02)
    return [pid for pid in pids if not _ended(pid)]


FAMILY = """
import subprocess, sys, time
print(subprocess.Popen([sys.executable, '-c', 'import time; time.sleep(60)']).pid, flush=True)
time.sleep(60)
"""


def test_stopping_a_process_stops_its_children(children: Children) -> None:
    child = children.start([sys.executable, "-c", FAMILY], output=subprocess.PIPE)
    assert child.stdout is not None
    grandchild = int(child.stdout.readline())
    assert children.pids == [child.pid]
    children.kill(child)
    assert _wait_ended([child.pid, grandchild]) == []
    assert children.pids == []
    children.kill(child)  # a second call has no effect


def test_a_suspended_process_can_be_stopped(children: Children) -> None:
    child = children.start([sys.executable, "-c", "import time; time.sleep(60)"])
    psutil.Process(child.pid).suspend()
    children.stop(child, seconds=5)
    assert child.returncode == -15


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux signals children when their parent ends")
def test_killing_the_benchmark_kills_its_processes() -> None:
    program = (
        "import subprocess, sys, time\nfrom tools.harness.children import Children\nchildren = Children()\nchildren.guard()\n"
        "print(children.start([sys.executable, '-c', 'import time; time.sleep(60)']).pid, flush=True)\ntime.sleep(60)"
    )
    harness = subprocess.Popen([sys.executable, "-c", program], cwd=jars.ROOT, stdout=subprocess.PIPE)
    assert harness.stdout is not None
    child = int(harness.stdout.readline())
    harness.kill()
    harness.wait()
    harness.stdout.close()
    assert _wait_ended([child]) == []


# Measuring


def test_usage_counts_cpu_and_writes_of_living_processes(children: Children, tmp_path: Path) -> None:
    program = f"""
import os, time
x = sum(range(3_000_000))
with open({str(tmp_path / "file")!r}, "wb") as file:
    file.write(bytes(1 << 20))
    file.flush()
    os.fsync(file.fileno())
print("done", flush=True)
time.sleep(60)
"""
    child = children.start([sys.executable, "-c", program], output=subprocess.PIPE)
    meter = measure.Meter([child.pid])
    assert child.stdout is not None
    child.stdout.readline()
    cost = meter.read()
    assert cost.used.cpu_s > 0 and cost.used.rss_mb > 1 and cost.used.written_bytes >= 0
    values = cost.values(1e9)
    assert values["cpu_s_per_gb"] == cost.used.cpu_s and values["cpu_percent"] > 0
    assert measure.Meter([]).read().values(1e9) == {}
    children.kill(child)
    assert measure.usage([child.pid]) == measure.Usage()


def test_percentiles_exclude_the_warm_up() -> None:
    assert percentile([], 99) == 0.0
    assert percentile([float(n) for n in range(1, 101)], 99) == 100.0
    assert percentile([float(n) for n in range(1, 101)], 50) == 51.0
    found = latencies_ms([9.0, 9.0, *([0.001] * 7), 0.002])
    assert (found["p50_ms"], found["max_ms"], found["n"]) == (1.0, 2.0, 8)


def test_payloads_have_the_requested_size_and_compressibility() -> None:
    (one,) = payloads(1000, compressible=False)
    assert len(one) == 1000
    many = payloads(1000, compressible=True)
    assert {len(value) for value in many} == {1000} and len(set(many)) > 200
    import zlib

    assert len(zlib.compress(many[0])) < 700 < 950 < len(zlib.compress(one))


def test_jobs_are_parsed_from_json() -> None:
    job = Job('{"kind": "produce", "bootstrap": "h:1", "topic": "t", "partitions": 6, "records": 10, "rate": 0.5}')
    assert (job.kind, job.bootstrap, job.topic, job.partitions) == ("produce", "h:1", "t", 6)
    assert job.count("records") == 10 and job.number("rate") == 0.5 and job.count("missing", 7) == 7 and job.mapping("none") == {}


# External tools


def test_kcat_uses_the_same_settings_as_other_consumers() -> None:
    from benchmarks.client.job import READ

    command = kcat("h:1", "t", "-c", "5")
    assert all(f"{key}={value}" in command for key, value in READ.items())


def test_both_systems_are_secured_by_the_same_properties(children, tmp_path):
    kafka, ours = Kafka(children), Chronik(children)
    kafka.ports, ours.ports = {1: (11, 12, 14)}, {1: (11, 12, 13, 14)}
    kafka.security = ours.security = Security(tmp_path / "ca.pem", tmp_path / "node.pem")
    assert ours.properties(1) == kafka.properties(1)
    assert "PLAINTEXT" not in str(ours.properties(1))
    assert ours.command(1)[-2:] == ["--config", str(ours.properties_file(1))]
    assert ours.access()["sasl.username"] not in ours.properties(1)["super.users"]
