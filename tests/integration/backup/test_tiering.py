"""Real clients read a tiered topic across kill -9, an outage of the bucket, a move, a full disk and damaged objects."""

import json
import os
import signal
import subprocess
import time
from contextlib import closing

import psutil
import pytest
from confluent_kafka import Consumer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

import chronik
from broker.partition.partition import EARLIEST_LOCAL
from broker.remote.bucket import open_bucket
from chronik._kafka.client.administration.offsets import list_offsets
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.support.buckets import TIERED, VALUES, wait_tier
from tests.integration.support.clients import consume, disk_bytes, make_topic, produce, producer_of, reassign
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

SMALL = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1", "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1"}


@pytest.mark.slow
def test_records_survive_a_kill_an_outage_and_a_move(tmp_path, request):
    remote = request.getfixturevalue("minio")
    (server,) = [one for one in psutil.Process().children() if one.name() == "minio" and remote.endpoint.removeprefix("http://") in one.cmdline()]
    keys = {f"CHRONIK_REMOTE_{name.upper()}": getattr(remote, name) for name in ("url", "endpoint", "region", "access_key", "secret_key")}
    with ProcessCluster(tmp_path, environment={**SMALL, **keys, "AWS_EC2_METADATA_DISABLED": "true"}) as cluster:
        make_topic(cluster, "clicks", replicas=2, settings={**TIERED, "local.retention.bytes": "1"})
        writer = producer_of(cluster, **{"transactional.id": "writer"})
        writer.init_transactions(60)
        for values, end in (([bytes(10_000)] * 250, writer.abort_transaction), (VALUES[:300], writer.commit_transaction)):
            writer.begin_transaction()
            produce(writer, "clicks", values)
            end(60)
        wait_tier(cluster, "local_start_offset", 300)

        server.send_signal(signal.SIGSTOP)
        moment, producer = int(time.time() * 1000), producer_of(cluster)
        offsets = produce(producer, "clicks", VALUES[300:800])
        wait_tier(cluster, "pending_bytes", 2 << 20)
        leader = cluster.nodes[cluster.wait_leader("clicks")]
        leader.kill()
        leader.start()
        cluster.wait_ready()
        last = produce(producer, "clicks", VALUES[800:])[-1]
        with closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "tail", "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition("clicks", 0, 0)])
            assert consumer.poll(2) is None  # no error either
            consumer.assign([TopicPartition("clicks", 0, last)])
            assert consumer.poll(WAIT_S).value() == VALUES[-1]
        server.send_signal(signal.SIGCONT)
        wait_tier(cluster, "local_start_offset", 1200)

        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        (new,) = {1, 2, 3} - set(admin.list_topics("clicks", 30).topics["clicks"].partitions[0].replicas)
        reassign(cluster, "clicks", {0: [new]})
        cluster.wait_leader("clicks", node=new)
        assert disk_bytes(cluster.nodes[new], "clicks") < 5 << 20
        assert consume(cluster, "clicks", 1200, seconds=30) == VALUES
        with closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "seeker"})) as consumer:
            assert consumer.offsets_for_times([TopicPartition("clicks", 0, moment)], 30)[0].offset == offsets[0]
        assert "problems: 0" in ctl(cluster, "remote verify clicks")
        dump = [*chronik.program(), "debug", "wal-dump", "--path", f"{remote.url}/topics", "--to", "offset:0"]
        assert "'first_offset': 0" in subprocess.check_output(dump, env=os.environ | keys, text=True)
        assert 'chronik_remote_bytes{topic="clicks"}' in cluster.nodes[new].get("/metrics")[1]

        admin.delete_topics(["clicks"])["clicks"].result(WAIT_S)
        wait_until("the objects to be deleted", lambda: not open_bucket(remote).list("topics"))
        assert cluster.surprises() == []


