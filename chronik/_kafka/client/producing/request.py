"""The one Produce request of the client. It names topics by id where the broker can, so a batch never goes to a new topic with the same name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.partitions import TopicPartition, by_topic, last_version
from chronik._kafka.protocol._generated.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)

ACKS_ALL = -1


class EncodedBatch(NamedTuple):
    topic_id: bytes
    data: bytes


def produce(client: Client, node: int, batches: Mapping[TopicPartition, EncodedBatch]) -> dict[TopicPartition, PartitionProduceResponse]:
    """One attempt. The results may have errors of their own."""
    request = ProduceRequest(acks=ACKS_ALL, timeout_ms=client.timeout_ms)
    for name, numbers in by_topic(batches).items():
        partitions = [PartitionProduceData(index=number, records=batches[name, number].data) for number in numbers]
        request.topic_data.append(TopicProduceData(name=name, topic_id=batches[name, numbers[0]].topic_id, partition_data=partitions))
    names = {topic.topic_id: topic.name for topic in request.topic_data}
    answer = client.broker(node, batches).ask(request, ProduceResponse, last_version(names))
    return {(topic.name or names[topic.topic_id], one.index): one for topic in answer.responses for one in topic.partition_responses}
