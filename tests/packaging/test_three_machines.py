"""The installation of docs/operations/install.md, on three addresses with equal ports."""

from __future__ import annotations

import json
import sys
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, KafkaError, Producer

from tests.packaging.machine import START, Machine
from tests.support.processes import wait_until
from tests.support.reports import Reports
from tools.harness.ports import free_ports

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.cluster,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has many loopback addresses"),
]
HOSTS = {1: "127.0.0.11", 2: "127.0.0.12", 3: "127.0.0.13"}
TOPIC, PARTITIONS, WAIT_S = "orders", range(3), 120


@pytest.fixture
def cluster(installed, tmp_path):
    """(machines by node id, Kafka port)"""
    kafka, raft, admin = free_ports(3)
    with ExitStack() as stack:
        machines = {node: stack.enter_context(closing(Machine(tmp_path / str(node), host, admin))) for node, host in HOSTS.items()}
        for node, machine in machines.items():
            machine.install(installed.parent)
            machine.edit(
                ("node_id = 1", f"node_id = {node}"),
                ('advertised_node_addr = "node1', f'advertised_node_addr = "node{node}'),
                *((f"node{other}:", f"{host}:") for other, host in HOSTS.items()),
                ("= 9092", f"= {kafka}"),
                (":9093", f":{raft}"),
                ("= 8080", f"= {admin}"),
            )
            for line in START:
                machine.run(line)
            machine.start()
        for machine in machines.values():
            machine.wait_ready()
        yield machines, kafka


def wait_healthy(machine):
    wait_until("a healthy cluster", lambda: machine.run("chronik health").startswith("healthy"), WAIT_S)


def read_all(server, group):
    """Values by partition, read as a member of a new group."""
    values, unfinished = {partition: [] for partition in PARTITIONS}, set(PARTITIONS)
    with closing(
        Consumer({"bootstrap.servers": server, "group.id": group, "auto.offset.reset": "earliest", "enable.partition.eof": True})
    ) as consumer:
        consumer.subscribe([TOPIC])
        while unfinished:
            message = consumer.poll(WAIT_S)
            assert message is not None, f"partitions {unfinished} cannot be read"
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.partition())
            else:
                values[message.partition()].append(int(message.value()))
    return values


def test_every_partition_works_and_survives_a_killed_node(cluster):
    machines, port = cluster
    servers = {node: f"{host}:{port}" for node, host in HOSTS.items()}
    for machine in machines.values():  # each knows the others by their last reports, which can be from before they were ready
        wait_healthy(machine)
    for server in servers.values():
        told = Producer({"bootstrap.servers": server}).list_topics(timeout=WAIT_S).brokers
        assert {node: f"{one.host}:{one.port}" for node, one in told.items()} == servers
    findings = json.loads(machines[2].run("chronik doctor --format json", codes=(0, 1)))["findings"]  # temporary files may be in memory
    assert [one["level"] for one in findings if one["check"] in ("names", "ports", "advertised")].count("problem") == 0, findings
    assert any("3 of 3 advertised" in one["text"] for one in findings), findings

    producer, reports = Producer({"bootstrap.servers": servers[1], "enable.idempotence": True}), Reports()

    def send(numbers):
        for number in numbers:
            for partition in PARTITIONS:
                producer.produce(TOPIC, b"%d" % number, partition=partition, on_delivery=reports)

    send(range(100))
    assert producer.flush(WAIT_S) == 0
    assert read_all(servers[2], "before") == {partition: list(range(100)) for partition in PARTITIONS}

    partitions = producer.list_topics(TOPIC, WAIT_S).topics[TOPIC].partitions
    assert [sorted(one.replicas) for one in partitions.values()] == [[1, 2, 3]] * len(PARTITIONS)
    victim = partitions[0].leader
    send(range(100, 200))
    machines[victim].kill()
    send(range(200, 300))
    assert producer.flush(WAIT_S) == 0 and len(reports.delivered) == 900
    assert read_all(servers[victim % 3 + 1], "after") == {partition: list(range(300)) for partition in PARTITIONS}
    assert reports.problems((partition, number, b"%d" % number) for partition in PARTITIONS for number in range(300)) == []

    machines[victim].start()
    machines[victim].wait_ready()
    wait_healthy(machines[victim])
    logs = [machine.log.read_text() for machine in machines.values()]
    assert not any("Traceback" in log for log in logs)
    assert all("Hot modules run compiled" in log for log in logs)
