"""The topics of a Metadata response have the same bytes as with the generated classes."""

from __future__ import annotations

import pytest

from chronik._kafka.protocol._generated.metadata import MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic
from chronik._kafka.protocol.metadata import NO_OPERATIONS, TopicsWriter

LISTS = [([1, 2, 3], [2, 1], []), ([1, 2, 3], [2, 1], [3]), ([], [], []), ([*range(200)], [0], [*range(1, 200)])]


def topic(name: str | None, partitions: int, error: int = 0, operations: int = NO_OPERATIONS) -> MetadataResponseTopic:
    found = MetadataResponseTopic(error_code=error, name=name, topic_id=b"i" * 16, is_internal=partitions == 1)
    found.topic_authorized_operations = operations
    for index in range(partitions):
        one = MetadataResponsePartition(error_code=index % 2 * 5, partition_index=index, leader_id=index - 1, leader_epoch=7 * index - 1)
        one.replica_nodes, one.isr_nodes, one.offline_replicas = LISTS[index % len(LISTS)]
        found.partitions.append(one)
    return found


@pytest.mark.parametrize("version", range(MetadataResponse.max_version + 1))
@pytest.mark.parametrize("repeats", [0, 1, 50])
def test_same_bytes(version: int, repeats: int) -> None:
    topics = [topic("a", 1, operations=3576), topic("é" * 200, 130), topic(None if version >= 12 else "", 0, error=100)] * repeats
    writer = TopicsWriter(version)
    for one in topics:
        writer.begin_topic(one.error_code, one.name, one.topic_id, one.is_internal, len(one.partitions))
        for part in one.partitions:
            nodes = tuple(part.replica_nodes), tuple(part.isr_nodes), tuple(part.offline_replicas)
            writer.partition(part.error_code, part.partition_index, part.leader_id, part.leader_epoch, nodes)
        writer.end_topic(one.topic_authorized_operations)
    rest = MetadataResponse(brokers=[MetadataResponseBroker(node_id=1, host="h", port=9)], cluster_id="c", controller_id=1, error_code=3)
    assert writer.response(rest) == rest.replaced("topics", topics).encode(version)
