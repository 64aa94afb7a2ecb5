"""DeleteTopics (key 20), versions 1-6: delete topics and their data. Any broker accepts the request and forwards it to the controller.

v4 flexible · v5 error message, quota error · v6 by name or by id (KIP-516).
"""

from __future__ import annotations

from collections import Counter

from broker.metadata.image import TopicImage
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.permissions import Access, Limited, Rule, split
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.delete_topics import DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from chronik._kafka.security.acls import Operation, Resource

NO_SUCH_TOPIC = "There is no such topic."


async def handle(services: Services, request: Request, body: DeleteTopicsRequest) -> DeleteTopicsResponse:
    if services.broker.settings.get("delete.topic.enable") is False:
        return on_error(body, ErrorCode.TOPIC_DELETION_DISABLED, "delete.topic.enable is false.")
    answers = {}
    wanted: dict[tuple[str | None, bytes], str | bytes] = {}
    found = [(asked, services.topic(asked.topic_id if asked.name is None else asked.name)) for asked in _asked(body)]
    times = Counter(_identity(asked, topic) for asked, topic in found)
    for asked, topic in found:
        key = (asked.name, asked.topic_id)
        answer = answers[key] = DeletableTopicResult(name=asked.name, topic_id=asked.topic_id)
        if asked.name is not None and asked.topic_id != ZERO_ID:
            answer.error_code = ErrorCode.INVALID_REQUEST
            answer.error_message = "A topic is named by its name or by its id, not by both."
        elif asked.name is None and asked.topic_id == ZERO_ID:
            answer.error_code = ErrorCode.INVALID_REQUEST
            answer.error_message = "Neither the topic's name nor its id is given."
        elif times[_identity(asked, topic)] > 1:
            answer.error_code = ErrorCode.INVALID_REQUEST
            answer.error_message = "The request names the topic more than once; it was not deleted."
        elif topic is None:
            answer.error_code = ErrorCode.UNKNOWN_TOPIC_ID if asked.name is None else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            answer.error_message = NO_SUCH_TOPIC
        else:
            answer.name = topic.name
            answer.topic_id = topic.topic_id
            wanted[key] = asked.topic_id if asked.name is None else asked.name
    if wanted:
        results = await services.throttling.change_topics(
            request,
            list(wanted.values()),
            lambda key: len(known.partitions) if (known := services.topic(key)) else 0,
            lambda allowed: services.broker.controller.delete_topics(allowed, body.timeout_ms),
            refuses=request.api_version >= 5,
        )
        for key, result in zip(wanted, results, strict=True):
            answers[key].error_code = result.error
            answers[key].error_message = (result.message or result.error.name) if result.error else None
    return DeleteTopicsResponse(responses=list(answers.values()))


def on_error(body: DeleteTopicsRequest, code: int, message: str) -> DeleteTopicsResponse:
    return DeleteTopicsResponse(
        responses=[
            DeletableTopicResult(name=topic.name, topic_id=topic.topic_id, error_code=code, error_message=message or None) for topic in _asked(body)
        ]
    )


def _identity(asked: DeleteTopicState, topic: TopicImage | None) -> str | bytes:
    """A key that is the same whether the topic is named or given by id."""
    return topic.topic_id if topic is not None else asked.name or asked.topic_id


def _asked(body: DeleteTopicsRequest) -> list[DeleteTopicState]:
    return [*body.topics, *(DeleteTopicState(name=name) for name in body.topic_names)]


def _limit(access: Access, body: DeleteTopicsRequest) -> Limited:
    """Refuse the topics that the client may not delete. A client that may describe a topic learns that it does not exist."""
    rights = access.rights
    if rights.may(Operation.DELETE, Resource.CLUSTER):
        return body, None

    def refusal(asked: DeleteTopicState | str) -> KafkaError | None:
        name = access.name_of(asked, "name")
        if name is None or rights.may(Operation.DELETE, Resource.TOPIC, name):
            return None
        if name not in access.image.topics and rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, NO_SUCH_TOPIC)
        return access.authorizer.refuse(rights, Operation.DELETE, Resource.TOPIC, name)

    return split(access, body, "topics" if body.topics else "topic_names", "responses", refusal)


API = Api(
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    versions=(1, 6),
    rights=Rule(limit=_limit, text="DELETE on the cluster or DELETE on each topic"),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("topics",), ("responses",), since=6), Split(("topic_names",), ("responses",))],
)
