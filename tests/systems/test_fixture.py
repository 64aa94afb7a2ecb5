"""The pytest plugin and its faults, with real clients."""

import subprocess
import sys

import psutil
import pytest
from confluent_kafka import Producer
from kafka import KafkaConsumer, KafkaProducer

from chronik import _processes

pytestmark = pytest.mark.long

KILLED = """
import sys, time
from chronik.testing import Cluster
cluster = Cluster()
cluster.start()
cluster.pause()
print("paused", flush=True)
time.sleep(600)
"""


def send(cluster, value, **settings):
    """Returns the error, or None."""
    results = []
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, "enable.idempotence": True, "log_level": 0, **settings})
    producer.produce("orders", value, on_delivery=lambda error, _: results.append(error))
    producer.flush()
    return results[0]


def test_faults_of_one_node(kafka):
    kafka.create_topic("orders")
    refused = kafka.fail("Produce", "NOT_ENOUGH_REPLICAS", times=2)
    assert send(kafka, b"refused twice") is None and refused.hits == 2
    lost = kafka.lose_answer("Produce")
    assert send(kafka, b"sent twice") is None and lost.hits == 1
    delayed = kafka.delay("Produce", 100, times=1)
    producer = KafkaProducer(bootstrap_servers=kafka.bootstrap_servers)
    producer.send("orders", b"late\r\n\x1a").get(60)
    assert delayed.hits == 1 and kafka.drop_connections() > 0
    producer.close()
    kafka.disk_full()
    assert send(kafka, b"no room", **{"message.timeout.ms": 1000}) is not None
    kafka.end_faults()
    assert send(kafka, b"room again") is None
    kafka.pause()
    assert send(kafka, b"paused", **{"message.timeout.ms": 1000}) is not None
    kafka.restart()
    assert "SIGTERM received" in kafka.log()
    kafka.kill()
    kafka.restart()
    consumer = KafkaConsumer("orders", bootstrap_servers=kafka.bootstrap_servers, group_id="billing", auto_offset_reset="earliest")
    assert [next(consumer).value for _ in range(4)] == [b"refused twice", b"sent twice", b"late\r\n\x1a", b"room again"]
    consumer.commit()
    consumer.close()
    assert kafka.lag("billing") == 0


def test_leaders_are_killed_and_paused(kafka_cluster):
    kafka_cluster.create_topic("orders")
    assert send(kafka_cluster, b"1") is None
    kafka_cluster.kill(leader_of=("orders", 0))
    assert send(kafka_cluster, b"2") is None
    kafka_cluster.restart()
    kafka_cluster.pause(leader_of=("orders", 0))
    assert send(kafka_cluster, b"3", **{"socket.connection.setup.timeout.ms": 2000, "api.version.request.timeout.ms": 2000}) is None
    kafka_cluster.resume()
    assert [record.value for record in kafka_cluster.records("orders", 3)] == [b"1", b"2", b"3"]


def test_a_killed_test_leaves_no_process_and_no_files(user):
    user.log.touch()
    environment = user.environment | dict.fromkeys(("TMPDIR", "TEMP", "TMP"), str(user.folder))
    test = _processes.start([sys.executable, "-c", KILLED], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=environment)
    with test:
        assert test.stdout.readline().strip() == b"paused"
        family = psutil.Process(test.pid).children(recursive=True)
        assert len(family) >= 2 and list(user.folder.glob("chronik-testing-*"))
        test.kill()
    user.wait_ended(family)
    assert not list(user.folder.glob("chronik-testing-*"))
