"""Real clients and nodes across the loss of all disks: random steps against a model, a busy exactly-once job, and copies of a cluster."""

import random
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from copy import deepcopy
from dataclasses import replace
from uuid import uuid4

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient

from broker.backup.archive import Archive
from broker.config import RemoteConfig
from broker.remote.bucket import open_bucket
from tests.integration.support.buckets import TIERED, VALUES, environment_of, group_of, replacing, wait_saved, wait_tier
from tests.integration.support.clients import ADMIN, QUIET, BackgroundProgram, consume, make_topic, produce, producer_of, wait_applied
from tests.integration.support.commands import ctl
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

KINDS = {
    "plain": {},
    "tiered": {**TIERED, "segment.ms": "500"},
    "table": {"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "100"},
}


def read(cluster, topic, partition=0):
    """All committed records, as (offset, key, value)."""
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, **QUIET}
    found = []
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        while (record := consumer.poll(60)).error() is None:
            found.append((record.offset(), record.key(), record.value()))
        assert record.error().code() == KafkaError._PARTITION_EOF
    return found


class User:
    """`records` and `offsets` are the model: the committed records of each topic, and the group's position in it. `moments`: both, by time."""

    def __init__(self, rng):
        self.rng, self.records, self.offsets = rng, {name: [] for name in KINDS}, {}
        self.moments = {}

    def mark(self, _topic=None):
        ctl(self.cluster, "backup now")
        self.moments[time.time_ns() // 1_000_000] = deepcopy((self.records, self.offsets))

    def go_back(self):
        """To any moment, also one that an earlier restore has undone."""
        time_ms = self.rng.choice(list(self.moments)[:-1])
        self.records, self.offsets = deepcopy(self.moments[time_ms])
        return ["--restore-at", str(time_ms)]

    def connect(self, cluster):
        self.cluster, self.producer, self.writer = cluster, producer_of(cluster), None

    def send(self, producer, topic):
        sent = []
        for _ in range(self.rng.randrange(1, 20)):
            value = None if topic == "table" and self.rng.random() < 0.3 else self.rng.randbytes(self.rng.choice((10, 30_000)))
            producer.produce(topic, value, b"%d" % self.rng.randrange(8), 0, on_delivery=lambda *result: sent.append(result))
        assert producer.flush(60) == 0 and not any(error for error, _ in sent)
        return [(one.offset(), one.key(), one.value()) for _, one in sent]

    def write(self, topic):
        self.records[topic] += self.send(self.producer, topic)

    def position(self, topic):
        return TopicPartition(topic, 0, self.rng.choice([0, *(offset for offset, _, _ in self.records[topic])]))

    def commit(self, topic):
        with group_of(self.cluster) as group:
            group.commit(offsets=[position := self.position(topic)], asynchronous=False)
        self.offsets[topic] = position.offset

    def transact(self, topic):
        if self.writer is None:
            self.writer = producer_of(self.cluster, **{"transactional.id": "writer"})
            self.writer.init_transactions(60)
        self.writer.begin_transaction()
        sent = {name: self.send(self.writer, name) for name in self.rng.sample(list(KINDS), 2)}
        with group_of(self.cluster) as group:
            self.writer.send_offsets_to_transaction([position := self.position(topic)], group.consumer_group_metadata(), 60)
        if self.rng.random() < 0.4:
            self.writer.abort_transaction(60)
            return
        self.writer.commit_transaction(60)
        self.offsets[topic] = position.offset
        for name, records in sent.items():
            self.records[name] += records

    def recreate(self, topic):
        admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap, **ADMIN})
        admin.delete_topics([topic])[topic].result(60)
        wait_applied(self.cluster)
        make_topic(self.cluster, topic, 1, len(self.cluster.nodes), KINDS[topic])
        self.records[topic] = []
        self.offsets.pop(topic, None)
        self.connect(self.cluster)

    def compact(self, _topic):
        self.write("table")
        first = self.records["table"][0]
        self.producer.produce(
            "table", b"newer", first[1], 0, on_delivery=lambda _, one: self.records["table"].append((one.offset(), first[1], b"newer"))
        )
        assert self.producer.flush(60) == 0
        wait_until("a compaction", lambda: first not in read(self.cluster, "table"))

    def check(self):
        def table(records):
            return {key: record for key, record in {one[1]: one for one in records}.items() if record[2] is not None}

        for topic, records in self.records.items():
            found = read(self.cluster, topic)
            assert (set(found) <= set(records) and table(found) == table(records)) if topic == "table" else found == records, topic
        with group_of(self.cluster) as group:
            found = group.committed([TopicPartition(topic, 0) for topic in KINDS], 60)
        assert {one.topic: one.offset for one in found if one.offset >= 0} == self.offsets


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_random_steps_survive_the_loss_of_all_disks_again_and_again(tmp_path, seed):
    rng, remote = random.Random(seed), RemoteConfig(url=f"file://{tmp_path}/bucket")
    user, cluster = User(rng), ProcessCluster(tmp_path / "nodes", 1, environment_of(remote))
    steps = [*[user.write, user.transact] * 3, user.commit, user.commit, user.recreate, user.compact, user.mark]
    for life, nodes in enumerate((*rng.sample((1, 3), 2), 1, 0)):
        with cluster:
            for topic, settings in ({"ticks": {}} | KINDS).items() if life == 0 else ():
                make_topic(cluster, topic, 1, 1, settings)
            user.connect(cluster)
            user.check()
            for _ in range(2):
                for step in rng.choices(steps, k=6 if nodes else 0):
                    step(rng.choice(list(KINDS)))
                user.mark()
            assert cluster.surprises() == []
        shutil.rmtree(tmp_path / "nodes")
        cluster = replacing(tmp_path / "nodes", nodes or 1, remote)
        earlier = user.go_back() if life in (1, 2) else []
        for node in cluster.nodes.values():
            node.flags += earlier


