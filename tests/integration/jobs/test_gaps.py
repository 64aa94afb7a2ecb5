"""Readers that thinning has overtaken learn of the gap, and readers that begin at the start get the kept records. Real nodes and clients."""

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from kafka import KafkaConsumer
from kafka import TopicPartition as PythonPartition
from kafka.errors import OffsetOutOfRangeError

import chronik
from tests.integration.backup.test_topic_restore import work_off, write
from tests.integration.jobs.test_thinning import DELAYED, send_jobs, values_of
from tests.integration.support.buckets import GROUPS, OFTEN
from tests.integration.support.clients import producer_of
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.area("backup"), pytest.mark.slow]
LAST = 303
ASKING = "billing-chronik-report-gaps"


@pytest.fixture(scope="module")
def thinned(tmp_path_factory):
    """The topic has the offsets 0, 101, 202 and LAST. `position` is that of a reader at offset 50."""
    with ProcessCluster(tmp_path_factory.mktemp("gaps"), 1, GROUPS | OFTEN) as cluster:
        send_jobs(cluster, "jobs", {}, 10)
        reader = chronik.read_topic("jobs", bootstrap_servers=cluster.bootstrap)
        list(reader)
        cluster.position = reader.position.replace(f":{LAST}:", ":50:")
        work_off(cluster, "jobs", 300)
        ctl(cluster, "topic alter jobs --config retention.ms=1000")
        wait_until("the thinning", lambda: values_of(cluster, "jobs") == DELAYED)
        ctl(cluster, "topic alter jobs --config retention.ms=-1")
        write(producer_of(cluster), "jobs", [b"last"])
        yield cluster


def by_librdkafka(cluster, offset, reset, client_id):
    settings = {"group.id": "plain", "client.id": client_id, "enable.auto.commit": False, "auto.offset.reset": reset}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **settings})
    found = []

    def has_ended():
        assert consumer.get_watermark_offsets(TopicPartition("jobs", 0), WAIT_S)[1] == LAST + 1
        message = consumer.poll(0.2)
        if message is not None:
            is_told = message.error() and message.error().code() == KafkaError._AUTO_OFFSET_RESET
            found.append("gap" if is_told else message.offset())
        return found[-1:] in (["gap"], [LAST])

    try:
        consumer.assign([TopicPartition("jobs", 0, offset)])
        wait_until("the last record", has_ended)
    finally:
        consumer.close()
    return found


def by_kafka_python(cluster, offset, reset, client_id):
    consumer = KafkaConsumer(bootstrap_servers=cluster.bootstrap, client_id=client_id, auto_offset_reset="none" if reset == "error" else reset)
    found = []

    def has_ended():
        try:
            found.extend(record.offset for records in consumer.poll(200).values() for record in records)
        except OffsetOutOfRangeError:
            found.append("gap")
        return found[-1:] in (["gap"], [LAST])

    try:
        consumer.assign([PythonPartition("jobs", 0)])
        consumer.seek(PythonPartition("jobs", 0), offset)
        wait_until("the last record", has_ended)
    finally:
        consumer.close()
    return found


@pytest.mark.parametrize("consume", [by_librdkafka, by_kafka_python])
@pytest.mark.parametrize("reset", ["error", "earliest", "latest"])
def test_an_ordinary_consumer_gets_all_records_that_are_left(thinned, consume, reset):
    assert consume(thinned, 50, reset, "billing") == [101, 202, LAST]


@pytest.mark.parametrize("consume", [by_librdkafka, by_kafka_python])
def test_a_consumer_that_asks_is_told_of_a_gap(thinned, consume):
    assert consume(thinned, 50, "error", ASKING) == ["gap"]
    assert consume(thinned, 50, "earliest", ASKING) == consume(thinned, LAST, "error", ASKING) == [LAST]


def test_read_topic_names_the_gap_unless_it_begins_at_the_start(thinned):
    assert chronik.read_topic("jobs", bootstrap_servers=thinned.bootstrap).read_all()["_offset"].to_pylist() == [0, 101, 202, LAST]
    with pytest.raises(chronik.GapError, match="offsets 50 to 302 of partition 0"):
        chronik.read_topic("jobs", bootstrap_servers=thinned.bootstrap, after=thinned.position)
