"""A job takes a new transactional id for each commit, as Flink does. Its markers leave a compacted topic once no replica runs 0.6.0."""

from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

import chronik
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.protocol._generated.describe_producers import DescribeProducersRequest, DescribeProducersResponse, TopicRequest
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.records.batch import CONTROL_BIT, HEADER, LOG_OVERHEAD_BYTES
from tests.integration.support.clients import lead_again, make_topic, producer_of, reassign
from tests.integration.support.commands import administer, ctl
from tests.integration.support.compacted import CONFIG, ENVIRONMENT, TOPIC
from tests.integration.support.nodes import FEW_COORDINATORS, in_sync
from tests.integration.support.older import RELEASE_0_6, older_version
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

CHECKPOINTS = 12
PASSES = 8
"""More than a marker needs to leave."""
SETTINGS = {
    **ENVIRONMENT,
    **FEW_COORDINATORS,
    "CHRONIK_KAFKA__AUTO_LEADER_REBALANCE_ENABLE": "false",
    "CHRONIK_KAFKA__PRODUCER_ID_EXPIRATION_MS": "3000",
}


def checkpoint(cluster, number):
    """Every third one is aborted."""
    producer = producer_of(cluster, **{"transactional.id": f"job-{number}"})
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    is_aborted = number % 3 == 0
    producer.produce(TOPIC, b"aborted" if is_aborted else b"committed", b"aborted-%d" % number if is_aborted else b"total")
    assert producer.flush(WAIT_S) == 0
    (producer.abort_transaction if is_aborted else producer.commit_transaction)(WAIT_S)


def count_markers(cluster):
    leader = cluster.wait_leader(TOPIC)
    markers = offset = 0
    with Client(parse_servers(cluster.bootstrap), WAIT_S) as client:
        client.metadata([TOPIC])
        while True:
            wanted = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 24)
            request = FetchRequest(max_wait_ms=0, topics=[FetchTopic(topic=TOPIC, partitions=[wanted])])
            answer = client.broker(leader).send(request, FetchResponse, 11).responses[0].partitions[0]
            assert answer.error_code == 0
            batches = bytes(answer.records or b"")
            if not batches:
                return markers
            while batches:
                base_offset, length, _, _, _, attributes, last_delta, *_, count = HEADER.unpack_from(batches)
                markers += bool(attributes & CONTROL_BIT and count)
                offset = base_offset + last_delta + 1
                batches = batches[length + LOG_OVERHEAD_BYTES :]


def count_producers(cluster):
    leader = cluster.wait_leader(TOPIC)
    request = DescribeProducersRequest(topics=[TopicRequest(name=TOPIC, partition_indexes=[0])])
    with Client(parse_servers(cluster.bootstrap), WAIT_S) as client:
        client.metadata([TOPIC])
        answer = client.broker(leader).send(request, DescribeProducersResponse, 0).topics[0].partitions[0]
    assert answer.error_code == 0
    return len(answer.active_producers)


def committed_keys(cluster, topic=TOPIC):
    settings = {"group.id": "reader", "isolation.level": "read_committed", "enable.partition.eof": True, "enable.auto.commit": False}
    keys = set()
    with closing(Consumer({"bootstrap.servers": cluster.bootstrap, "log_level": 0, **settings})) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        while (message := consumer.poll(WAIT_S)).error() is None:
            keys.add(message.key())
        assert message.error().code() == KafkaError._PARTITION_EOF
    return keys


def compact_again(cluster, producer):
    """Fill a segment, and wait for a further pass on each node."""

    def passes():
        return [node.log.read_text().count(f"{TOPIC}-0: compacted up to") for node in cluster.nodes.values()]

    def has_passed():
        producer.produce(TOPIC, bytes(100_000), b"total")
        assert producer.flush(WAIT_S) == 0
        return all(now > then for now, then in zip(passes(), before, strict=True))

    before = passes()
    wait_until("a pass on each node", has_passed)


def upgrade(cluster, number):
    node = cluster.nodes[number]
    wait_until("all replicas to be in sync", lambda: in_sync(cluster))
    assert node.terminate(60) == 0
    node.program = chronik.program()
    node.start()
    cluster.wait_ready()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_markers_leave_after_the_upgrade_and_no_copy_shows_aborted_records(tmp_path):
    bucket = {"CHRONIK_REMOTE_URL": f"file://{tmp_path}/bucket", "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"}
    cluster = ProcessCluster(tmp_path / "source", environment=SETTINGS | bucket)
    released = older_version(tmp_path / "older", RELEASE_0_6)
    for node in cluster.nodes.values():
        node.program = released
    with cluster, ProcessCluster(tmp_path / "target", 1, SETTINGS) as target:
        make_topic(cluster, TOPIC, settings=CONFIG)
        for number in range(CHECKPOINTS):
            checkpoint(cluster, number)
        upgrade(cluster, 1)
        upgrade(cluster, 2)
        reassign(cluster, TOPIC, {0: [1, 2, 3]})
        lead_again(cluster, TOPIC, 1)
        ctl(cluster, "backup now --timeout 60")
        ctl(target, f"mirror create old --from {cluster.bootstrap} --topics {TOPIC}")
        producer = producer_of(cluster)
        wait_until("the producers to expire", lambda: compact_again(cluster, producer) or count_producers(cluster) <= 1)
        for _ in range(PASSES):
            compact_again(cluster, producer)
        assert count_markers(cluster) >= CHECKPOINTS * 2 // 3
        assert committed_keys(cluster) == {b"total"}

        upgrade(cluster, 3)
        wait_until("the markers to leave", lambda: compact_again(cluster, producer) or count_markers(cluster) == 0, 120)
        assert committed_keys(cluster) == {b"total"}

        wait_until("the upgrade to be finalized", lambda: administer(cluster, "upgrade", "finalize", "--yes").returncode == 0)
        ctl(cluster, "backup now --timeout 60")
        ctl(cluster, f"backup restore {TOPIC} --as restored --timeout 60")
        assert committed_keys(cluster, "restored") == {b"total"}
        ctl(target, "mirror promote old --yes --quiet-for 1ms --timeout 60")
        assert committed_keys(target) == {b"total"}
        assert cluster.surprises() == target.surprises() == []
