"""A compacted topic after a million idempotent producers have each written a record and expired."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.aged.case import Row
from benchmarks.aged.history import AT_ONCE, TIMEOUT_S, TOPIC, compact, compare, produce, record
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.protocol._generated.describe_producers import DescribeProducersRequest, DescribeProducersResponse, TopicRequest
from chronik._kafka.records.builder import build_batch
from chronik.testing import Cluster


def _fill(cluster: Cluster, connection: Connection, rounds: int) -> None:
    for number in range(rounds):
        produce(connection, (build_batch([record(one)], producer=(number * AT_ONCE + one, 0, 0)) for one in range(AT_ONCE)))
    request = DescribeProducersRequest(topics=[TopicRequest(name=TOPIC, partition_indexes=[0])])

    def all_expired() -> bool:
        time.sleep(2)  # the response is large
        return not connection.ask(request, DescribeProducersResponse).topics[0].partitions[0].active_producers

    cluster.wait_for(all_expired, TIMEOUT_S)
    compact(cluster, connection)


def run(directory: Path, scale: float) -> Iterator[Row]:
    return compare(TOPIC, {"producer.id.expiration.ms": 1_000}, _fill, scale)
