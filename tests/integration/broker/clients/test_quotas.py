"""Quotas with unmodified clients on a real node. Only upper limits of rates are checked, which hold on a slow machine, too."""

import json
import time

import pytest
from aiokafka import AIOKafkaConsumer
from confluent_kafka import Producer
from kafka import KafkaConsumer

from chronik.testing import Cluster
from tests.integration.support.commands import ctl

RATE, RECORD, RECORDS = 102_400, b"x" * 10_240, 35
SECONDS_MIN = 1.4
"""The records are worth 3.5 s. One second is the allowed burst, and the last response may have another."""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(settings={"quota.window.num": "2"}) as cluster:
        yield cluster


async def test_clients_are_slowed_down_and_get_every_record(cluster):
    cluster.create_topic("t")
    ctl(cluster, "quota set producer_byte_rate=100KiB consumer_byte_rate=100KiB --for-client *")
    cluster.restart()
    servers, start = cluster.bootstrap_servers, time.monotonic()
    producer = Producer({"bootstrap.servers": servers, "batch.num.messages": 1})
    for _ in range(RECORDS):
        producer.produce("t", RECORD)
    assert producer.flush(60) == 0
    assert time.monotonic() - start > SECONDS_MIN

    start, consumer = time.monotonic(), KafkaConsumer("t", bootstrap_servers=servers, auto_offset_reset="earliest", consumer_timeout_ms=60_000)
    assert [next(consumer).offset for _ in range(RECORDS)] == list(range(RECORDS))
    assert time.monotonic() - start > SECONDS_MIN
    consumer.close()

    start = time.monotonic()
    async with AIOKafkaConsumer("t", bootstrap_servers=servers, auto_offset_reset="earliest") as other:
        assert [(await other.getone()).offset for _ in range(RECORDS)] == list(range(RECORDS))
        assert time.monotonic() - start > SECONDS_MIN

    assert len(ctl(cluster, "consume t --format json").splitlines()) == RECORDS
    ctl(cluster, "quota unset producer_byte_rate --for-client *")
    assert json.loads(ctl(cluster, "quota list --format json")) == [
        {"user": None, "client_id": "*", "ip": None, "quota": "consumer_byte_rate", "value": RATE}
    ]


def test_kraft_ctl_deletes_the_remaining_topics_after_a_refusal(cluster):
    for name in "ab":
        cluster.create_topic(name, 3)
    ctl(cluster, "quota set controller_mutation_rate=2 --for-user ANONYMOUS")
    ctl(cluster, "topic delete a b --yes")
    ctl(cluster, "quota unset controller_mutation_rate --for-user ANONYMOUS")
    assert not {"a", "b"} & {topic["topic"] for topic in json.loads(ctl(cluster, "topic list --format json"))}


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("producer_byte_rate=1", "say whose quota"),
        ("speed=1 --for-user a", "there is no quota"),
        ("producer_byte_rate=fast --for-user a", "no valid value"),
    ],
)
def test_wrong_commands_are_explained(cluster, line, text):
    assert text in ctl(cluster, f"quota set {line}", code=2)
