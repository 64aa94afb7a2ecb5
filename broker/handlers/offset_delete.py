"""OffsetDelete (key 47), version 0, never flexible: delete offsets of topics that the group is not subscribed to (KIP-496)."""

from __future__ import annotations

from broker.coordinator.groups.offsets import TopicPartition
from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.groups import coordinator
from broker.serving.permissions import Need, Rule, each_topic
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: OffsetDeleteRequest, reply: Reply) -> None:
    image = services.broker.image
    wanted = [(topic.name, partition.partition_index) for topic in body.topics for partition in topic.partitions]
    known = [where for where in wanted if image.partition(*where) is not None]

    def done(errors: dict[TopicPartition, ErrorCode]) -> None:
        reply(OffsetDeleteResponse(topics=_topics(body, errors, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)))

    def failed(error: KafkaError) -> None:
        reply(OffsetDeleteResponse(error_code=error.code))

    try:
        machine = coordinator(services, body.group_id)
    except KafkaError as error:
        failed(error)
        return
    machine.delete_offsets(body.group_id, known, done, failed, request_bytes=request.kept_bytes)


def on_error(body: OffsetDeleteRequest, code: int, message: str) -> OffsetDeleteResponse:
    return OffsetDeleteResponse(error_code=code, topics=_topics(body, {}, code))


def _topics(body: OffsetDeleteRequest, errors: dict[TopicPartition, ErrorCode], otherwise: int) -> list[OffsetDeleteResponseTopic]:
    def result(topic: str, index: int) -> OffsetDeleteResponsePartition:
        return OffsetDeleteResponsePartition(partition_index=index, error_code=errors.get((topic, index), otherwise))

    return [
        OffsetDeleteResponseTopic(name=topic.name, partitions=[result(topic.name, one.partition_index) for one in topic.partitions])
        for topic in body.topics
    ]


API = Api(
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    versions=(0, 0),
    rights=Rule([Need(Operation.DELETE, Resource.GROUP, "group_id")], each=each_topic(Operation.READ)),
    handler=replying(handle),
    on_error=on_error,
    splits=[Split(PARTITIONS, PARTITIONS)],
)