@pytest.mark.area("jobs")
def test_a_full_disk_gives_up_uploaded_records_and_damage_is_named(tmp_path):
    with ProcessCluster(tmp_path, 1, {**SMALL, "CHRONIK_REMOTE_URL": f"file://{tmp_path}/bucket"}, faulty_disks=True) as cluster:
        node, producer = cluster.nodes[1], producer_of(cluster)
        make_topic(cluster, "clicks", replicas=1, settings=TIERED)
        producer.produce("clicks", VALUES[0], timestamp=int(time.time() * 1000) + 600_000)
        produce(producer, "clicks", VALUES[1:600])
        wait_tier(cluster, "uploaded_offset", 400)
        assert json.loads(ctl(cluster, "remote status clicks --format json"))["partitions"][0]["local_start_offset"] == 0
        node.faults(free_bytes=1 << 20)
        wait_tier(cluster, "local_start_offset", 400)
        wait_until("files to be deleted", lambda: disk_bytes(node, "clicks") < 4 << 20)
        node.faults(free_bytes=None)

        first = min((tmp_path / "bucket").glob("topics/*/*/0/*/*"))
        whole = first.read_bytes()
        first.write_bytes(whole[:500] + b"!" + whole[501:])
        assert f"{first.name} is damaged" in ctl(cluster, "remote verify", code=1)
        first.unlink()
        assert first.name in ctl(cluster, "remote verify", code=1)

        def reported():
            assert consume(cluster, "clicks", 1, seconds=1) == []
            return first.name in node.get("/health")[1]

        wait_until("health to name the object", reported)
        first.write_bytes(whole)
        assert consume(cluster, "clicks", 600) == VALUES[:600]
        ctl(cluster, "config set group workers share.auto.offset.reset=earliest")
        with closing(ShareConsumer({"bootstrap.servers": cluster.bootstrap, "group.id": "workers"})) as worker:
            worker.subscribe(["clicks"])
            jobs = []
            wait_until("all jobs", lambda: jobs.extend(one.value() for one in worker.poll(0.5)) or len(jobs) >= 600)
        assert sorted(jobs) == VALUES[:600]
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        (newest,) = admin.list_offsets({TopicPartition("clicks", 0): OffsetSpec.max_timestamp()}).values()
        assert newest.result(WAIT_S).offset == 0
        (deleted,) = admin.delete_records([TopicPartition("clicks", 0, 600)]).values()
        deleted.result(WAIT_S)
        wait_until("the objects to be deleted", lambda: not list(first.parent.iterdir()))


def test_the_broker_for_tests_has_a_bucket(kafka):
    kafka.create_topic("clicks", config={**TIERED, "local.retention.bytes": 1})
    for at in range(0, 300, 50):
        kafka.produce("clicks", *VALUES[at : at + 50])
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client:
        kafka.wait_for(lambda: list_offsets(client, {("clicks", 0): EARLIEST_LOCAL})["clicks", 0])
    assert [record.value for record in kafka.records("clicks", 300)] == VALUES[:300]


@pytest.mark.long
def test_a_mirror_copies_between_buckets_and_tiering_can_be_switched_off(tmp_path):
    def cluster(name):
        return ProcessCluster(tmp_path / name, 1, {**SMALL, "CHRONIK_REMOTE_URL": f"file://{tmp_path}/{name}-bucket"})

    def status():
        return json.loads(ctl(target, "remote status clicks --format json"))["partitions"][0]

    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    with cluster("old") as source, cluster("new") as target:
        make_topic(source, "clicks", replicas=1, settings={**TIERED, "local.retention.bytes": "1"})
        produce(producer_of(source), "clicks", VALUES[:700])
        wait_tier(source, "local_start_offset", 500)
        admin = AdminClient({"bootstrap.servers": source.bootstrap})
        (deleted,) = admin.delete_records([TopicPartition("clicks", 0, 50)]).values()
        deleted.result(WAIT_S)
        ctl(target, f"mirror create old --from {source.bootstrap}")
        wait_until("the copy", lambda: "clicks" in ctl(target, "topic list"))
        ctl(target, "config set topic clicks remote.storage.enable=true local.retention.bytes=1")
        wait_tier(target, "local_start_offset", 400)
        ctl(target, "mirror verify old")
        ctl(target, "mirror promote old --yes --quiet-for 1ms")
        assert consume(target, "clicks", 650) == VALUES[50:700]

        ctl(target, "config set topic clicks remote.log.copy.disable=true")
        produce(producer_of(target), "clicks", VALUES[700:])
        wait_tier(target, "pending_bytes", 3 << 20)
        assert status()["paused"] == "remote.log.copy.disable is true" and status()["uploaded_offset"] <= 700
        ctl(target, "config set topic clicks remote.storage.enable=false")
        assert consume(target, "clicks", 1150) == VALUES[50:]
        start = status()["local_start_offset"]
        first = min((tmp_path / "new-bucket").glob("topics/*/*/0/*/*"))
        ctl(target, "config set topic clicks remote.log.delete.on.disable=true")
        wait_until("the objects to be deleted", lambda: not first.exists())
        assert consume(target, "clicks", 1200 - start) == VALUES[start:]
        assert target.surprises() == []
