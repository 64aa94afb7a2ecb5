"""A running cluster moves to TLS between its nodes, by the steps of docs/operations/tls-between-nodes.md."""

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from cli.certificates import folder
from tests.support.processes import ROOT, ProcessCluster, wait_until
from tests.support.reports import Reports

pytestmark = pytest.mark.long


def produce(servers, reports, stop):
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "message.timeout.ms": 60_000, "log_level": 0})
    while not stop.wait(0.02):
        producer.produce("orders", str(len(reports.delivered)), partition=0, on_delivery=reports)
        producer.flush()


def in_sync(node):
    members, partitions = (json.loads(node.get(f"/admin/cluster/{name}")[1]) for name in ("members", "partitions"))
    return all(one["reachable"] for one in members) and all(len(one["isr"]) == 3 for one in partitions)


def test_a_producer_works_on_in_every_step(tmp_path):
    modes = re.findall(r"^\| \d \| `(\w+)`", (ROOT / "docs/operations/tls-between-nodes.md").read_text(), re.MULTILINE)
    assert modes[-1] == "require"
    folder.create(tmp_path / "tls", ["node1", "node2", "node3"], 1)
    reports, stop = Reports(), threading.Event()
    results = reports.delivered

    def wait_for_records():
        wanted = len(results) + 3
        wait_until("acknowledged records", lambda: len(results) >= wanted)

    with ProcessCluster(tmp_path) as cluster, ThreadPoolExecutor(1) as pool:
        producing = pool.submit(produce, cluster.bootstrap, reports, stop)
        try:
            wait_for_records()
            for mode in modes:
                for number, node in cluster.nodes.items():
                    assert node.terminate(60) == 0
                    wait_for_records()  # the other two must reach each other, whatever their modes are
                    files = tmp_path / f"tls/nodes/node{number}"
                    keys = {"MODE": mode, "CERT_FILE": files / "node.pem", "KEY_FILE": files / "node.pem", "CA_FILE": files / "ca.pem"}
                    node.start(**{f"CHRONIK_CLUSTER_NETWORK_TLS_{name}": str(value) for name, value in keys.items()})
                    node.wait_ready()
                    wait_until("all replicas", lambda: all(map(in_sync, cluster.nodes.values())))
                    assert ("without TLS" in node.get("/admin/node/info")[1]) == (mode != "require")
        finally:
            stop.set()
        producing.result()
        assert reports.failed == []
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "check", "enable.auto.commit": False})
        consumer.assign([TopicPartition("orders", 0, 0)])
        values = [int(one.value()) for one in consumer.consume(len(results), 60)]
        consumer.close()
        assert values == list(range(len(results)))
        assert reports.problems((0, offset, b"%d" % value) for offset, value in enumerate(values)) == []
        assert cluster.surprises() == []
