"""Share groups with confluent-kafka. `make conformance SUITE=queues` adds Java, franz-go and kill -9."""

import time
from contextlib import closing

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from client import groups
from client.client import Client, parse_servers

EARLIEST = {"share.auto.offset.reset": "earliest"}


def work(kafka, name, verdicts=None):
    """Read the topic with the group of the same name until nothing is left. Returns (value, delivery count, time) of each delivery."""
    seen = []
    settings = {"bootstrap.servers": kafka.bootstrap_servers, "group.id": name, "share.acknowledgement.mode": "explicit", "fetch.wait.max.ms": 50}
    with closing(ShareConsumer(settings)) as consumer:
        consumer.subscribe([name])

        def emptied():
            for message in consumer.poll(0.1):
                seen.append((message.value(), message.delivery_count(), time.time()))
                consumer.acknowledge(message, (verdicts or {}).get(message.value(), AcknowledgeType.ACCEPT))
            assert not any(consumer.commit_sync().values())
            return kafka.lag(name) == 0

        kafka.wait_for(emptied, 60)
    return seen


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
