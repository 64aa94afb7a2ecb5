"""The remedies of docs/operations/disk-full.md on small file systems that are really full. Needs root, to mount them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.chaos.disks import Disk, why_unusable
from tests.integration.support.clients import QUIET, consume, disk_bytes, make_topic, produce, producer_of
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20
DISK_MIB = 400
VALUE = os.urandom(900_000)
REMEDIES = {
    "records": "topic delete-records orders --all --yes",
    "retention": "topic alter orders --config retention.ms=1000",
    "topic": "topic delete orders --yes",
}
OF_A_BUSY_MACHINE = {"disk_slow", "loop_stalled", "cpu_limping", "disk_limping"}


@contextmanager
def on_small_disks(directory: Path, sizes_mib: Sequence[int], environment: dict[str, str] | None = None) -> Iterator[ProcessCluster]:
    """A node for each size; with 0 it uses the machine's disk."""
    cluster = ProcessCluster(directory, len(sizes_mib), environment)
    with ExitStack() as stack:
        for node, size_mib in zip(cluster.nodes.values(), sizes_mib, strict=True):
            data = node.directory / "data"
            data.mkdir(parents=True)
            if size_mib:
                try:
                    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", data], check=True, capture_output=True)
                except OSError, subprocess.CalledProcessError:
                    pytest.skip("needs root, to mount file systems")
                stack.callback(subprocess.run, ["umount", "--lazy", data], check=True)
        yield stack.enter_context(cluster)
        assert not cluster.surprises()


def problems(node: NodeProcess) -> set[str]:
    return {problem["code"] for problem in json.loads(node.get("/health")[1]).get("problems", [])} - OF_A_BUSY_MACHINE


def is_full(node: NodeProcess) -> bool:
    return "chronik_wal_disk_full 1.0" in node.get("/metrics")[1]


def send_until_full(cluster: ProcessCluster, nodes: Sequence[NodeProcess]) -> None:
    """A runaway sender. What it has not delivered by then is given up."""
    producer = producer_of(cluster)

    def all_full() -> bool:
        for _ in range(16 - len(producer)):
            producer.produce("orders", VALUE, partition=0)
        producer.poll(0)
        return all(map(is_full, nodes))

    wait_until("full disks", all_full)
    producer.purge()
    producer.flush(0)


def take_last_byte(node: NodeProcess) -> None:
    """As another program would."""
    with open(node.directory / "data" / "of-another-program", "ab", buffering=0) as file:
        for step in (MIB, 1024):
            with suppress(OSError):
                while True:
                    file.write(bytes(step))
            os.fsync(file.fileno())


def check_recovers(cluster: ProcessCluster) -> None:
    for node in cluster.nodes.values():
        wait_until(f"node {node.node} to be healthy", lambda node=node: not problems(node))  # type: ignore[misc]
        wait_until(f"the rest of the space on node {node.node}", lambda node=node: disk_bytes(node, "orders") < 32 * MIB)
    assert produce(producer_of(cluster), "kept", [b"after"]) == [1]
    assert consume(cluster, "kept", 2) == [b"before", b"after"]


def make_topics(cluster: ProcessCluster) -> None:
    for topic in ("orders", "kept"):
        make_topic(cluster, topic, replicas=len(cluster.nodes))
    produce(producer_of(cluster), "kept", [b"before"])


def restart(cluster: ProcessCluster) -> None:
    cluster.stop()
    for node in cluster.nodes.values():
        take_last_byte(node)
        node.start()
    for node in cluster.nodes.values():
        wait_until(f"node {node.node} to serve", lambda node=node: node.get("/health/ready?exclude=disk_full")[0] == 200)  # type: ignore[misc]


@pytest.mark.parametrize(
    ("remedy", "nodes", "trouble"),
    [
        ("records", 3, "restart"),
        ("retention", 1, "no byte left"),
        *(
            pytest.param(*case, marks=pytest.mark.long)
            for case in [("records", 1, "full"), ("retention", 3, "restart"), ("topic", 3, "no byte left"), ("topic", 1, "restart")]
        ),
    ],
)
def test_a_remedy_frees_the_disks_of_all_nodes(tmp_path: Path, remedy: str, nodes: int, trouble: str) -> None:
    with on_small_disks(tmp_path, [DISK_MIB] * nodes) as cluster:
        make_topics(cluster)
        send_until_full(cluster, list(cluster.nodes.values()))
        if trouble == "restart":
            restart(cluster)
        if trouble != "full":
            for node in cluster.nodes.values():
                take_last_byte(node)
        assert "disk_full" in problems(cluster.nodes[1])
        ctl(cluster, f"{REMEDIES[remedy]} --timeout 120")
        check_recovers(cluster)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux" or bool(why_unusable()), reason="needs root and loop devices")
