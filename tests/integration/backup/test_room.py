"""Restores and moves on real nodes whose disks report little free space."""

import json
import os

import pytest

from broker.node.administration.room import MARGIN_BYTES_MAX
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.backup.test_topic_restore import create, producer_of, read, restore, save, task_of, write
from tests.integration.support.buckets import GROUPS, OFTEN, TIERED
from tests.integration.support.commands import ctl
from tests.support.processes import ProcessCluster, wait_until
from wal.settings import WalSettings

pytestmark = pytest.mark.slow
MIB = 1 << 20
VALUES = [os.urandom(MIB // 4) for _ in range(32)]


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    directory = tmp_path_factory.mktemp("room")
    bucket = {"CHRONIK_REMOTE_URL": f"file://{directory}/bucket", "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"}
    with ProcessCluster(directory, 3, {**GROUPS, **OFTEN, **bucket}, faulty_disks=True) as made:
        yield made


@pytest.fixture
def cluster(running):
    yield running
    leave_room(running.nodes[3], 1_000)


def leave_room(node, mib):
    """The disk is nearly full then, but takes records."""
    free_bytes = WalSettings().reserve_bytes + MARGIN_BYTES_MAX + mib * MIB
    node.faults(free_bytes=free_bytes)
    wait_until("the measurement", lambda: json.loads(node.get("/admin/node/info")[1])["disk"]["free_bytes"] == free_bytes)


def ended(node, task_id):
    wait_until("the end of the task", lambda: task_of(node, task_id)["state"] != "running")
    return task_of(node, task_id)


def test_a_restore_is_refused_gives_way_or_fits(cluster):
    first, _, short = cluster.nodes.values()
    create(cluster, "orders", {})
    producer = producer_of(cluster)
    write(producer, "orders", VALUES[:16])
    save(cluster)
    write(producer, "orders", VALUES[16:])

    leave_room(short, 6)
    restore(cluster, "orders --replace --dry-run")
    for flag in ("--dry-run", "--yes"):
        said = restore(cluster, f"orders --replace --keep-later {flag}", code=1)
        assert "the restore of orders does not fit on the disks: node 3 needs 8." in said and "make the disk larger" in said

    leave_room(short, 20)
    status, begun = first.post("/admin/backups/restore", topic="orders", replace=True, keep_later=True, bytes_per_second=1)
    assert status == 202, begun
    leave_room(short, 2)
    task = ended(first, begun["task"])
    assert task["state"] == "failed" and "the rest does not fit" in task["message"] and "orders is as before" in task["message"]
    write(producer, "orders", [b"goes on"])

    leave_room(short, 20)
    restore(cluster, "orders --replace --keep-later --yes")
    assert [record[3] for record in read(cluster, "orders")] == [*VALUES, b"goes on"]


def test_a_tiered_topic_passes_through_a_smaller_disk(cluster):
    create(cluster, "events", {**TIERED, "segment.bytes": str(MIB)})
    write(producer_of(cluster), "events", VALUES)
    save(cluster)
    leave_room(cluster.nodes[3], 4)
    restore(cluster, "events --as events-copy")
    assert [record[3] for record in read(cluster, "events-copy")] == VALUES


def test_a_move_is_refused_or_gives_way(cluster):
    first, away, short = cluster.nodes.values()
    with Client(parse_servers(cluster.bootstrap), 60) as client:
        topics.create(client, "moved", 1, 1, {})
    ctl(cluster, "reassign moved=1 --timeout 60")
    write(producer_of(cluster), "moved", VALUES)

    leave_room(short, -100)
    for line in ("reassign moved=3 --dry-run", "reassign moved=3"):
        assert "the moves do not fit on the disks: node 3 " in ctl(cluster, line, code=1)

    leave_room(short, 100)
    away.kill()  # so the move cannot end by itself
    cluster.wait_taken_over(away.node)
    status, begun = first.post("/admin/cluster/reassign", partitions=[{"topic": "moved", "partition": 0, "replicas": [3, 2]}])
    assert status == 202, begun
    wait_until("the move", lambda: "moving" in task_of(first, begun["id"])["message"])
    leave_room(short, -100)
    task = ended(first, begun["id"])
    assert task["state"] == "failed" and "1 moves were taken back" in task["message"]
    away.start()
    cluster.wait_ready()
    assert [record[3] for record in read(cluster, "moved")] == VALUES

    leave_room(short, 20)
    assert "warning" not in ctl(cluster, "reassign moved=3 --dry-run")
