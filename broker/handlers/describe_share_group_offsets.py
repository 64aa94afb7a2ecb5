"""DescribeShareGroupOffsets (key 90), versions 0-1: the first unfinished offset of share groups in each partition; -1 if it is not known yet.

v1 lag (KIP-1226). Sent to the coordinator, which asks the leaders of the partitions. A tagged field of Chronik asks for single jobs.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from broker.coordinator.groups.share.group import ShareGroup
from broker.network.request import Request
from broker.security.acls import Rights
from broker.serving.api import Api, Split
from broker.serving.groups import coordinator
from broker.serving.permissions import Each, Need, Rule
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from broker.serving.shares import readable_topic
from broker.shares.reports.position import Position
from broker.shares.reports.unread import topics_by_named_group, topics_of, with_unread
from chronik._jobs.queries import JobQuery
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsRequestGroup as AskedGroup
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsResponseGroup as GroupResult
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsResponsePartition as PartitionResult
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsResponseTopic as TopicResult
from chronik._kafka.security.acls import Operation, Resource


class _Question(NamedTuple):
    """`group`: None before its first member."""

    group_id: str
    group: ShareGroup | None
    include_due: bool


async def handle(services: Services, request: Request, body: DescribeShareGroupOffsetsRequest) -> DescribeShareGroupOffsetsResponse:
    response, rights = DescribeShareGroupOffsetsResponse(), services.authorizer.rights(request.connection)
    for asked in body.groups:
        result = GroupResult(group_id=asked.group_id)
        try:
            found = coordinator(services, asked.group_id).managed.groups.get(asked.group_id)
            question = _Question(asked.group_id, found if isinstance(found, ShareGroup) else None, body.include_due)
            result.topics = [await _topic(services, rights, question, *wanted) for wanted in _wanted(services, rights, asked, question.group)]
            if asked.job_query:
                result.job_answer = await _jobs(services, request, asked)
        except KafkaError as error:
            result.error_code, result.error_message = error.code, error.message or None
        response.groups.append(result)
    return response


async def _jobs(services: Services, request: Request, asked: AskedGroup) -> bytes:
    try:
        query = msgspec.msgpack.decode(asked.job_query, type=JobQuery)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"The query for jobs cannot be read: {error}") from None
    shares = services.broker.shares
    if query.letters and query.partition < 0:
        return msgspec.msgpack.encode(shares.letters.find_topic(asked.group_id, query.topic))
    topic = readable_topic(services, request, query.topic)
    requests = shares.letters if query.letters else shares.jobs
    return msgspec.msgpack.encode(await requests.query(asked.group_id, topic, query))


def _wanted(services: Services, rights: Rights | None, asked: AskedGroup, group: ShareGroup | None) -> list[tuple[str, list[int]]]:
    if asked.topics is not None:
        services.check_partitions(sum(len(topic.partitions) + 1 for topic in asked.topics))
        return [(topic.topic_name, topic.partitions) for topic in asked.topics]
    topics = topics_of(group, topics_by_named_group(services.broker.shares.context.image()).get(asked.group_id, ()))
    visible = [topic for topic in topics if rights is None or rights.may(Operation.DESCRIBE, Resource.TOPIC, topic.name)]
    return [(topic.name, list(range(len(topic.partitions)))) for topic in visible]


async def _topic(services: Services, rights: Rights | None, question: _Question, name: str, indexes: list[int]) -> TopicResult:
    if rights is not None and not rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
        error = services.authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, name)
        return TopicResult(topic_name=name, partitions=[_partition(index, Position(error.code, error.message)) for index in indexes])
    topic = services.topic(name)
    ids = {index: topic.partitions[index].group_id for index in indexes if topic is not None and 0 <= index < len(topic.partitions)}
    found = await services.broker.shares.positions.read(question.group_id, ids.values())
    positions = {index: with_unread(found[one], question.group_id, question.group, topic, index) for index, one in ids.items() if topic is not None}
    partitions = [_partition(index, positions.get(index, Position()), question.include_due) for index in indexes]
    return TopicResult(topic_name=name, topic_id=ZERO_ID if topic is None else topic.topic_id, partitions=partitions)


def _partition(index: int, position: Position, include_due: bool = False) -> PartitionResult:
    return PartitionResult(
        partition_index=index,
        start_offset=position.start_offset,
        leader_epoch=position.leader_epoch,
        lag=position.lag,
        error_code=position.error,
        error_message=position.message or None,
        due=position.jobs.due if include_due and position.jobs is not None else -1,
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
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(("groups",), ("groups",), expanding=(("groups",), 1))],
)
