"""A partition of the offsets topic, with segments of 1 MiB, after a million groups have each committed an offset and expired."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from benchmarks.aged.case import Row
from benchmarks.aged.history import AT_ONCE, LIVE, TIMEOUT_S, TOPIC, compare, connect, expect_success
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.protocol._generated.list_groups import ListGroupsRequest, ListGroupsResponse
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from chronik.testing import Cluster

_VERSION = 2
"""Of OffsetCommit. It has a retention time."""
_CONNECTIONS = 100
_SETTINGS = {
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 1,
    "offsets.topic.segment.bytes": 1 << 20,
    "offsets.retention.check.interval.ms": 10_000,
    "log.retention.check.interval.ms": 300_000,
}


def _fill(cluster: Cluster, connection: Connection, rounds: int) -> None:
    topics = [OffsetCommitRequestTopic(name=TOPIC, partitions=[OffsetCommitRequestPartition(partition_index=0, committed_offset=1)])]
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(cluster, GROUPS_TOPIC)[0]) for _ in range(_CONNECTIONS)]
        for first in range(0, LIVE + rounds * AT_ONCE, _CONNECTIONS):
            for number, client in enumerate(clients, first):
                client.start(OffsetCommitRequest(group_id=f"group-{number}", retention_time_ms=-1 if number < LIVE else 1, topics=topics), _VERSION)
            expect_success(client.finish(OffsetCommitResponse, _VERSION).topics[0].partitions[0].error_code for client in clients)

    def all_expired() -> bool:
        time.sleep(2)  # the response is large
        return len(connection.ask(ListGroupsRequest(), ListGroupsResponse).groups) == LIVE

    cluster.wait_for(all_expired, TIMEOUT_S)


def run(directory: Path, scale: float) -> Iterator[Row]:
    return compare(GROUPS_TOPIC, _SETTINGS, _fill, scale)
