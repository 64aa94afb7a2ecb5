"""CreatePartitions (key 37), versions 0-3: add partitions to topics. Any broker accepts the request and forwards it to the controller.

v1 same · v2 flexible · v3 quota error. `count` is the new total. With null assignments the controller places the replicas.
"""

from __future__ import annotations

from collections import Counter

from broker.metadata.operations.topics import check_partition_count
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.leaders_wait import wait_for_leaders
from broker.serving.permissions import Rule, each_topic
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from chronik._kafka.security.acls import Operation


async def handle(services: Services, request: Request, body: CreatePartitionsRequest) -> CreatePartitionsResponse:
    counts = Counter(topic.name for topic in body.topics)
    answers = {topic.name: CreatePartitionsTopicResult(name=topic.name) for topic in body.topics}
    good = []
    for topic in body.topics:
        answer = answers[topic.name]
        try:
            _check(services, topic, counts[topic.name] > 1)
        except KafkaError as error:
            answer.error_code, answer.error_message = error.code, error.message
        else:
            assignments = None if topic.assignments is None else [tuple(assignment.broker_ids) for assignment in topic.assignments]
            good.append((topic.name, topic.count, assignments))
    if good:
        results = await services.throttling.change_topics(
            request,
            good,
            lambda topic: 0 if body.validate_only else topic[1] - len(services.broker.image.topics[topic[0]].partitions),
            lambda allowed: services.broker.controller.create_partitions(allowed, body.timeout_ms, body.validate_only),
            refuses=request.api_version >= 3,
        )
        for (name, _, _), result in zip(good, results, strict=True):
            answers[name].error_code = result.error
            answers[name].error_message = (result.message or result.error.name) if result.error else None
        if not body.validate_only:
            grown = [one for (name, _, _), result in zip(good, results, strict=True) if not result.error and (one := services.topic(name))]
            await wait_for_leaders(services.broker, grown, body.timeout_ms)
    return CreatePartitionsResponse(results=list(answers.values()))


def _check(services: Services, topic: CreatePartitionsTopic, repeated: bool) -> None:
    """Raise KafkaError if the topic can be refused without asking the controller."""
    known = services.topic(topic.name)
    if repeated:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
    if known is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic-partition.")
    check_partition_count(known, topic.count)


def on_error(body: CreatePartitionsRequest, code: int, message: str) -> CreatePartitionsResponse:
    return CreatePartitionsResponse(
        results=[
            CreatePartitionsTopicResult(name=name, error_code=code, error_message=message or None)
            for name in dict.fromkeys(topic.name for topic in body.topics)
        ]
    )


API = Api(
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    versions=(0, 3),
    rights=Rule(each=each_topic(Operation.ALTER, "results")),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("topics",), ("results",))],
)
