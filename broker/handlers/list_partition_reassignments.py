"""ListPartitionReassignments (key 46), version 0: list reassignments in progress, with the replicas being added and removed (KIP-455).

Null topics mean all. Partitions without a reassignment are left out.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from broker.io.steps import Steps
from broker.metadata.image import PartitionImage, TopicImage
from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.long_responses import Build
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from chronik._kafka.security.acls import Operation


def handle(services: Services, request: Request, body: ListPartitionReassignmentsRequest) -> Build:
    return partial(_build, services, body)


def _build(services: Services, body: ListPartitionReassignmentsRequest) -> Steps[ListPartitionReassignmentsResponse]:
    topics: dict[str, OngoingTopicReassignment] = {}
    for topic, partition in _asked(services, body):
        if partition.original:
            yield 1
            ongoing = topics.setdefault(topic.name, OngoingTopicReassignment(name=topic.name))
            ongoing.partitions.append(
                OngoingPartitionReassignment(
                    partition_index=partition.partition,
                    replicas=list(partition.shown_replicas),
                    adding_replicas=list(partition.adding),
                    removing_replicas=list(partition.removing),
                )
            )
    return ListPartitionReassignmentsResponse(error_message=None, topics=list(topics.values()))


def _asked(services: Services, body: ListPartitionReassignmentsRequest) -> Iterable[tuple[TopicImage, PartitionImage]]:
    if body.topics is None:
        for topic in services.broker.image.topics.values():
            for partition in topic.partitions:
                yield topic, partition
        return
    for asked in body.topics:
        found = services.topic(asked.name)
        if found is not None:
            for index in dict.fromkeys(asked.partition_indexes):
                if 0 <= index < len(found.partitions):
                    yield found, found.partitions[index]


def on_error(body: ListPartitionReassignmentsRequest, code: int, message: str) -> ListPartitionReassignmentsResponse:
    return ListPartitionReassignmentsResponse(error_code=code, error_message=message or ErrorCode(code).name)


API = Api(
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    versions=(0, 0),
    rights=on_cluster(Operation.DESCRIBE),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(ListPartitionReassignmentsResponse),
)