JOBS = """
import itertools, os, sys, threading
from confluent_kafka import Consumer, Producer, TopicPartition

settings = {"bootstrap.servers": sys.argv[1], "log_level": 0}
group = Consumer({**settings, "group.id": "billing"})

def work(job):
    writer = Producer({**settings, "transactional.id": f"job-{job}", "linger.ms": 0})
    writer.init_transactions(60)
    for number in itertools.count(1):
        writer.begin_transaction()
        for partition in range(3):
            writer.produce("ledger", b"%d" % number, b"%d" % job, partition)
        writer.send_offsets_to_transaction([TopicPartition("ledger", job, number)], group.consumer_group_metadata(), 60)
        writer.commit_transaction(60)
        os.write(1, b"%d" % job)

for job in range(3):
    threading.Thread(target=work, args=(job,)).start()
"""
"""Prints the number of a job for each of its commits. It needs a process that can be killed: librdkafka may never return once all nodes are dead."""


def test_no_transaction_of_a_busy_job_is_torn(tmp_path, request):
    remote = replace(request.getfixturevalue("minio"), url=f"s3://test/{uuid4().hex}")
    archive = Archive(open_bucket(remote))

    def confirmed():
        printed = jobs.output.read_text()
        return [printed.count(str(job)) for job in range(3)]

    with ProcessCluster(tmp_path / "old", 3, environment_of(remote)) as cluster:
        make_topic(cluster, "ledger", 3)
        with BackgroundProgram(cluster, tmp_path, sys.executable, "-c", JOBS, cluster.bootstrap) as jobs:
            wait_until("transactions", lambda: min(confirmed()) > 20 and archive.newest())
            saved, number = confirmed(), archive.newest().number
            wait_until("backups under load", lambda: archive.newest().number > number + 5)
            assert all(now > before for now, before in zip(confirmed(), saved, strict=True))
            assert any("chronik_backup_age_seconds" in node.get("/metrics")[1] for node in cluster.nodes.values())
            cluster.stop()
    assert cluster.surprises() == []
    shutil.rmtree(tmp_path / "old")

    with replacing(tmp_path / "new", 2, remote) as cluster, group_of(cluster) as group:
        partitions = [read(cluster, "ledger", partition) for partition in range(3)]
        for job, position in enumerate(group.committed([TopicPartition("ledger", job) for job in range(3)], 60)):
            assert position.offset >= saved[job]
            for records in partitions:
                assert [int(value) for _, key, value in records if int(key) == job] == list(range(1, position.offset + 1))


def test_neither_a_copy_nor_a_replaced_cluster_changes_the_bucket(tmp_path):
    remote = RemoteConfig(url=f"file://{tmp_path}/bucket")
    archive = Archive(open_bucket(remote))

    def check_locked_out(cluster, reason):
        expired = time.time() + 2
        wait_until("the pins to expire", lambda: time.time() > expired)
        ctl(cluster, "config set topic clicks retention.ms=1")
        wait_until("the refusal", lambda: reason in cluster.nodes[1].get("/health")[1])
        wait_until("a failed deletion", lambda: "nothing is written" in cluster.nodes[1].get("/admin/remote")[1])

    with ExitStack() as stack:
        briefly = {"CHRONIK_REMOTE_BACKUP_KEEP": "2s"}  # the backups pin the tiered objects, even for a cluster that makes none
        original = stack.enter_context(ProcessCluster(tmp_path / "original", 1, environment_of(remote) | briefly))
        make_topic(original, "ticks", replicas=1)
        make_topic(original, "clicks", replicas=1, settings={**TIERED, "local.retention.bytes": "1"})
        produce(producer_of(original), "clicks", VALUES[:500])
        wait_tier(original, "local_start_offset", 300)
        wait_saved(original, archive)
        original.nodes[1].terminate()
        subprocess.run(["cp", "-a", tmp_path / "original", tmp_path / "copy"], check=True)
        objects = archive.bucket.list()

        without_backup = environment_of(remote) | {"CHRONIK_REMOTE_BACKUP_INTERVAL": "0"}  # so that it would delete at once
        with ProcessCluster(tmp_path / "copy", 1, without_backup) as copy:
            check_locked_out(copy, "other addresses")
        assert archive.bucket.list() == objects

        original.nodes[1].environment = without_backup
        original.start()
        new = replacing(tmp_path / "new", 1, remote)
        new.nodes[1].environment = {**new.nodes[1].environment, **briefly, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"}
        stack.enter_context(new)
        assert "is complete up to" in ctl(new, "backup now")
        check_locked_out(original, "has taken it over")
        assert consume(new, "clicks", 500) == VALUES[:500]
        assert "problems: 0" in ctl(new, "remote verify")

        assert "This cluster owns" in ctl(original, "remote take-over --yes")
        wait_until("the deletion", lambda: not archive.bucket.list("topics"))
        assert original.surprises() == new.surprises() == []
