"""The content of the recorded data directories: how it is written, and how clients see it."""

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.integration.support.clients import ADMIN, QUIET, make_topic, producer_of
from tests.support.processes import wait_until

ENVIRONMENT = {
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "2",
    "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "2",
    "CHRONIK_KAFKA__OFFSETS_RETENTION_MINUTES": str(100 * 365 * 24 * 60),  # the recordings get old
}
LONG_AGO_MS = 1_700_000_000_000
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
PARTITIONS = (("orders", 0), ("orders", 1), ("prices", 0), ("payments", 0))


def create_topics(cluster, retention):
    """`retention`: settings with which that release keeps all records."""
    make_topic(cluster, "orders", 2, settings={**retention, "max.message.bytes": "2000000"})
    make_topic(cluster, "payments", settings=retention)
    make_topic(cluster, "prices", settings={"cleanup.policy": "compact"})
    make_topic(cluster, "expiring", settings={"retention.ms": "1000"})


def write(cluster, lap):
    """Old records in all codecs, a committed and an aborted transaction, a trimmed log and the offset of a group."""
    for codec in CODECS:
        producer = producer_of(cluster, **{"compression.type": codec, "linger.ms": 20})
        for topic, partition in (*PARTITIONS[:3], ("expiring", 0)):
            producer.produce(topic, codec * 40, f"{lap}-{codec}", partition=partition, timestamp=LONG_AGO_MS + lap, headers={"codec": codec})
        assert producer.flush(60) == 0
    producer = producer_of(cluster, **{"transactional.id": "cashier", "socket.timeout.ms": 30_000})
    producer.init_transactions(60)
    for outcome, end in (("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce("payments", outcome, str(lap), timestamp=LONG_AGO_MS)
        assert producer.flush(60) == 0
        end(60)
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    for deleted in admin.delete_records([TopicPartition("orders", 1, 2)]).values():
        deleted.result(60)
    consumer = consumer_of(cluster)
    consumer.commit(offsets=[TopicPartition("orders", 0, 3 + lap)], asynchronous=False)
    consumer.close()


def consumer_of(cluster):
    settings = {"group.id": "billing", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 50}
    return Consumer({"bootstrap.servers": cluster.bootstrap, **QUIET, **settings})


def records_of(consumer, partitions):
    """All committed records."""
    unfinished, records = set(partitions), []
    consumer.assign([TopicPartition(*one, OFFSET_BEGINNING) for one in partitions])

    def finished():
        for one in consumer.consume(100, 0.1):
            if one.error() is None:
                records.append(one)
            elif one.error().code() == KafkaError._PARTITION_EOF:
                unfinished.discard((one.topic(), one.partition()))
        return not unfinished

    wait_until("the ends of all partitions", finished)
    return records


def read(cluster):
    """One line for each committed record, and one for the offset of the group."""
    consumer = consumer_of(cluster)
    lines = [
        f"{one.topic()}-{one.partition()} {one.offset():3} {one.timestamp()} {one.key()} {one.headers()} {one.value()}"
        for one in records_of(consumer, PARTITIONS)
    ]
    lines.append(f"group billing {consumer.committed([TopicPartition('orders', 0)], 60)[0].offset}")
    consumer.close()
    return sorted(lines)
