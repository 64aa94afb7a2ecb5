"""AlterPartitionReassignments (key 45), versions 0-1: move partitions to other brokers, or cancel a move (null replicas). KIP-455.

v1 may refuse to change the replication factor (KIP-860). Any broker accepts the request. The controller records the target, and the leader of each
partition replaces one replica at a time: a learner catches up and becomes a voter, then an old replica is removed.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split, only_code
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from chronik._kafka.security.acls import Operation
from wal.entry import META_TOPIC


async def handle(services: Services, request: Request, body: AlterPartitionReassignmentsRequest) -> AlterPartitionReassignmentsResponse:
    response = AlterPartitionReassignmentsResponse(allow_replication_factor_change=body.allow_replication_factor_change, error_message=None)
    items: list[tuple[str, int, tuple[int, ...] | None]] = []
    answers: list[ReassignablePartitionResponse] = []
    for topic in body.topics:
        topic_response = ReassignableTopicResponse(name=topic.name)
        response.responses.append(topic_response)
        for partition in topic.partitions:
            answer = ReassignablePartitionResponse(partition_index=partition.partition_index, error_message=None)
            topic_response.partitions.append(answer)
            answers.append(answer)
            name = topic.name if topic.name != META_TOPIC else ""  # `__meta` is not visible to clients
            items.append((name, partition.partition_index, None if partition.replicas is None else tuple(partition.replicas)))
    if items:
        results = await services.broker.controller.alter_reassignments(items, body.timeout_ms, body.allow_replication_factor_change)
        for answer, result in zip(answers, results, strict=True):
            answer.error_code = result.error
            answer.error_message = (result.message or result.error.name) if result.error else None
    return response


def on_error(body: AlterPartitionReassignmentsRequest, code: int, message: str) -> AlterPartitionReassignmentsResponse:
    """The partitions contain the error too: Java's admin client reports an unknown error for those that it does not find."""
    text = message or ErrorCode(code).name
    topics = [
        ReassignableTopicResponse(
            name=topic.name,
            partitions=[
                ReassignablePartitionResponse(partition_index=one.partition_index, error_code=code, error_message=text) for one in topic.partitions
            ],
        )
        for topic in body.topics
    ]
    return AlterPartitionReassignmentsResponse(error_code=code, error_message=text, responses=topics)


API = Api(
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    versions=(0, 1),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(AlterPartitionReassignmentsResponse),
    splits=[Split(PARTITIONS, ("responses", "partitions"))],
)