def test_deleted_records_free_ext4_after_two_starts_without_a_byte(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, 1)
    with Disk(tmp_path / "disk", cluster.nodes[1].directory / "data", DISK_MIB + 50), cluster:
        make_topics(cluster)
        send_until_full(cluster, [cluster.nodes[1]])
        restart(cluster)
        restart(cluster)
        take_last_byte(cluster.nodes[1])
        ctl(cluster, f"{REMEDIES['records']} --timeout 120")
        check_recovers(cluster)


@pytest.mark.area("jobs")
@pytest.mark.long
def test_cancelled_jobs_free_a_disk_whose_journal_is_full(tmp_path: Path) -> None:
    with on_small_disks(tmp_path, [DISK_MIB]) as cluster:
        make_topics(cluster)
        ctl(cluster, "config set group billing share.retention.hold.enable=true")
        with Client(parse_servers(cluster.bootstrap), WAIT_S) as client:
            share_groups.reset(client, "billing", {("orders", 0): 0})
        ctl(cluster, REMEDIES["retention"])
        send_until_full(cluster, [cluster.nodes[1]])
        restart(cluster)
        assert is_full(cluster.nodes[1])
        ctl(cluster, "jobs billing cancel --waiting --yes --timeout 120")
        check_recovers(cluster)


@pytest.mark.parametrize("remedy", ["records", pytest.param("topic", marks=pytest.mark.long)])
def test_a_remedy_reaches_a_follower_that_has_been_full_for_long(tmp_path: Path, remedy: str) -> None:
    with on_small_disks(tmp_path, [0, 0, DISK_MIB]) as cluster:
        make_topics(cluster)
        send_until_full(cluster, [cluster.nodes[3]])
        producer = producer_of(cluster)
        for _ in range(10):
            produce(producer, "orders", [VALUE] * 30)  # more than its journal and its reserve could hold
        ctl(cluster, f"{REMEDIES[remedy]} --timeout 120")
        wait_until("space on the follower", lambda: not is_full(cluster.nodes[3]))
        for node in cluster.nodes.values():
            wait_until(f"node {node.node} to be healthy", lambda node=node: not problems(node))  # type: ignore[misc]
        wait_until("the rest of the space", lambda: disk_bytes(cluster.nodes[3], "orders") < MIB)


def test_groups_commit_when_two_nodes_are_full_and_the_third_is_not(tmp_path):
    with on_small_disks(tmp_path, [0, DISK_MIB, DISK_MIB]) as cluster:
        make_topics(cluster)
        producer = producer_of(cluster, **{"message.timeout.ms": 10_000})
        errors = []

        def is_stuck():
            for _ in range(16 - len(producer)):
                producer.produce("orders", VALUE, partition=0, on_delivery=lambda error, _: errors.append(error))
            producer.poll(0)
            return any(errors) and is_full(cluster.nodes[2]) and is_full(cluster.nodes[3])

        wait_until("the followers to take no more records", is_stuck)
        producer.purge()
        producer.flush(0)
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "billing", **QUIET})
        wait_until("a commit", lambda: consumer.commit(offsets=[TopicPartition("kept", 0, 1)], asynchronous=False))
        assert consumer.committed([TopicPartition("kept", 0)], timeout=WAIT_S)[0].offset == 1
        consumer.close()
        ctl(cluster, f"{REMEDIES['topic']} --timeout 120")
        check_recovers(cluster)


@pytest.mark.long
def test_a_full_follower_catches_up_when_its_disk_is_made_larger(tmp_path: Path) -> None:
    with on_small_disks(tmp_path, [0, 0, DISK_MIB]) as cluster:
        make_topics(cluster)
        follower = cluster.nodes[3]
        send_until_full(cluster, [follower])
        wait_until("all nodes to know", lambda: all("the disk is full" in node.get("/health")[1] for node in cluster.nodes.values()))
        produce(producer_of(cluster), "orders", [VALUE] * 120)
        make_topic(cluster, "new", partitions=6, replicas=2)
        placed = [one for one in json.loads(follower.get("/admin/cluster/partitions")[1]) if one["topic"] == "new"]
        assert [sorted(one["replicas"]) for one in placed] == [[1, 2]] * 6, "nothing new goes to a full disk"
        subprocess.run(["mount", "-o", f"remount,size={2 * DISK_MIB}m", follower.directory / "data"], check=True)
        wait_until("the records on the follower", lambda: disk_bytes(follower, "orders") > disk_bytes(cluster.nodes[1], "orders") - 8 * MIB)
        wait_until("health", lambda: not problems(follower))
