"""DescribeShareGroupOffsets (key 90), versions 0-1: the first unfinished offset of share groups in each partition; -1 if it is unread.

v1 lag (KIP-1226). Sent to the coordinator, which asks the leaders of the partitions.
"""

from __future__ import annotations

from broker.coordinator.groups.share.group import ShareGroup
from broker.network.request import Request
from broker.security.acls import Rights
from broker.serving.api import Api, Split
from broker.serving.groups import coordinator
from broker.serving.permissions import Each, Need, Rule
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from broker.shares.jobs import Position
from chronik._kafka.errors import KafkaError
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsRequestGroup as AskedGroup
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsResponseGroup as GroupResult
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsResponsePartition as PartitionResult
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsResponseTopic as TopicResult
from chronik._kafka.security.acls import Operation, Resource


async def handle(services: Services, request: Request, body: DescribeShareGroupOffsetsRequest) -> DescribeShareGroupOffsetsResponse:
    response, rights = DescribeShareGroupOffsetsResponse(), services.authorizer.rights(request.connection)
    for asked in body.groups:
        result = GroupResult(group_id=asked.group_id)
        try:
            result.topics = [await _topic(services, rights, asked.group_id, *wanted) for wanted in _wanted(services, rights, asked)]
        except KafkaError as error:
            result.error_code, result.error_message = error.code, error.message or None
        response.groups.append(result)
    return response


def _wanted(services: Services, rights: Rights | None, asked: AskedGroup) -> list[tuple[str, list[int]]]:
    group = coordinator(services, asked.group_id).managed.groups.get(asked.group_id)
    if asked.topics is not None:
        services.check_partitions(sum(len(topic.partitions) + 1 for topic in asked.topics))
        return [(topic.topic_name, topic.partitions) for topic in asked.topics]
    topics = group.existing_topics() if isinstance(group, ShareGroup) else []
    visible = [topic for topic in topics if rights is None or rights.may(Operation.DESCRIBE, Resource.TOPIC, topic.name)]
    return [(topic.name, list(range(len(topic.partitions)))) for topic in visible]


async def _topic(services: Services, rights: Rights | None, group_id: str, name: str, indexes: list[int]) -> TopicResult:
    if rights is not None and not rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
        error = services.authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, name)
        return TopicResult(topic_name=name, partitions=[_partition(index, Position(error.code, error.message)) for index in indexes])
    topic = services.topic(name)
    ids = {index: topic.partitions[index].group_id for index in indexes if topic is not None and 0 <= index < len(topic.partitions)}
    found = await services.broker.shares.positions.read(group_id, ids.values())
    partitions = [_partition(index, found[ids[index]] if index in ids else Position()) for index in indexes]
    return TopicResult(topic_name=name, topic_id=ZERO_ID if topic is None else topic.topic_id, partitions=partitions)


def _partition(index: int, position: Position) -> PartitionResult:
    return PartitionResult(
        partition_index=index,
        start_offset=position.start_offset,
        leader_epoch=position.leader_epoch,
        lag=position.lag,
        error_code=position.error,
        error_message=position.message or None,
    )


def on_error(body: DescribeShareGroupOffsetsRequest, code: int, message: str) -> DescribeShareGroupOffsetsResponse:
    groups = [GroupResult(group_id=one.group_id, error_code=code, error_message=message or None) for one in body.groups]
    return DescribeShareGroupOffsetsResponse(groups=groups)


API = Api(
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    versions=(0, 1),
    rights=Rule(each=[Each("groups", "groups", Need(Operation.DESCRIBE, Resource.GROUP, "group_id"))], text="DESCRIBE on each group and each topic"),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("groups",), ("groups",), expanding=(("groups",), 1))],
)
