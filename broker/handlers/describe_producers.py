"""DescribeProducers (key 61), version 0: list the active producers of partitions, with the start offsets of their open transactions (KIP-664)."""

from __future__ import annotations

from functools import partial

from broker.io.steps import Steps, in_steps
from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.long_responses import Build
from broker.serving.permissions import Rule, each_topic
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicResponse,
)
from chronik._kafka.security.acls import Operation

PRODUCER_ELEMENTS = 5
"""A producer takes as long as so many elements of other responses."""


def handle(services: Services, request: Request, body: DescribeProducersRequest) -> Build:
    return partial(_build, services, body)


def _build(services: Services, body: DescribeProducersRequest) -> Steps[DescribeProducersResponse]:
    topics = []
    for topic in body.topics:
        topics.append(TopicResponse(name=topic.name))
        for index in topic.partition_indexes:
            topics[-1].partitions.append((yield from _describe(services, topic.name, index)))
    return DescribeProducersResponse(topics=topics)


def _describe(services: Services, topic: str, index: int) -> Steps[PartitionResponse]:
    partition = services.broker.partitions.get(topic, index)
    if partition is None:
        return PartitionResponse(partition_index=index, error_code=services.not_here(topic, index)[0])
    found = partition.describe_producers()
    if isinstance(found, ErrorCode):
        return PartitionResponse(partition_index=index, error_code=found)
    states = (
        ProducerState(
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            last_sequence=producer.last_sequence,
            last_timestamp=producer.last_timestamp,
            coordinator_epoch=producer.coordinator_epoch,
            current_txn_start_offset=producer.first_offset,
        )
        for producer in found
    )
    producers = yield from in_steps(states, PRODUCER_ELEMENTS)
    return PartitionResponse(partition_index=index, active_producers=producers)


def on_error(body: DescribeProducersRequest, code: int, message: str) -> DescribeProducersResponse:
    return DescribeProducersResponse(
        topics=[
            TopicResponse(
                name=topic.name,
                partitions=[PartitionResponse(partition_index=index, error_code=code, error_message=message) for index in topic.partition_indexes],
            )
            for topic in body.topics
        ]
    )


API = Api(
    DescribeProducersRequest,
    DescribeProducersResponse,
    versions=(0, 0),
    rights=Rule(each=each_topic(Operation.READ)),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(("topics", "partition_indexes"), PARTITIONS, expanding=(("topics", "partition_indexes"), 1))],
)
