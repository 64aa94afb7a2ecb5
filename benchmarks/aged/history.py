"""Gives one partition on real nodes a history, then measures reading, copying and restarting it.

The cost is the CPU time of the nodes and of the helper process of `chronik.testing`, which is the reader.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import psutil

from benchmarks.aged.case import Row
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.protocol._generated.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik.testing import Cluster

FULL_AGE = 1_000_000
LIVE = 20_000
"""Keys or groups that both logs have."""
AT_ONCE = 500
TOPIC = "aged"
TIMEOUT_S = 600
_SETTINGS = {"log.cleaner.backoff.ms": 200, "log.retention.check.interval.ms": 200}
_COMPACTED = {"cleanup.policy": "compact", "segment.ms": 2_000, "min.cleanable.dirty.ratio": 0, "delete.retention.ms": 0}
_PASSES = 4
"""Records go in the first pass, their transactions in the second, the markers in the third. One may be running already."""


def expect_success(codes: Iterable[int]) -> None:
    if failed := set(codes) - {0}:
        raise RuntimeError(f"the broker has refused a request with the error codes {sorted(failed)}")


def connect(cluster: Cluster, topic: str) -> tuple[Connection, Any]:
    """Return a connection to the leader of partition 0, and the partition's metadata."""
    host, _, port = cluster.bootstrap_servers.split(",")[0].rpartition(":")
    with Connection(host, int(port), TIMEOUT_S) as first:

        def led() -> Any:
            found = first.ask(MetadataRequest(topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=True), MetadataResponse)
            return [(broker, one) for one in found.topics[0].partitions for broker in found.brokers if broker.node_id == one.leader_id]

        broker, partition = cluster.wait_for(led, TIMEOUT_S)[0]
    return Connection(broker.host, broker.port, TIMEOUT_S), partition


def record(key: int) -> Record:
    return Record(0, int(time.time() * 1000), b"key-%d" % key, bytes(100))


def produce(connection: Connection, batches: Iterable[bytearray], transactional_id: str | None = None) -> None:
    data = [TopicProduceData(name=TOPIC, partition_data=[PartitionProduceData(index=0, records=bytes(batch)) for batch in batches])]
    request = ProduceRequest(transactional_id=transactional_id, acks=-1, timeout_ms=1000 * TIMEOUT_S, topic_data=data)
    expect_success(one.error_code for topic in connection.send(request, ProduceResponse, 7).responses for one in topic.partition_responses)


def compact(cluster: Cluster, connection: Connection) -> None:
    """Write the live keys, and wait until compaction has removed all that it can."""
    for first in range(0, LIVE, AT_ONCE):
        produce(connection, [build_batch([record(key) for key in range(first, first + AT_ONCE)])])
    for _ in range(_PASSES):
        line = f"{TOPIC}-0: compacted up to offset {cluster.produce(TOPIC, bytes(100), key='key-0') + 1},"
        cluster.wait_for(partial(_logged, cluster, line), TIMEOUT_S)


def _logged(cluster: Cluster, line: str) -> bool:
    return line in cluster.log(1) or line in cluster.log(2)


def _cpu_seconds() -> dict[int, float]:
    found = {}
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            found[child.pid] = sum(child.cpu_times()[:2])
    return found


def _cost_ms(work: Callable[[], object]) -> float:
    before = _cpu_seconds()
    work()
    return 1000 * sum(seconds - before.get(pid, 0) for pid, seconds in _cpu_seconds().items())


def _measure(cluster: Cluster, topic: str) -> dict[str, float]:
    def read() -> None:
        newest = {one.key: one.value for one in cluster.records(topic)}
        if (count := sum(value is not None for value in newest.values())) != LIVE:
            raise RuntimeError(f"{topic} has {count} live keys instead of {LIVE}")

    def restart() -> None:
        cluster.restart()
        connect(cluster, topic)[0].close()

    def copy() -> None:
        connection, partition = connect(cluster, topic)
        with connection:
            wanted = [ReassignablePartition(partition_index=0, replicas=[partition.leader_id, 3 - partition.leader_id])]
            request = AlterPartitionReassignmentsRequest(timeout_ms=60_000, topics=[ReassignableTopic(name=topic, partitions=wanted)])
            expect_success([connection.ask(request, AlterPartitionReassignmentsResponse).responses[0].partitions[0].error_code])
            look = MetadataRequest(topics=[MetadataRequestTopic(name=topic)])
            cluster.wait_for(lambda: len(connection.ask(look, MetadataResponse).topics[0].partitions[0].isr_nodes) == 2, TIMEOUT_S)

    return {"restart": _cost_ms(restart), "read": min(_cost_ms(read) for _ in range(3)), "copy": _cost_ms(copy)}


def compare(topic: str, settings: Mapping[str, object], fill: Callable[[Cluster, Connection, int], None], scale: float) -> Iterator[Row]:
    """`fill(cluster, connection to the leader, rounds)` writes `rounds` times AT_ONCE things that die, and the live data."""
    found = []
    for rounds in (0, max(1, int(scale * FULL_AGE / AT_ONCE))):
        with Cluster(2, {**_SETTINGS, **settings}) as cluster:
            cluster.create_topic(TOPIC, 1, 1, _COMPACTED)
            with connect(cluster, topic)[0] as connection:
                fill(cluster, connection, rounds)
            found.append(_measure(cluster, topic))
    young, aged = found
    return (Row(operation, young[operation], aged[operation]) for operation in young)
