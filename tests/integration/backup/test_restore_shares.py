"""Restores on several real nodes, which download their own shares: with kills, lost disks, faults of the store, and mistakes on the command line."""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from confluent_kafka import TopicPartition

import chronik
from broker.backup.archive import Archive
from broker.backup.restore.cluster.metadata import saved_image
from broker.config import WORKER_STRIDE
from broker.remote.bucket import open_bucket
from tests.integration.support.buckets import GROUPS, environment_of, group_of, replacing, wait_saved
from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.commands import administer, ctl
from tests.integration.support.older import LAST_RELEASE, older_version
from tests.support.object_store import ObjectStore
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.ports import free_base

pytestmark = pytest.mark.slow

PARTITIONS = 6
VALUES = [b"%10000d" % number for number in range(120)]


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """The objects of a cluster of three nodes. `orders` has one replica. `early`: a backup that lacks the last record of `pairs`."""
    with ObjectStore() as store:
        archive = Archive(open_bucket(store.config()))
        with ProcessCluster(tmp_path_factory.mktemp("old"), 3, GROUPS) as cluster:
            make_topic(cluster, "ticks")
            make_topic(cluster, "pairs", replicas=2)
            make_topic(cluster, "orders", PARTITIONS, replicas=1)
            producer = producer_of(cluster)
            for partition in range(PARTITIONS):
                produce(producer, "orders", VALUES, partition)
            produce(producer, "pairs", [b"early"])
            with group_of(cluster) as group:
                group.commit(offsets=[TopicPartition("orders", 0, 77)], asynchronous=False)
            cluster.stop()  # so that each partition of `orders` becomes one object
            for node in cluster.nodes.values():
                node.environment |= environment_of(store.config())
            cluster.start()
            wait_saved(cluster, archive)
            early = archive.newest()
            produce(producer_of(cluster), "pairs", [b"late"])
            writer = producer_of(cluster, **{"transactional.id": "writer", "transaction.timeout.ms": 600_000})
            writer.init_transactions(60)
            writer.begin_transaction()
            produce(writer, "pairs", [b"open"])
            wait_saved(cluster, archive)
        newest = archive.newest()
        orders = [newest.chains[one.group_id].pieces[0].name for one in saved_image(newest).topics["orders"].partitions]
        return SimpleNamespace(objects=dict(store.objects), early=early, newest=newest, orders=orders)


@pytest.fixture
def store(saved):
    with ObjectStore() as store:
        store.objects = dict(saved.objects)
        yield store


@contextmanager
def new_nodes(directory, count, store, *flags):
    """They are not started yet, and write to another prefix."""
    cluster = ProcessCluster(directory, count, environment_of(store.config("other")))
    for node in cluster.nodes.values():
        node.flags = ["--restore-from", store.config().url, *flags]
    try:
        yield cluster
        assert cluster.surprises() == []
    finally:
        cluster.stop()


def wait_for_line(node, text):
    wait_until(f"node {node.node} to say '{text}'", lambda: text in node.log.read_text())


def ends_with(node, code, text):
    assert node.process.wait(60) == code, node.log_tail()
    assert text in node.log_tail(1)


def rows_of(cluster, topic):
    return [row for row in json.loads(cluster.nodes[1].get("/admin/cluster/partitions")[1]) if row["topic"] == topic]


def check_restored(cluster, pairs=(b"early", b"late")):
    for topic in ("ticks", "pairs"):
        wait_until("all replicas", lambda topic=topic: all(len(row["isr"]) == len(row["replicas"]) for row in rows_of(cluster, topic)))
    for partition in range(PARTITIONS):
        assert consume(cluster, "orders", len(VALUES), partition) == VALUES
    produce(producer_of(cluster), "pairs", [b"next"])
    assert consume(cluster, "pairs", len(pairs) + 1) == [*pairs, b"next"]
    with group_of(cluster) as group:
        assert group.committed([TopicPartition("orders", 0)], 60)[0].offset == 77


def reads_of(store, name):
    return sum(one.verb == "read" and one.name.endswith(name) and one.status < 300 for one in store.requests)


def test_a_restore_outlasts_throttling_kills_and_lost_disks(tmp_path, saved, store):
    store.fail(503, verb="read", name=saved.orders[0])
    with new_nodes(tmp_path, 4, store) as cluster:
        nodes = cluster.nodes
        for node in nodes.values():
            node.start()
        wait_until("one node to wait", lambda: any("waits for the store" in node.log.read_text() for node in nodes.values()))
        wait_until("the other shares", lambda: len(list(tmp_path.glob("*/data/restore/records"))) == 3)
        assert not any("Complete" in node.log.read_text() for node in nodes.values())
        stuck = next(node for node in nodes.values() if not (node.directory / "data/restore/records").exists())
        lost = next(node for node in nodes.values() if node is not stuck)  # the creator, unless that is stuck
        cluster.stop()
        shutil.rmtree(lost.directory / "data")
        store.objects[f"prefix/backup/manifests/{saved.newest.number + 1:012}"] = b"a newer backup"
        store.recover()
        store.requests.clear()

        flags, stuck.flags = stuck.flags, []
        stuck.start()
        ends_with(stuck, 4, "has an unfinished restore")
        stuck.flags = flags
        cluster.start()
        assert f"Continuing the restore of backup {saved.newest.number}" in nodes[1].log.read_text()
        check_restored(cluster)
        for row in rows_of(cluster, "orders"):
            was_kept = row["replicas"][0] not in (stuck.node, lost.node)
            assert reads_of(store, saved.orders[row["partition"]]) == (0 if was_kept else 1)
        for node in nodes.values():
            data = node.directory / "data"
            assert "Complete up to" in (data / "restored.txt").read_text() and not (data / "restore").exists()
            assert 1 <= len({path.name.split("_")[1] for path in data.glob("wal/orders/*.log")}) <= 2


