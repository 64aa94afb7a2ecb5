"""A partition refuses a batch of an unknown producer once, unless it is the first. Real producers that it has forgotten must go on."""

from __future__ import annotations

import asyncio
from contextlib import closing, contextmanager

import pytest
from confluent_kafka.admin import AdminClient

import chronik
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from tests.integration.support.clients import ADMIN, consume, make_topic, produce, producer_of
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until
from tests.support.wire import Wire
from tests.unit.partition.fakes import idempotent


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("forgotten"), 1, {"CHRONIK_KAFKA__PRODUCER_ID_EXPIRATION_MS": "500"}) as running:
        yield running
        assert running.surprises() == []


@contextmanager
def librdkafka(cluster, topic):
    producer = producer_of(cluster, **{"batch.num.messages": 1})
    yield lambda values: produce(producer, topic, values)


@contextmanager
def kafka_python(cluster, topic):
    from kafka import KafkaProducer

    with closing(KafkaProducer(bootstrap_servers=cluster.bootstrap, enable_idempotence=True, batch_size=1)) as producer:
        yield lambda values: [sent.get(WAIT_S) for sent in [producer.send(topic, value) for value in values]]


@contextmanager
def aiokafka(cluster, topic):
    from aiokafka import AIOKafkaProducer

    async def start():
        producer = AIOKafkaProducer(bootstrap_servers=cluster.bootstrap, enable_idempotence=True)
        await producer.start()
        return producer

    async def send(values):
        async with asyncio.timeout(WAIT_S):
            await asyncio.gather(*[await producer.send(topic, value) for value in values])

    with asyncio.Runner() as runner:
        producer = runner.run(start())
        yield lambda values: runner.run(send(values))
        runner.run(producer.stop())


@contextmanager
def own_client(cluster, topic):
    sender = chronik.Topic(topic, bytes, url=f"chronik://{cluster.bootstrap}")
    yield lambda values: [sender.send(value) for value in values]


CLIENTS = [librdkafka, kafka_python, aiokafka, own_client]


def let_expire(cluster, topic):
    with Wire(cluster.nodes[1].kafka) as wire:
        wait_until("the expiry of the producer", lambda: not wire.producers(topic))
    return True


def create_again(cluster, topic):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    admin.delete_topics([topic])[topic].result(WAIT_S)
    make_topic(cluster, topic, replicas=1)
    return False


def check_each_record_is_stored_once_and_in_order(cluster, client, forget):
    topic = make_topic(cluster, f"{client.__name__}-{forget.__name__}", replicas=1)
    before = [b"before %d" % number for number in range(3)]
    after = [b"after %d" % number for number in range(20)]
    with client(cluster, topic) as send:
        send(before)
        keeps_records = forget(cluster, topic)
        send(after)
    expected = before + after if keeps_records else after
    assert consume(cluster, topic, len(expected)) == expected


@pytest.mark.parametrize("client", CLIENTS)
def test_a_producer_goes_on_in_a_topic_that_was_created_again(cluster, client):
    check_each_record_is_stored_once_and_in_order(cluster, client, create_again)


@pytest.mark.slow
@pytest.mark.parametrize("client", CLIENTS)
def test_a_producer_goes_on_after_it_has_expired(cluster, client):
    check_each_record_is_stored_once_and_in_order(cluster, client, let_expire)


def test_a_client_that_connects_anew_for_each_retry_gets_through(cluster):
    """The revert of a mirror does that."""
    topic = make_topic(cluster, "reconnecting", replicas=1, settings={"retention.ms": "-1"})
    produce(producer_of(cluster), topic, [b"the partition serves"])
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=0, records=bytes(idempotent(40)))])

    def attempt():
        with Wire(cluster.nodes[1].kafka) as wire:
            wire.topic(topic)
            response = wire.send(ProduceRequest(acks=-1, timeout_ms=60_000, topic_data=[data]), ProduceResponse, 9)
        return response.responses[0].partition_responses[0].error_code

    assert [attempt(), attempt()] == [ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NONE]
