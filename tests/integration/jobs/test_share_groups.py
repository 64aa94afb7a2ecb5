"""Share groups with confluent-kafka. `make conformance SUITE=queues` adds Java, franz-go and kill -9."""

import logging
import time
from contextlib import closing
from random import Random

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient
from typer.testing import CliRunner

from chronik._jobs.dead_letters import MESSAGE_HEADER
from chronik._kafka.client.administration import groups, share_groups
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.sharing import consumer as share_consumer
from chronik._kafka.sharing import Verdict
from cli.ctl.app import app
from tests.support.processes import wait_until

pytestmark = pytest.mark.smoke

EARLIEST = {"share.auto.offset.reset": "earliest"}


def work(kafka, name, verdicts=None, more=None):
    """Read the topic with the group of the same name until nothing is left. Returns (value, delivery count, time) of each delivery."""
    seen = []
    settings = {"bootstrap.servers": kafka.bootstrap_servers, "group.id": name, "share.acknowledgement.mode": "explicit", "fetch.wait.max.ms": 50}
    with closing(ShareConsumer(settings | (more or {}))) as consumer:
        consumer.subscribe([name])

        def emptied():
            for message in consumer.poll(0.1):
                seen.append((message.value(), message.delivery_count(), time.time()))
                consumer.acknowledge(message, (verdicts or {}).get(message.value(), AcknowledgeType.ACCEPT))
            assert not any(consumer.commit_sync().values())
            return kafka.lag(name) == 0

        kafka.wait_for(emptied, 60)
    return seen


def own_consumer(client, name):
    consumer = share_consumer.ShareConsumer(client, name, lambda *_: None, lambda: None, logging.getLogger(name))
    consumer.limit(10)
    consumer.subscribe([name])
    return closing(consumer)


def next_job(consumer):
    jobs = []
    wait_until("a job", lambda: jobs.append(consumer.take()) or jobs[-1])
    return jobs[-1]


def test_our_client_sends_reasons_and_delays(kafka):
    kafka.create_topic("dlq.jobs", config={"errors.deadletterqueue.group.enable": True})
    kafka.configure_group("jobs", EARLIEST | {"errors.deadletterqueue.topic.name": "dlq.jobs", "share.redelivery.backoff.ms": 900_000})
    kafka.produce("jobs", "a", "b", "c")
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client, own_consumer(client, "jobs") as consumer:
        first, second, third = (next_job(consumer) for _ in range(3))
        consumer.settle(first, Verdict.REJECT, reason="Traceback\nValueError: a")
        consumer.settle(second, Verdict.REJECT, reason="x" * 100_000 + "\ud800")
        consumer.settle(third, Verdict.RELEASE, reason="not the last delivery", delay_ms=0)
        consumer.settle(next_job(consumer), Verdict.REJECT)
    kafka.wait_for(lambda: kafka.lag("jobs") == 0)
    short, long, standard = (dict(letter.headers)[MESSAGE_HEADER] for letter in kafka.records("dlq.jobs"))
    assert (short, standard) == (b"Traceback\nValueError: a", b"Offset rejected by client.")
    assert len(long) <= 4096 and long.endswith(b"x\\ud800")


def test_a_task_queue(kafka):
    kafka.create_topic("dlq.jobs", config={"errors.deadletterqueue.group.enable": True})
    letters = {"errors.deadletterqueue.topic.name": "dlq.jobs", "errors.deadletterqueue.copy.record.enable": True}
    kafka.configure_group("jobs", EARLIEST | letters | {"share.redelivery.backoff.ms": 100, "share.delivery.count.limit": 3})
    kafka.produce("jobs", "good", "bad", "flaky")
    producer, due = Producer({"bootstrap.servers": kafka.bootstrap_servers}), int(time.time()) + 2
    producer.produce("jobs", "later", headers={"chronik.deliver.at": str(1000 * due)})
    assert not producer.flush(60) and kafka.lag("jobs") is None
    seen = sorted(work(kafka, "jobs", {b"bad": AcknowledgeType.REJECT, b"flaky": AcknowledgeType.RELEASE}))
    assert [one[:2] for one in seen] == [(b"bad", 1), (b"flaky", 1), (b"flaky", 2), (b"flaky", 3), (b"good", 1), (b"later", 1)]
    assert seen[3][2] - seen[1][2] >= 0.29 and seen[-1][2] >= due
    assert [record.value for record in kafka.records("dlq.jobs")] == [b"bad", b"flaky"]
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client:
        kafka.wait_for(lambda: groups.describe(client, "jobs")["state"] == "Empty")
        groups.commit(client, "jobs", {("jobs", 0): 1})
        assert groups.of_topic(client, "jobs", [0])[0] == [{"group": "jobs", "state": "Empty", "lag": 3}]
        groups.delete(client, "jobs")
        assert groups.all_groups(client) == ([], [])