def test_nodes_without_the_flag_copy_their_replicas_and_create_no_empty_cluster(tmp_path, store):
    with new_nodes(tmp_path, 3, store) as cluster:
        first, second, third = cluster.nodes.values()
        flags = first.flags
        first.flags, third.flags = [], []
        for node in cluster.nodes.values():
            node.start()
        wait_for_line(first, "nodes [2] run with --restore-from")
        wait_for_line(second, "node 1 leads it")
        first.kill()
        first.flags = flags
        first.start()
        cluster.wait_ready()
        check_restored(cluster)
        assert {row["replicas"][0] for row in rows_of(cluster, "orders")} == {1, 2}
        assert sorted(rows_of(cluster, "ticks")[0]["isr"]) == [1, 2, 3]

        second.kill()  # it loses its disk, and nobody has removed the flag
        shutil.rmtree(second.directory / "data")
        second.start()
        ends_with(second, 4, "chronik unregister 2")


def test_a_lost_object_of_one_share_ends_the_restore_of_all(tmp_path, saved, store):
    with new_nodes(tmp_path, 2, store) as cluster:
        first, second = cluster.nodes.values()
        second.environment["CHRONIK_REMOTE_ACCESS_KEY"], key = "wrong", second.environment["CHRONIK_REMOTE_ACCESS_KEY"]
        first.start()
        second.start()
        ends_with(second, 1, "the restore has failed")
        ends_with(first, 1, "node 2: the restore has failed")

        second.environment["CHRONIK_REMOTE_ACCESS_KEY"] = key
        shutil.rmtree(first.directory / "data")
        for name in saved.orders:
            del store.objects[f"prefix/{name}"]
        first.start()
        second.start()
        ends_with(first, 1, "--allow-partial")
        second.kill()
        assert not list(tmp_path.glob("*/data/restored.txt"))

        store.objects |= {f"prefix/{name}": saved.objects[f"prefix/{name}"] for name in saved.orders[1:]}
        first.flags.append("--allow-partial")
        cluster.start()
        for node in (first, second):
            assert "Complete" not in node.log.read_text()
            assert "orders-0: group billing is moved back from offset 77" in (node.directory / "data/restored.txt").read_text()
        assert consume(cluster, "orders", len(VALUES), 1) == VALUES


def test_a_restore_to_an_earlier_time_is_not_repeated_with_another(tmp_path, saved, store):
    with new_nodes(tmp_path, 1, store, "--restore-at", "2020-01-01") as cluster:
        node = cluster.nodes[1]
        node.start()
        ends_with(node, 1, "the oldest is of")
        node.flags[-1] = "teatime"
        node.start()
        ends_with(node, 2, "is not a time")

        node.flags[-1] = str(saved.early.time_ms)
        (node.directory / "data/restored.txt").write_text(f"Restored from {store.config().url} at {saved.early.time_ms}\nAn old report.\n")
        cluster.start()
        assert f"Restoring backup {saved.early.number} of" in node.log.read_text()
        check_restored(cluster, [b"early"])
        node.kill()
        cluster.start()
        assert consume(cluster, "pairs", 2) == [b"early", b"next"]
        node.kill()
        node.flags[-1] = str(saved.newest.time_ms)
        node.start()
        ends_with(node, 4, "has the cluster of another restore")


@pytest.mark.parametrize("left", ["data-worker-3/node.json", "snapshots/snapshot_00000000000000000009.snap", "data/wal/orders/wal_0_0.log"])
def test_files_of_the_old_cluster_are_named_and_kept(tmp_path, store, left):
    with new_nodes(tmp_path, 1, store, "--take-over", "--set", f"cluster.storage.snapshot_dir={tmp_path}/node-1/snapshots") as cluster:
        node = cluster.nodes[1]
        node.flags += ["--set", f"workers.first_port={free_base(range(12))}", "--set", "workers.memory_limit=256MiB"]
        (node.directory / left).parent.mkdir(parents=True)
        (node.directory / left).write_text('{"format_version": 1, "state": "member", "node_id": 1, "directory_id": "old"}')
        node.start()
        ends_with(node, 4, f"there is data in {node.directory / left.partition('/')[0]};")
        assert (node.directory / left).exists() and store.count("write") == 0


