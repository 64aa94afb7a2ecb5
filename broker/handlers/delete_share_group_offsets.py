"""DeleteShareGroupOffsets (key 92), version 0: make a share group forget topics that no member reads."""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.permissions import Need, Rule, each_topic
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_share_group_offsets import DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse
from chronik._kafka.protocol._generated.delete_share_group_offsets import DeleteShareGroupOffsetsResponseTopic as TopicResult
from chronik._kafka.security.acls import Operation, Resource


async def handle(services: Services, request: Request, body: DeleteShareGroupOffsetsRequest) -> DeleteShareGroupOffsetsResponse:
    results = []
    for asked in body.topics:
        topic = services.topic(asked.topic_name)
        results.append(TopicResult(topic_name=asked.topic_name, topic_id=ZERO_ID if topic is None else topic.topic_id))
    deleted = await services.broker.shares.administration.delete_offsets(body.group_id, {result.topic_name: result.topic_id for result in results})
    for result in results:
        if result.topic_id not in deleted:
            result.error_code, result.error_message = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The group has no offsets of such a topic."
    return DeleteShareGroupOffsetsResponse(responses=results)


def on_error(body: DeleteShareGroupOffsetsRequest, code: int, message: str) -> DeleteShareGroupOffsetsResponse:
    refused = body.topics if code == ErrorCode.TOPIC_AUTHORIZATION_FAILED else ()
    results = [TopicResult(topic_name=topic.topic_name, error_code=code, error_message=message) for topic in refused]
    return DeleteShareGroupOffsetsResponse(error_code=code, error_message=message or None, responses=results)


API = Api(
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
    versions=(0, 0),
    rights=Rule([Need(Operation.DELETE, Resource.GROUP, "group_id")], each=each_topic(Operation.READ, "responses", "topic_name")),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(DeleteShareGroupOffsetsResponse),
)
