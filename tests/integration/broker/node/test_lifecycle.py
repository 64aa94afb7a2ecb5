"""Start, stop and restart of real nodes, and the errors that users can get at start."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import threading
import urllib.request
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.dev import Dev, alive
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.reports import Reports
from tools.harness.ports import free_ports

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("cluster"), forked=False) as running:
        yield running
        assert running.surprises() == []


def all_lead(cluster: ProcessCluster, topic: str, partitions: int) -> None:
    """Wait until each node leads its share of the topic: the preferred leaders lead again."""

    def spread() -> bool:
        return sorted(cluster.partition_leader(topic, p) for p in range(partitions)) == sorted(1 + p % 3 for p in range(partitions))

    wait_until("leaders on every node", spread)


def test_nothing_is_lost_when_all_nodes_restart(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "restart-all", 3)
    values = [b"%d" % n for n in range(50)]
    for partition in range(3):
        produce(producer_of(cluster), topic, values, partition)
    for node in cluster.nodes.values():
        node.send(signal.SIGTERM)
    for node in cluster.nodes.values():
        assert node.process is not None and node.process.wait(WAIT_S) == 0, node.log_tail()
    for node in cluster.nodes.values():
        node.start()
    cluster.wait_ready()
    for partition in range(3):
        assert consume(cluster, topic, 50, partition) == values
        assert produce(producer_of(cluster), topic, [b"more"], partition) == [50]


def test_one_node_down_and_back(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "one-down")
    produce(producer_of(cluster), topic, [b"a"])
    victim = cluster.nodes[cluster.wait_leader(topic)]
    victim.kill()
    assert produce(producer_of(cluster), topic, [b"b", b"c"]) == [1, 2]
    victim.start()
    victim.wait_ready()
    cluster.wait_leader(topic, node=victim.node)  # the preferred leader leads again, and has the records that it had missed
    said = f"hands over to node {victim.node}: preferred leader is back"
    assert any(f"{topic}-0, node" in line and said in line for node in cluster.nodes.values() for line in node.log.read_text().splitlines())
    assert consume(cluster, topic, 3) == [b"a", b"b", b"c"]


def test_a_clean_stop_transfers_leadership_without_a_pause(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "clean-stop", 6)
    all_lead(cluster, topic, 6)
    producer = producer_of(cluster, **{"retry.backoff.ms": 20, "retry.backoff.max.ms": 50})
    sent: Counter[int] = Counter()
    reports = Reports()
    stop = threading.Event()

    def acknowledged() -> Counter[int]:
        return Counter(partition for partition, _, _ in list(reports.delivered))

    def load() -> None:
        while not stop.is_set():
            for p in range(6):
                producer.produce(topic, b"%d" % sent[p], partition=p, on_delivery=reports)
                sent[p] += 1
            producer.poll(0.01)
        producer.flush(30)

    thread = threading.Thread(target=load)
    thread.start()
    try:
        wait_until("acknowledgements", lambda: len(acknowledged()) == 6)
        victim = cluster.nodes[2]
        code = victim.terminate()
        before = dict(sent)
        wait_until("acknowledgements of later records", lambda: all(acknowledged()[p] > before[p] for p in range(6)))
    finally:
        stop.set()
        thread.join()
    assert code == 0 and reports.failed == [], victim.log_tail()
    victim.start()
    victim.wait_ready()
    all_lead(cluster, topic, 6)
    assert reports.problems((p, *one) for p in range(6) for one in enumerate(consume(cluster, topic, sent[p], p))) == []


def ends_with(node: NodeProcess, *texts: str) -> None:
    """Check that the node refuses to start: a nonzero exit code, and the reason in the last line."""
    assert node.process is not None
    code = node.process.wait(WAIT_S)
    last = node.log_tail(1)
    assert code not in (0, None) and "[ERROR]" in last and all(text in last for text in texts), f"{code}: {node.log_tail()}"
    assert "Traceback" not in node.log_tail(), node.log_tail()


def test_a_node_with_an_empty_disk_is_refused_with_instructions(cluster: ProcessCluster) -> None:
    victim = cluster.nodes[3]
    victim.terminate()
    data, aside = victim.directory / "data", victim.directory / "aside"
    data.rename(aside)
    victim.start()
    ends_with(victim, "3")
    print(victim.log_tail(1))
    shutil.rmtree(data)
    aside.rename(data)
    victim.start()
    victim.wait_ready()


def test_a_directory_of_another_cluster_is_refused(cluster: ProcessCluster, tmp_path: Path) -> None:
    """Also that of a single-node cluster, which could serve alone."""
    with ProcessCluster(tmp_path / "other", 1) as other:
        other.nodes[1].terminate()
        victim = cluster.nodes[1]
        victim.terminate()
        data, aside = victim.directory / "data", victim.directory / "aside"
        data.rename(aside)
        shutil.move(other.nodes[1].directory / "data", data)
        victim.start()
        try:
            ends_with(victim, "belongs to cluster", "seed_nodes")
            print(victim.log_tail(1))
        finally:
            victim.kill()
            shutil.rmtree(data)
            aside.rename(data)
            victim.start()
            victim.wait_ready()


def test_a_port_in_use_is_reported_with_its_process(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        raft, admin = free_ports(2)
        node = NodeProcess(1, tmp_path, (port, raft, admin), "", {})
        node.start()
        ends_with(node, f"Port {port} already in use", str(os.getpid()), "--kafka-port")


def test_an_unusable_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("a file, not a directory")
    ports = free_ports(3)
    node = NodeProcess(1, tmp_path, (ports[0], ports[1], ports[2]), "", {})
    node.start()
    ends_with(node, str(tmp_path / "data"), "--data-dir")


def test_a_second_process_on_the_same_directory_is_refused(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 1) as single:
        ports = free_ports(3)
        second = NodeProcess(1, single.nodes[1].directory, (ports[0], ports[1], ports[2]), "", {})
        second.start()
        ends_with(second, "in use by another process", str(single.nodes[1].pid))
        assert single.nodes[1].running


def answers(port: int) -> bool:
    """Whether the port accepts a connection and responds to ApiVersions."""
    request = b"\x00\x12\x00\x00\x00\x00\x00\x01\xff\xff"
    with socket.create_connection(("127.0.0.1", port), WAIT_S) as client:
        client.sendall(len(request).to_bytes(4, "big") + request)
        return bool(client.recv(4))


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_client_that_connects_during_the_start_is_answered(tmp_path: Path, nodes: int) -> None:
    cluster = ProcessCluster(tmp_path, nodes)
    try:
        for node in cluster.nodes.values():
            node.start()
        wait_until("responses", lambda: all(answers(node.kafka) for node in cluster.nodes.values()))
        cluster.wait_ready()
        assert cluster.surprises() == []
    finally:
        cluster.stop()


def test_dev_starts_three_nodes_reports_a_crash_and_stops_all(tmp_path: Path) -> None:
    dev = Dev(tmp_path)
    try:
        told = dev.ready()
        nodes: list[dict[str, object]] = told["nodes"]  # type: ignore[assignment]
        ports = [(n["kafka"], n["raft"], n["admin"]) for n in nodes]
        expected = [tuple(f"127.0.0.1:{dev.base + 10 * i + k}" for k in (0, 1, 5)) for i in range(3)]
        assert ports == expected and [n["node_id"] for n in nodes] == [1, 2, 3]
        assert told["bootstrap_servers"] == ",".join(str(n["kafka"]) for n in nodes)
        pids = [int(str(n["pid"])) for n in nodes]
        os.kill(pids[1], signal.SIGKILL)
        assert f"pid {pids[1]}" in dev.said("died")
        dev.said("stays down")
        for other in (1, 3):
            log = tmp_path / f"node-{other}" / "node.log"
            wait_until(f"node {other} to miss it", lambda log=log: re.search("node 2 .*(lost|unreachable)", log.read_text()))
        assert answers(dev.base) and answers(dev.base + 20)
        assert alive(pids[0]) and alive(pids[2])
    finally:
        code = dev.stop()
    assert code == 0 and not any(map(alive, pids))


def test_dev_runs_several_workers_and_stops_them(tmp_path: Path) -> None:
    dev = Dev(tmp_path, "--workers", "2", nodes=1, more_ports=(2, *range(100, 106)))
    try:
        dev.ready()  # when all workers serve clients
        with urllib.request.urlopen(f"http://127.0.0.1:{dev.base + 2}/stats", timeout=WAIT_S) as response:
            workers = json.load(response)["workers"]
        assert [(worker["brokerId"], worker["healthy"]) for worker in workers] == [(1, True), (65_537, True)]
        dev.process.kill()  # even then nothing stays behind
        wait_until("the workers to end", lambda: not any(alive(worker["pid"]) for worker in workers))
    finally:
        dev.stop()


def test_dev_with_restart_restarts_a_node_with_its_data(tmp_path: Path) -> None:
    dev = Dev(tmp_path, "--restart", nodes=1)
    try:
        told = dev.ready()
        nodes: list[dict[str, object]] = told["nodes"]  # type: ignore[assignment]
        os.kill(int(str(nodes[0]["pid"])), signal.SIGKILL)
        dev.said("died")
        wait_until("the node to answer again", lambda: socket.create_connection(("127.0.0.1", dev.base), 1).close() is None)
    finally:
        assert dev.stop() == 0
