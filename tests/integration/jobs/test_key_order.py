"""The order of keys with real clients. `make conformance SUITE=queues` adds Java and franz-go."""

import time
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer as KafkaProducer

from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.sharing import holdings as share_holdings
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from tests.conformance import queues
from tests.integration.jobs.test_share_groups import EARLIEST, next_job, own_consumer, work
from tests.integration.support.commands import ctl
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.smoke

ORDERED = EARLIEST | {"share.key.order.enable": True}


@pytest.mark.slow
def test_confluent_kafka_keeps_the_order_while_nodes_and_members_are_killed(tmp_path):
    with ProcessCluster(tmp_path / "cluster", environment=queues.SETTINGS) as cluster, ExitStack() as stack:
        queues.come_and_go(queues.Application(cluster, "confluent-kafka", tmp_path, stack, keeps_order=True))
        assert cluster.surprises() == []


@pytest.mark.slow
def test_confluent_kafka_obeys_a_rate_and_fair_turns(tmp_path):
    with ProcessCluster(tmp_path / "cluster", environment=queues.SETTINGS) as cluster, ExitStack() as stack:
        queues.obey_limits(queues.Application(cluster, "confluent-kafka", tmp_path, stack))


def test_our_client_does_not_hold_back_the_acknowledgements_of_a_hot_key(kafka, monkeypatch):
    monkeypatch.setattr(share_holdings, "GATHER_S", 3600)
    monkeypatch.setattr(share_holdings, "URGENT_GATHER_S", 3600)
    monkeypatch.setattr("chronik._kafka.client.sharing.pump.RENEW_S", 3600)  # a renewal would take the acknowledgements along
    kafka.create_topic("jobs")
    kafka.configure_group("jobs", ORDERED)
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client, Producer(client) as producer, own_consumer(client, "jobs") as consumer:
        producer.write("jobs", [Record(0, 0, key, b"") for key in (b"slow", *[b"hot"] * 5)])
        assert next_job(consumer).record.key == b"slow"
        for offset in range(1, 6):
            job = next_job(consumer)
            assert job.record.offset == offset
            consumer.settle(job, Verdict.ACCEPT)


def test_aborted_records_hold_no_key(kafka):
    kafka.create_topic("jobs")
    kafka.configure_group("jobs", ORDERED | {"share.isolation.level": "read_committed"})
    producer = KafkaProducer({"bootstrap.servers": kafka.bootstrap_servers, "transactional.id": "t"})
    producer.init_transactions(60)
    for values, end in (("ab", producer.commit_transaction), ("cd", producer.abort_transaction), ("ef", producer.commit_transaction)):
        producer.begin_transaction()
        for value in values:
            producer.produce("jobs", value, "key")
        assert not producer.flush(60)
        end(60)
    assert [value for value, _, _ in work(kafka, "jobs")] == [b"a", b"b", b"e", b"f"]


@pytest.mark.slow
def test_describe_names_the_key_that_jobs_wait_for(tmp_path):
    with ProcessCluster(tmp_path, environment=queues.SETTINGS) as cluster, Client(parse_servers(cluster.bootstrap), 60) as client:
        ctl(cluster, "topic create jobs --partitions 1")
        ctl(cluster, "config set group jobs share.auto.offset.reset=earliest share.key.order.enable=true")
        with Producer(client) as producer, own_consumer(client, "jobs") as consumer:
            producer.write("jobs", [Record(0, time.time_ns() // 10**6, "Zoë\n\x1b[2J".encode() + b"\xff", b"")] * 4)
            next_job(consumer)
            wait_until("the jobs to be shown", lambda: "BEHIND KEY" in ctl(cluster, "group describe jobs"))
            assert r'3 jobs waiting in jobs-0 for the key "Zoë\n\u001b[2J\\xff", from offset 1 on' in ctl(cluster, "group describe jobs")
