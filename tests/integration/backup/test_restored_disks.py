"""All disks go back to an archive, while the clients keep running (docs/adr/0157)."""

import shutil
import signal
import time
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition
from kafka import KafkaProducer

import chronik
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.clients import QUIET, make_topic, produce, producer_of
from tests.integration.support.jobs import client_of, send
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

ENVIRONMENT = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1", "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1"}
APPLICATION = """
import asyncio, os, chronik
jobs = chronik.Topic("jobs", str)

@jobs.handler(group="workers")
async def work(job: str):
    with open("notes", "a") as notes:
        print(job, file=notes)
    while job == "forgotten" and not os.path.exists("go"):
        await asyncio.sleep(0.02)
"""


@pytest.fixture
def cluster(tmp_path, request):
    with ProcessCluster(tmp_path, getattr(request, "param", 1), ENVIRONMENT) as running:
        yield running
        assert running.surprises() == []


def archive(cluster):
    cluster.stop()
    for node in cluster.nodes.values():
        shutil.copytree(node.directory / "data", node.directory / "archive")
    cluster.start()


def restore(cluster):
    cluster.stop()
    for node in cluster.nodes.values():
        shutil.rmtree(node.directory / "data")
        (node.directory / "archive").rename(node.directory / "data")
    cluster.start()


def stored(cluster, topic):
    return [record.value for record in chronik.Topic(topic, bytes, url=f"chronik://{cluster.bootstrap}").read()]


def librdkafka(cluster, stack):
    producer = producer_of(cluster)
    return lambda value: produce(producer, "orders", [value])


def kafka_python(cluster, stack):
    producer = KafkaProducer(bootstrap_servers=cluster.bootstrap, enable_idempotence=True, reconnect_backoff_max_ms=200)
    stack.callback(producer.close)
    return lambda value: producer.send("orders", value).get(WAIT_S)


def own_producer(cluster, stack):
    """`chronik.Topic` shares one of these in a process."""
    producer = stack.enter_context(Producer(stack.enter_context(client_of(cluster))))
    return lambda value: producer.write("orders", [Record(0, round(1000 * time.time()), None, value)])


def test_producers_that_outlive_a_restore_lose_no_acknowledged_record(cluster):
    kinds = (librdkafka, kafka_python, own_producer)
    make_topic(cluster, "orders", replicas=1)
    with ExitStack() as stack:
        archived = own_producer(cluster, stack)
        archived(b"archived")
        archive(cluster)
        old = [kind(cluster, stack) for kind in kinds]
        for write in (*old, archived):
            write(b"forgotten")
        restore(cluster)
        new = [kind(cluster, stack) for kind in kinds]
        values = []
        for write in (*new, *new, *old, archived):
            values.append(b"%d" % len(values))
            write(values[-1])
    assert stored(cluster, "orders") == [b"archived", *values]


def instance(cluster):
    producer = producer_of(cluster, **{"transactional.id": "billing"})
    producer.init_transactions(WAIT_S)
    return producer


def transact(producer, value):
    producer.begin_transaction()
    producer.produce("orders", value)
    producer.commit_transaction(WAIT_S)


def test_a_new_instance_fences_a_transactional_producer_that_has_outlived_a_restore(cluster):
    make_topic(cluster, "orders", replicas=1)
    transact(instance(cluster), b"archived")
    archive(cluster)
    zombie = instance(cluster)
    transact(zombie, b"forgotten")
    restore(cluster)
    successor = instance(cluster)
    transact(successor, b"first")
    with pytest.raises(KafkaException):
        transact(zombie, b"zombie")
    transact(successor, b"second")
    wait_until("the last marker", lambda: b"second" in stored(cluster, "orders"))
    assert stored(cluster, "orders") == [b"archived", b"first", b"second"]


def test_an_earlier_instance_is_told_that_it_is_fenced_after_a_restart(cluster):
    make_topic(cluster, "orders", replicas=1)
    zombie = instance(cluster)
    cluster.stop()
    cluster.start()
    instance(cluster)
    with pytest.raises(KafkaException) as refusal:
        transact(zombie, b"zombie")
    assert refusal.value.args[0].code() in (KafkaError._FENCED, KafkaError.PRODUCER_FENCED)


def consumer_of(cluster, group, **settings):
    return closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group, "auto.offset.reset": "earliest", **QUIET, **settings}))


def wait_for_values(consumer, values):
    missing = set(values)

    def has_all():
        missing.difference_update(message.value() for message in consumer.consume(100, 0.1))
        return not missing

    wait_until(f"{values} to be read", has_all)


@pytest.mark.parametrize("cluster", [1, 3], indirect=True)
def test_consumers_that_outlive_a_restore_read_each_new_record(cluster):
    make_topic(cluster, "orders", replicas=len(cluster.nodes))
    produce(producer_of(cluster), "orders", [b"archived"])
    archive(cluster)
    if len(cluster.nodes) == 1:  # for an epoch that the restored partition would not reach by one election
        cluster.stop()
        cluster.start()
    with consumer_of(cluster, "members", **{"heartbeat.interval.ms": 200}) as member, consumer_of(cluster, "alone") as alone:
        member.subscribe(["orders"])
        alone.assign([TopicPartition("orders", 0, OFFSET_BEGINNING)])
        forgotten = [b"forgotten-%d" % number for number in range(3)]
        produce(producer_of(cluster), "orders", forgotten)
        for consumer in (member, alone):
            wait_for_values(consumer, forgotten)
        restore(cluster)
        new = [b"new-%d" % number for number in range(5)]
        produce(producer_of(cluster), "orders", new)
        for consumer in (member, alone):
            wait_for_values(consumer, new)


@pytest.mark.area("jobs")
def test_a_handler_that_outlives_a_restore_runs_the_new_job_at_the_offset_of_its_running_one(cluster, tmp_path):
    make_topic(cluster, "jobs", replicas=1)
    (tmp_path / "shop.py").write_text(APPLICATION)
    notes = tmp_path / "notes"
    notes.touch()
    with started(tmp_path, f"chronik://{cluster.bootstrap}", *CHRONIK, "run", "shop") as worker:
        send(cluster, "jobs", ("a", "archived"))
        wait_until("the first job", lambda: "archived" in notes.read_text())
        archive(cluster)
        send(cluster, "jobs", ("b", "forgotten"))
        wait_until("the job that the restore takes away", lambda: "forgotten" in notes.read_text())
        worker.send_signal(signal.SIGSTOP)
        restore(cluster)
        send(cluster, "jobs", ("c", "new"))
        (tmp_path / "go").touch()
        worker.send_signal(signal.SIGCONT)
        wait_until("the new job", lambda: "new" in notes.read_text())


def test_a_topic_that_is_created_again_after_a_restore_begins_above_its_forgotten_epochs(cluster):
    archive(cluster)
    make_topic(cluster, "orders", replicas=1)
    with consumer_of(cluster, "alone") as consumer:
        consumer.assign([TopicPartition("orders", 0, OFFSET_BEGINNING)])
        produce(producer_of(cluster), "orders", [b"forgotten"])
        (forgotten,) = consumer.consume(1, WAIT_S)
    restore(cluster)
    make_topic(cluster, "orders", replicas=1)
    with consumer_of(cluster, "alone") as consumer:
        consumer.assign([TopicPartition("orders", 0, 1, leader_epoch=forgotten.leader_epoch())])
        new = [b"new-%d" % number for number in range(3)]
        produce(producer_of(cluster), "orders", new)
        wait_for_values(consumer, new)
