"""All disks of a real cluster are lost, and new nodes begin with its continuous backup."""

import json
import re
import shutil
import subprocess
from contextlib import closing

import pytest
from confluent_kafka import ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource

import chronik
from broker.backup.archive import Archive
from broker.backup.restore.cluster.metadata import saved_image
from broker.config import RemoteConfig
from broker.remote.bucket import open_bucket
from tests.integration.support.buckets import GROUPS, TIERED, VALUES, group_of, restoring, wait_saved, wait_tier
from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.ports import free_base

pytestmark = pytest.mark.slow

REGISTRY_PORT = "CHRONIK_SCHEMA_REGISTRY_PORT"


@pytest.mark.parametrize("store", [pytest.param("directory", marks=pytest.mark.long), "minio"])
def test_a_cluster_returns_after_the_loss_of_all_disks(tmp_path, request, store):
    remote, keys = RemoteConfig(url=f"file://{tmp_path}/bucket"), {}
    if store == "minio":
        remote = request.getfixturevalue("minio")
        keys = {f"CHRONIK_REMOTE_{name.upper()}": getattr(remote, name) for name in ("endpoint", "region", "access_key", "secret_key")}
    archive = Archive(open_bucket(remote))
    values = [b"%5000d" % number for number in range(600)]
    saving = {**GROUPS, **keys, "CHRONIK_REMOTE_URL": remote.url, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1s"}
    with ProcessCluster(tmp_path / "old", environment=saving) as cluster:
        make_topic(cluster, "ticks")
        make_topic(cluster, "orders", 2, settings={"segment.bytes": "1048576"})
        produce(producer_of(cluster), "orders", values[:300])
        with group_of(cluster) as group:
            group.commit(offsets=[TopicPartition("orders", 0, 123)], asynchronous=False)
            writer = producer_of(cluster, **{"transactional.id": "writer", "transaction.timeout.ms": 600_000})
            writer.init_transactions(60)
            for value, end in ((b"aborted", writer.abort_transaction), (b"committed", writer.commit_transaction), (b"open", writer.flush)):
                writer.begin_transaction()
                produce(writer, "orders", [value], 1)
                end(60)
            writer.send_offsets_to_transaction([TopicPartition("orders", 0, 200)], group.consumer_group_metadata(), 60)
        wait_saved(cluster, archive)
        archive.bucket.delete([gone := min(archive.newest().chains.values(), key=lambda chain: -chain.end_offset).pieces[0].name])
        assert gone in ctl(cluster, "remote verify", code=1)
        wait_until("the repair", lambda: "problems: 0" in ctl(cluster, "remote verify"))
        wait_until("a good status", lambda: "Backup: complete up to" in ctl(cluster, "remote status"))
        cluster.nodes[1].kill()
        produce(producer_of(cluster), "orders", values[300:])
        wait_saved(cluster, archive)
        assert cluster.surprises() == []
    shutil.rmtree(tmp_path / "old")
    objects = archive.bucket.list()

    with restoring(tmp_path / "new", 3, remote.url, keys) as cluster:
        first = cluster.nodes[1]
        assert "Complete up to" in first.log.read_text()
        wait_until("all replicas", lambda: all(len(one["isr"]) == 3 for one in json.loads(first.get("/admin/cluster/partitions")[1])))
        first.kill()
        assert consume(cluster, "orders", 600) == values
        first.start()
        cluster.wait_ready()
        assert produce(producer_of(cluster), "orders", [b"next"]) == [600]
        writer = producer_of(cluster, **{"transactional.id": "writer"})
        writer.init_transactions(60)
        writer.begin_transaction()
        produce(writer, "orders", [b"later"], 1)
        writer.commit_transaction(60)
        assert consume(cluster, "orders", 2, 1) == [b"committed", b"later"]
        with group_of(cluster) as group:
            assert group.committed([TopicPartition("orders", 0)], 60)[0].offset == 123
        admin, resource = AdminClient({"bootstrap.servers": cluster.bootstrap}), ConfigResource("topic", "orders")
        assert admin.describe_configs([resource])[resource].result(WAIT_S)["segment.bytes"].value == "1048576"
        first.kill()  # it loses its disk, and nobody has removed the flags
        shutil.rmtree(first.directory / "data")
        first.flags.append("--take-over")
        first.start()
        assert first.process.wait(60) == 2 and "nothing is restored" in first.log_tail()
        assert cluster.surprises() == []
    assert archive.bucket.list() == objects

    gone = max(archive.newest().object_names())
    archive.bucket.delete([gone])
    node = restoring(tmp_path / "broken", 1, remote.url, keys).nodes[1]
    try:
        node.start()
        assert node.process.wait(60) == 1
        assert gone in node.log_tail() and "Complete" not in node.log_tail() and "--allow-partial" in node.log_tail()
        node.flags = []
        node.start()
        assert node.process.wait(60) == 4
        node.flags = ["--restore-from", remote.url, "--allow-partial", "--take-over"]
        node.start()
        assert node.process.wait(60) == 2 and "does not go with" in node.log_tail()
    finally:
        node.kill()


@pytest.mark.long
def test_a_partial_restore_serves_all_that_it_does_not_name(tmp_path):
    url = f"file://{tmp_path}/bucket"
    archive = Archive(open_bucket(RemoteConfig(url=url)))
    environment = {**GROUPS, "CHRONIK_REMOTE_URL": url, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1s"}
    with ProcessCluster(tmp_path / "old", 1, environment | {"CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "500"}) as cluster:
        for topic in ("ticks", "orders"):
            make_topic(cluster, topic, replicas=1)
        make_topic(cluster, "clicks", replicas=1, settings={**TIERED, "local.retention.bytes": "1"})
        for part in range(3):  # each becomes at least one object
            produce(producer_of(cluster), "clicks", VALUES[400 * part : 400 * (part + 1)])
            wait_tier(cluster, "local_start_offset", 400 * part + 100)
        produce(producer_of(cluster), "orders", [b"kept"])
        wait_saved(cluster, archive)
        produce(producer_of(cluster), "orders", [b"lost"])
        wait_saved(cluster, archive)
        with group_of(cluster) as group:
            group.commit(offsets=[TopicPartition("orders", 0, 2)], asynchronous=False)
        wait_saved(cluster, archive)
    manifest = archive.newest()
    piece = manifest.chains[saved_image(manifest).topics["orders"].partitions[0].group_id].pieces[-1]
    data = bytearray(archive.bucket.get(piece.name))
    data[piece.position] ^= 1
    archive.bucket.put(piece.name, bytes(data))
    sorted((tmp_path / "bucket").glob("topics/*/*/0/*/*"))[1].write_bytes(b"cut")
    objects = archive.bucket.list()

    cluster = restoring(tmp_path / "new", 2, url, environment | {"CHRONIK_REMOTE_URL": f"file://{tmp_path}/other"})
    cluster.nodes[1].flags.append("--allow-partial")
    with cluster:
        report = (cluster.nodes[1].directory / "data" / "restored.txt").read_text()
        assert report in cluster.nodes[1].log.read_text() and "orders-0: offsets 1 to 1 are lost" in report and "Complete" not in report
        ranges = re.findall(r"clicks-0: offsets (\d+) to (\d+) are lost", report)
        kept = [value for offset, value in enumerate(VALUES) if not any(int(first) <= offset <= int(last) for first, last in ranges)]
        assert ranges and kept[0] == VALUES[0] and consume(cluster, "clicks", len(kept)) == kept
        with group_of(cluster) as group:
            assert group.committed([TopicPartition("orders", 0)], 60)[0].offset == 1
        assert produce(producer_of(cluster), "orders", [b"next"]) == [1]
        assert consume(cluster, "orders", 2) == [b"kept", b"next"]
        wait_saved(cluster, Archive(open_bucket(RemoteConfig(url=f"file://{tmp_path}/other"))))
        assert "problems: 0" in ctl(cluster, "remote verify")
        assert cluster.surprises() == []
    assert archive.bucket.list() == objects


def registry_port(directory):
    """`dev` chooses it."""
    return re.search(r"schema_registry_port = (\d+)", next(directory.rglob("*.toml")).read_text())[1]


def with_registry(cluster, line, stdin=None):
    return ctl(cluster, line, stdin, REGISTRY=f"127.0.0.1:{cluster.nodes[1].environment[REGISTRY_PORT]}")


def take_jobs(cluster, count):
    found = []
    with closing(ShareConsumer({"bootstrap.servers": cluster.bootstrap, "group.id": "workers"})) as worker:
        worker.subscribe(["jobs"])
        wait_until("jobs", lambda: found.extend(job.value() for job in worker.poll(0.2)) or len(found) >= count)
        worker.commit_sync()
    return found


@pytest.mark.long
def test_a_rehearsal_beside_the_cluster_has_its_state(tmp_path):
    url, views = f"file://{tmp_path}/bucket", ("quota list", "schema get orders-value")
    environment = {**GROUPS, REGISTRY_PORT: str(free_base((0,))), "CHRONIK_REMOTE_URL": url, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1s"}
    environment |= {"CHRONIK_KAFKA__LOG_CLEANER_BACKOFF_MS": "500", "CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "500"}
    with ProcessCluster(tmp_path / "old", 1, environment) as cluster:
        for topic in ("ticks", "jobs", "table --config cleanup.policy=compact --config segment.ms=500 --config min.cleanable.dirty.ratio=0.01"):
            with_registry(cluster, f"topic create {topic}")
        with_registry(cluster, "config set group workers share.auto.offset.reset=earliest")
        with_registry(cluster, "quota set producer_byte_rate=10MiB --for-user ann")
        with_registry(cluster, "schema register orders-value -", '"string"')

        def compacted():
            with_registry(cluster, "produce table --json", '{"key": "a", "value": "new"}\n')
            return "old" not in with_registry(cluster, "consume table")

        with_registry(cluster, "produce table --json", '{"key": "b", "value": "kept"}\n')
        for _ in range(5):
            with_registry(cluster, "produce table --json", '{"key": "a", "value": "old"}\n')
        wait_until("a compaction", compacted)
        make_topic(cluster, "clicks", replicas=1, settings={**TIERED, "local.retention.bytes": "1"})
        produce(producer_of(cluster), "clicks", VALUES[:500])
        wait_tier(cluster, "local_start_offset", 300)
        produce(producer_of(cluster), "jobs", [b"done"])
        assert take_jobs(cluster, 1) == [b"done"]
        produce(producer_of(cluster), "jobs", [b"waiting"])
        wait_saved(cluster, Archive(open_bucket(RemoteConfig(url=url))))

        copy = ProcessCluster(tmp_path / "unused", 1)
        node = copy.nodes[1]
        node.kafka, node.admin = free_base((0, 1)), free_base((0, 1))
        ports = ["--kafka-port", str(node.kafka), "--admin-port", str(node.admin)]
        command = [*chronik.program(), "dev", "--nodes", "1", "--data-dir", tmp_path / "dev", "--format", "json", "--restore-from", url, *ports]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as node.process:
            try:
                node.wait_ready()
                node.environment[REGISTRY_PORT] = registry_port(tmp_path / "dev")
                assert [with_registry(copy, view) for view in views] == [with_registry(cluster, view) for view in views]
                table = map(json.loads, with_registry(copy, "consume table --format json").splitlines())
                assert {row["key"]: row["value"] for row in table} == {"a": "new", "b": "kept"}
                assert take_jobs(copy, 1) == [b"waiting"]
                assert consume(copy, "clicks", 500) == VALUES[:500]
            finally:
                node.terminate()

        gone = min((tmp_path / "bucket").glob("topics/*/*/0/*/*"))
        gone.unlink()
        with pytest.raises(AssertionError, match=f"restore has failed: clicks-0.*{gone.name}"), restoring(tmp_path / "broken", 1, url, {}):
            pass

        (tmp_path / "bucket").rename(tmp_path / "away")
        (tmp_path / "bucket").touch()
        produce(producer_of(cluster), "ticks", [b"unsaved"])
        wait_until("the warning", lambda: "no backup for" in cluster.nodes[1].get("/health")[1])
        assert "no backup for" in ctl(cluster, "remote status", code=1)
        (tmp_path / "bucket").unlink()
        (tmp_path / "away").rename(tmp_path / "bucket")
        wait_until("the next backup", lambda: "no backup for" not in cluster.nodes[1].get("/health")[1])