@pytest.mark.slow
@pytest.mark.parametrize(("level", "expected"), [("read_committed", b"bd"), ("read_uncommitted", b"abcde")])
def test_isolation(kafka, level, expected):
    kafka.create_topic("jobs")
    kafka.configure_group("jobs", EARLIEST | {"share.isolation.level": level})
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "transactional.id": "t", "retry.backoff.ms": 10})
    producer.init_transactions(60)
    for value in "abcde":
        producer.begin_transaction()
        producer.produce("jobs", value)
        producer.flush(60)
        (producer.commit_transaction if value in "bd" else producer.abort_transaction)(60)
    assert b"".join(one[0] for one in work(kafka, "jobs")) == expected


@pytest.mark.parametrize("copies", [True, False])
def test_dead_letters_are_sent_back_once(kafka, copies):
    def resend(*words):
        done = CliRunner().invoke(app, ["group", "resend", *words, "--bootstrap-server", kafka.bootstrap_servers])
        return done.exit_code, done.output.strip()

    kafka.create_topic("dlq.all", 2, config={"errors.deadletterqueue.group.enable": True})
    for name in ("jobs", "other"):
        kafka.configure_group(name, EARLIEST | {"errors.deadletterqueue.topic.name": "dlq.all", "errors.deadletterqueue.copy.record.enable": copies})
        kafka.produce(name, "bad", "good", "worse")
        work(kafka, name, dict.fromkeys((b"bad", b"worse"), AcknowledgeType.REJECT))
    assert resend("jobs", "--dry-run") == (0, "dry run: would send 2 dead letters back from dlq.all")
    assert [resend("jobs") for _ in range(2)] == [(0, f"sent {count} dead letters back from dlq.all") for count in (2, 0)]
    assert [one[:2] for one in work(kafka, "jobs")] == [(b"bad", 1), (b"worse", 1)] and kafka.lag("other") == 0
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap_servers})
    for deleted in admin.delete_records([TopicPartition("other", 0, 1)]).values():
        deleted.result(60)
    code, text = resend("other")
    assert (code, "left out 1 letter" in text, kafka.lag("other")) == ((0, False, 2) if copies else (1, True, 1))
    assert "no dead-letter topic" in resend("nobody")[1]


def test_a_large_response_is_acknowledged_in_any_mix(kafka):
    kafka.configure_group("jobs", EARLIEST | {"share.partition.max.record.locks": 4000})
    kafka.produce("jobs", *["good", "bad"] * 2000)
    assert len(work(kafka, "jobs", {b"bad": AcknowledgeType.REJECT}, {"max.poll.records": 4000})) == 4000


@pytest.mark.slow
def test_a_large_dead_letter_travels_to_another_node(kafka_cluster):
    kafka, large, value = kafka_cluster, {"max.message.bytes": 6_000_000}, Random(1).randbytes(5_000_000)
    kafka.create_topic("jobs", 2, 1, large)
    kafka.create_topic("dlq.jobs", 1, 1, large | {"errors.deadletterqueue.group.enable": True})
    kafka.configure_group("jobs", EARLIEST | {"errors.deadletterqueue.topic.name": "dlq.jobs", "errors.deadletterqueue.copy.record.enable": True})
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "message.max.bytes": 6_000_000})
    for partition in range(2):
        producer.produce("jobs", value, partition=partition)
    assert not producer.flush(60)
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client:
        share_groups.reset(client, "jobs", {("jobs", 0): 0, ("jobs", 1): 0})
    work(kafka, "jobs", {value: AcknowledgeType.REJECT})
    assert [letter.value == value for letter in kafka.records("dlq.jobs")] == [True, True]


def test_a_job_that_fits_only_compressed_is_sent_back(kafka):
    kafka.create_topic("jobs", config={"max.message.bytes": 10_000})
    kafka.create_topic("dlq.jobs", config={"errors.deadletterqueue.group.enable": True})
    kafka.configure_group("jobs", EARLIEST | {"errors.deadletterqueue.topic.name": "dlq.jobs"})
    values = [b"before", b"large" * 10_000, b"after"]
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "compression.type": "gzip"})
    for value in values:
        producer.produce("jobs", value)
    assert not producer.flush(60)
    work(kafka, "jobs", dict.fromkeys(values, AcknowledgeType.REJECT))
    runs = [CliRunner().invoke(app, ["group", "resend", "jobs", "--bootstrap-server", kafka.bootstrap_servers]) for _ in range(2)]
    assert ([one.exit_code for one in runs], [record.value for record in kafka.records("jobs")][3:]) == ([0, 0], values)
