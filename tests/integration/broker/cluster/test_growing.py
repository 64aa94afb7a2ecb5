"""A cluster that has grown from one node to three survives the loss of the first."""

import json

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from typer.testing import CliRunner

from cli.ctl.app import app
from tests.integration.support.commands import administer
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow

SMALL = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "2", "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "2"}


def test_groups_transactions_and_mended_topics_survive(tmp_path):
    cluster = ProcessCluster(tmp_path, environment=SMALL)
    try:
        first, *others = cluster.nodes.values()
        admin, kafka = f"--admin {first.host}:{first.admin}", f"-b {first.host}:{first.kafka}"

        def succeed(line):
            done = administer(cluster, *line.split())
            assert done.returncode == 0, done.stderr + done.stdout
            return done

        def write(node):
            producer = Producer({"bootstrap.servers": f"{node.host}:{node.kafka}", "transactional.id": "till"})
            producer.init_transactions(60)
            producer.begin_transaction()
            producer.produce("orders", b"tea")
            producer.commit_transaction(60)

        def copied():
            rows = json.loads(first.get("/admin/cluster/partitions")[1])
            return [len(row["isr"]) for row in rows if row["topic"].startswith("__")] == [3] * 5

        first.start(CHRONIK_SEED_NODES=json.dumps(json.loads(first.seeds)[:1]))
        first.wait_ready()
        assert succeed(f"topic create orders --replicas 1 {kafka}").stderr == ""
        write(first)
        succeed(f"group reset billing --topic orders --to-offset 1 {kafka}")
        for node in others:
            node.start()
        cluster.wait_ready()
        wait_until("three copies of the internal topics", copied)

        assert "topic pair does not survive" in succeed(f"topic create pair --replicas 2 {kafka}").stderr
        assert succeed(f"topic create safe --replicas 3 {kafka}").stderr == ""
        remedy = "reassign --replicas 3 orders pair"
        assert f"chronik {remedy}\n" in succeed(f"status --wait healthy {admin}").stdout
        assert f"chronik {remedy}\n" in CliRunner().invoke(app, f"doctor {admin}").stdout
        succeed(f"{remedy} {admin}")
        assert json.loads(succeed(f"status --wait healthy --format json {admin}").stdout)["topics_at_risk"] == []

        first.kill()
        write(others[0])
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "billing"})
        try:
            assert consumer.committed([TopicPartition("orders", 0)], 60)[0].offset == 1
        finally:
            consumer.close()
    finally:
        cluster.stop()
