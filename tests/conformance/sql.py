"""Runs SQL against a real Apache Kafka of three brokers: `make conformance SUITE=sql`. Needs `java` and `mvn`.

Results must equal what librdkafka's read_committed consumer gets, over all codecs, transactions and compaction, and while a broker is killed.
Avro is written by confluent-kafka's serializer; Kafka has no registry, so that is Chronik's.
"""

import json
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import patch

import duckdb
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import chronik
from chronik._cluster import redirection
from chronik.testing import Cluster
from tests.conformance.mirror import COMPACTED, PATIENCE_S, SMALL_JVM, apache_kafka
from tools.harness import jars
from tools.harness.systems import kafka
from tools.harness.systems.base import wait_until

PARTITIONS = 3
TOPICS = {"shop.orders-eu": {}, "compacted": COMPACTED, "avro": {}}
ORDERS = "shop.orders-eu"
ALL = "select _partition, _offset, epoch_ms(_timestamp), _key, n from {} {} order by all"


def check(what, found, wanted):
    if found != wanted or not wanted:
        raise AssertionError(f"{what}: found {str(found)[:300]}, wanted {str(wanted)[:300]}")
    print(f"ok: {what}", flush=True)


def consumed(servers, topic):
    """The rows of ALL."""
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "reference", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(PARTITIONS)])
    rows = []
    left = PARTITIONS
    while left:
        message = consumer.poll(PATIENCE_S)
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            left -= 1
        else:
            number = json.loads(message.value() or "{}").get("n")
            rows.append((message.partition(), message.offset(), message.timestamp()[1], message.key().decode(), number))
    consumer.close()
    return sorted(rows)


def write_orders(servers, now_ms):
    """Timestamps rise, but not in order."""
    for index, codec in enumerate(("none", "gzip", "snappy", "lz4", "zstd")):
        producer = Producer({"bootstrap.servers": servers, "compression.type": codec, "enable.idempotence": True})
        for number in range(index * 4000, (index + 1) * 4000):
            value = json.dumps({"n": number, "padding": "x" * 200})
            producer.produce(ORDERS, value, f"key-{number % 50}", timestamp=now_ms - 100_000 + number + number * 7919 % 1000)
        assert not producer.flush(PATIENCE_S)
    producer = Producer({"bootstrap.servers": servers, "transactional.id": "sql"})
    producer.init_transactions(PATIENCE_S)
    for end in (producer.abort_transaction, producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        for number in range(30):
            producer.produce(ORDERS, json.dumps({"n": -number}), f"key-{number}", timestamp=now_ms)
        assert not producer.flush(PATIENCE_S)
        end(PATIENCE_S)


def check_orders(servers, rows, now_ms):
    def query(where="", **window):
        return chronik.sql(ALL.format(ORDERS, where), bootstrap_servers=servers, **window).fetchall()

    check("all codecs, without aborted transactions", query(), rows)
    since_ms = now_ms - 85_000
    recent = [row for row in rows if row[2] >= since_ms]
    check("a lower bound of time", query(f"where _timestamp >= to_timestamp({since_ms // 1000})"), recent)
    check("since", query(since=since_ms), recent)
    check("offsets", query("where _partition = 1 and _offset between 3000 and 3009"), [row for row in rows if row[0] == 1 and 3000 <= row[1] <= 3009])
    check("last", query(last=30), [row for row in rows if row[2] == now_ms])
    command = [sys.executable, "-P", str(Path(chronik.__file__).with_name("ctl.py")), "sql", "-b", servers, "--format", "csv"]
    printed = subprocess.run([*command, f"select sum(n) s from {ORDERS}"], stdout=subprocess.PIPE, text=True, check=True).stdout
    check("chronik sql", printed, f"s\n{sum(row[4] for row in rows)}\n")


def check_compaction(servers):
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True})
    newest = {}
    written = []

    def write_and_look():
        for number in range(len(written), len(written) + 100):
            key = f"key-{number % 20}"
            newest[key] = None if number % 20 == 7 else number
            producer.produce("compacted", None if newest[key] is None else json.dumps({"n": number}), key)
            written.append(number)
        assert not producer.flush(PATIENCE_S)
        return len(consumed(servers, "compacted")) < len(written)

    wait_until("compaction", write_and_look, PATIENCE_S, pause_seconds=0.5)
    found = chronik.sql("select _key, n from latest(compacted)", bootstrap_servers=servers).fetchall()
    check("latest of a compacted topic", dict(found), {key: number for key, number in newest.items() if number is not None})


def check_avro(servers):
    producer = Producer({"bootstrap.servers": servers})
    fields = [{"name": "n", "type": "int"}], [{"name": "n", "type": "long"}, {"name": "note", "type": "string", "default": ""}]
    with Cluster() as registry, patch.object(redirection, "active", []):
        for version, value in zip(fields, ({"n": 1}, {"n": 2**40, "note": "new"}), strict=True):
            schema = json.dumps({"type": "record", "name": "R", "fields": version})
            serialize = AvroSerializer(SchemaRegistryClient(registry.schema_registry_config()), schema)
            producer.produce("avro", serialize(value, SerializationContext("avro", MessageField.VALUE)))
        assert not producer.flush(PATIENCE_S)
        found = chronik.sql("select n, note from avro order by n", bootstrap_servers=servers, registry=registry.schema_registry_url).fetchall()
    check("two versions of Avro", found, [(1, None), (2**40, "new")])


def check_faults(source, admin, rows):
    relation = chronik.sql(f"select count(*) from {ORDERS}", bootstrap_servers=source.bootstrap, timeout=PATIENCE_S / 3)
    for future in admin.delete_records([TopicPartition(ORDERS, 0, 100)]).values():
        future.result(PATIENCE_S)
    try:
        text = relation.fetchall()
    except duckdb.Error as error:
        text = str(error)
    check("deleted records are an error", "were deleted after the query began" in text, True)

    rows = [row for row in rows if row[0] or row[1] >= 100]
    reader = chronik.read_topic(ORDERS, ["_partition", "_offset"], bootstrap_servers=source.bootstrap, timeout=PATIENCE_S / 3)
    found = reader.read_next_batch().to_pylist()
    source.kill_node(admin.list_topics(ORDERS).topics[ORDERS].partitions[0].leader)
    found += reader.read_all().to_pylist()
    check("a leader is killed during the scan", sorted(tuple(row.values()) for row in found), [row[:2] for row in rows])


def main():
    if jars.missing():
        print(f"SKIPPED: {jars.missing()}")
        return
    kafka.HEAP, kafka.COLLECTOR = ("-Xmx512m",), SMALL_JVM
    with apache_kafka(3) as (source, _):
        servers = source.bootstrap
        admin = AdminClient({"bootstrap.servers": servers})
        for future in admin.create_topics([NewTopic(name, PARTITIONS, 3, config=config) for name, config in TOPICS.items()]).values():
            future.result(PATIENCE_S)
        now_ms = int(time.time()) * 1000
        write_orders(servers, now_ms)
        rows = consumed(servers, ORDERS)
        check_orders(servers, rows, now_ms)
        check_compaction(servers)
        check_avro(servers)
        check_faults(source, admin, rows)
    print(f"SQL works with Apache Kafka {jars.VERSION}")


if __name__ == "__main__":
    main()