@pytest.mark.long
def test_dev_restores_onto_the_workers_of_its_nodes(tmp_path, store):
    cluster = ProcessCluster(tmp_path / "unused", 1)
    node = cluster.nodes[1]
    node.kafka = free_base((*range(3), *range(10, 13), *range(100, 112)))
    node.admin = free_base((*range(3), *range(10, 13)))
    keys = {name: value for name, value in environment_of(store.config()).items() if name.startswith("CHRONIK_REMOTE_")}
    del keys["CHRONIK_REMOTE_URL"], keys["CHRONIK_REMOTE_BACKUP_INTERVAL"]
    flags = ["--nodes", "2", "--workers", "2", "--data-dir", tmp_path / "dev", "--kafka-port", str(node.kafka), "--admin-port", str(node.admin)]
    command = [*chronik.program(), "dev", *flags, "--format", "json", "--restore-from", store.config().url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | keys) as node.process:
        try:
            assert node.process.stdout.readline()
            check_restored(cluster)
            assert len({row["replicas"][0] for row in rows_of(cluster, "orders")}) == 4
            for topic in ("pairs", "ticks"):
                assert sorted(broker % WORKER_STRIDE for broker in rows_of(cluster, topic)[0]["replicas"]) == [1, 2]
        finally:
            node.terminate(60)


def with_workers(node, count):
    node.flags += ["--workers", str(count), "--set", f"workers.first_port={free_base(range(9))}", "--set", "workers.api_port=0"]
    node.forked = False


@pytest.mark.long
def test_the_last_release_with_workers_is_restored_onto_workers(tmp_path):
    with ObjectStore() as store, ExitStack() as running:
        archive = Archive(open_bucket(store.config()))
        old = ProcessCluster(tmp_path / "old", 1, environment_of(store.config()))
        old.nodes[1].program = older_version(tmp_path / "release", LAST_RELEASE)
        with_workers(old.nodes[1], 2)
        with running:
            running.callback(old.nodes[1].terminate, 60)  # the workers outlive a killed supervisor
            old.start()
            wait_until("both workers", lambda: make_topic(old, "ticks", replicas=2))
            make_topic(old, "orders", 2, replicas=1)
            for partition in range(2):
                produce(producer_of(old), "orders", VALUES, partition)
            wait_saved(old, archive)

        new = replacing(tmp_path / "new", 1, store.config())
        node = new.nodes[1]
        with_workers(node, 2)
        held = archive.newest().chains[saved_image(archive.newest()).topics["orders"].partitions[0].group_id].pieces[-1].name
        store.fail(503, verb="read", name=held)
        running.callback(node.terminate, 60)
        node.start()
        wait_for_line(node, "waits for the store")
        node.kill()
        store.recover()
        node.flags[node.flags.index("--workers") + 1] = "3"
        node.start()
        ends_with(node, 2, "began this restore with 2")
        node.flags[node.flags.index("--workers") + 1] = "2"
        new.start()
        assert "Complete up to" in node.log.read_text()
        assert [consume(new, "orders", len(VALUES), partition) for partition in range(2)] == [VALUES] * 2
        assert sorted(row["replicas"] for row in rows_of(new, "orders")) == [[1], [1 + WORKER_STRIDE]]
        assert len(rows_of(new, "ticks")[0]["replicas"]) == 2
        wait_saved(new, archive)
        assert new.surprises() == []


@pytest.mark.long
def test_workers_continue_the_backup_of_the_last_release_and_restore_a_topic_from_it(tmp_path):
    with ObjectStore() as store, ExitStack() as running:
        archive = Archive(open_bucket(store.config()))
        cluster = ProcessCluster(tmp_path / "nodes", 1, environment_of(store.config()))
        node = cluster.nodes[1]
        current = node.program
        node.program = older_version(tmp_path / "release", LAST_RELEASE)
        with_workers(node, 2)
        running.callback(node.terminate, 60)
        cluster.start()
        wait_until("both workers", lambda: make_topic(cluster, "ticks", replicas=2))
        make_topic(cluster, "orders", 2, replicas=1)
        for partition in range(2):
            produce(producer_of(cluster), "orders", VALUES, partition)
        wait_saved(cluster, archive)
        node.terminate(60)
        older = archive.newest()

        node.program = current
        cluster.start()
        wait_until("the upgrade to be finalized", lambda: administer(cluster, "upgrade", "finalize", "--yes").returncode == 0)
        for partition in range(2):
            produce(producer_of(cluster), "orders", [b"later"], partition)
        ctl(cluster, "backup now")
        assert archive.newest().history == older.history
        ctl(cluster, f"backup restore orders --at {older.time_ms} --as before")
        ctl(cluster, "backup restore orders --as after")
        for topic, values in (("before", VALUES), ("after", [*VALUES, b"later"])):
            assert [consume(cluster, topic, len(values), partition) for partition in range(2)] == [values] * 2
        assert [row["end_offset"] for row in json.loads(ctl(cluster, "topic describe before --format json"))["partitions"]] == [len(VALUES)] * 2
        assert cluster.surprises() == []
