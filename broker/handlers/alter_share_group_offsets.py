"""AlterShareGroupOffsets (key 91), version 0: let an empty share group begin again at given offsets. Creates the group if it is missing.

Unfinished jobs before these offsets count as cancelled, unless a tagged field of Chronik keeps them.
With another, it cancels single jobs, makes them due or closes dead letters instead, also while members work.
With a third, the revert of a mirror gives one queue or dead-letter index a whole position.
"""

from __future__ import annotations

import asyncio

import msgspec

from broker.coordinator.groups.share.member import check_ids
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_7, check_finalized
from broker.network.request import Request
from broker.partition.positions import checked
from broker.partition.shares import PackedProgress
from broker.serving.api import Api, only_code
from broker.serving.groups import with_group_kinds
from broker.serving.permissions import Access, Limited, Rule, each_topic
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from broker.serving.shares import readable_topic
from broker.settings.share_groups import LETTERS, enables_letters, groups_with_letters_in
from chronik._base.errors import DamageError
from chronik._jobs.dead_letters import PROGRESS_SUFFIX
from chronik._jobs.queries import JobAction, LetterAction
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.alter_share_group_offsets import AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse
from chronik._kafka.protocol._generated.alter_share_group_offsets import AlterShareGroupOffsetsResponsePartition as PartitionResult
from chronik._kafka.protocol._generated.alter_share_group_offsets import AlterShareGroupOffsetsResponseTopic as TopicResult
from chronik._kafka.security.acls import Operation, Resource
from wal.entry import GroupId

ACTIONS = (*JobAction, *LetterAction)


async def handle(services: Services, request: Request, body: AlterShareGroupOffsetsRequest) -> AlterShareGroupOffsetsResponse:
    check_ids(body.group_id)
    if (raising_level := with_group_kinds(services, lambda: None)) is not None:
        await raising_level
    if body.job_changes:
        return await _change_jobs(services, request, body)
    if body.of_letters or any(one.position for topic in body.topics for one in topic.partitions):
        return await _set_position(services, request, body)
    response = AlterShareGroupOffsetsResponse()
    topics: dict[str, TopicImage] = {}
    offsets: dict[GroupId, int] = {}
    pending: list[tuple[GroupId, PartitionResult]] = []
    for asked in body.topics:
        topic = services.topic(asked.topic_name)
        results = [PartitionResult(partition_index=one.partition_index) for one in asked.partitions]
        response.responses.append(TopicResult(topic_name=asked.topic_name, topic_id=topic.topic_id if topic else ZERO_ID, partitions=results))
        for one, result in zip(asked.partitions, results, strict=True):
            if topic is None or not 0 <= one.partition_index < len(topic.partitions):
                result.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            elif one.start_offset < 0:
                result.error_code, result.error_message = ErrorCode.INVALID_REQUEST, "The start offset must not be negative."
            else:
                partition_id = topic.partitions[one.partition_index].group_id
                topics[topic.name], offsets[partition_id] = topic, one.start_offset
                pending.append((partition_id, result))
    found = await services.broker.shares.administration.set_offsets(body.group_id, topics.values(), offsets, body.keeps_unfinished)
    for partition_id, result in pending:
        result.error_code, result.error_message = found[partition_id].error, found[partition_id].message or None
    return response


async def _set_position(services: Services, request: Request, body: AlterShareGroupOffsetsRequest) -> AlterShareGroupOffsetsResponse:
    shares = services.broker.shares
    check_finalized(shares.context.image(), RELEASE_0_7, "A reset to a whole position")
    if not body.topics:  # the user may not read its topic, which the response gets to say
        return AlterShareGroupOffsetsResponse()
    if len(body.topics) > 1 or len(body.topics[0].partitions) != 1:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "A request with a whole position names one partition.")
    topic = readable_topic(services, request, body.topics[0].topic_name)
    asked = body.topics[0].partitions[0]
    if not 0 <= asked.partition_index < len(topic.partitions):
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    if body.of_letters:
        _check_letters(services, request, topic)
    try:
        position = await asyncio.to_thread(checked, msgspec.msgpack.decode(asked.position, type=PackedProgress))
    except (msgspec.MsgspecError, DamageError, ValueError, OverflowError) as error:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"The position cannot be used: {error}") from None
    partition_id = topic.partitions[asked.partition_index].group_id
    if body.of_letters:
        await shares.positions.store(LETTERS, partition_id, position, is_foreign=True)
    else:
        await shares.administration.set_position(body.group_id, topic, partition_id, position)
    results = [PartitionResult(partition_index=asked.partition_index)]
    return AlterShareGroupOffsetsResponse(responses=[TopicResult(topic_name=topic.name, topic_id=topic.topic_id, partitions=results)])


def _check_letters(services: Services, request: Request, topic: TopicImage) -> None:
    """An index has the letters of all groups that share the topic, so it needs the right to reset each of them, and to write letters."""
    if not enables_letters(topic.configs):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Topic {topic.name} is no dead-letter topic.")
    groups = groups_with_letters_in(topic.name, services.broker.shares.context.image().group_configs)
    rights = services.authorizer.rights(request.connection)
    for needed in [(Operation.WRITE, Resource.TOPIC, topic.name), *((Operation.READ, Resource.GROUP, group) for group in groups)]:
        if rights is not None and not rights.may(*needed):
            raise services.authorizer.refuse(rights, *needed)


async def _change_jobs(services: Services, request: Request, body: AlterShareGroupOffsetsRequest) -> AlterShareGroupOffsetsResponse:
    change, *others = body.job_changes
    if others or body.topics or change.action not in ACTIONS:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"A request for jobs has one action ({', '.join(ACTIONS)}), and sets no offsets.")
    topic = readable_topic(services, request, change.topic_name)
    if topic.topic_id != change.topic_id:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, "The topic was deleted and created again; list its jobs again.")
    spans = [(one.first_offset, one.last_offset + 1) for one in change.offsets]
    shares = services.broker.shares
    if change.action in list(LetterAction):
        touched = await shares.letters.close(body.group_id, topic, change.partition_index, LetterAction(change.action), spans)
    else:
        touched = await shares.jobs.act(body.group_id, topic, change.partition_index, JobAction(change.action), spans)
    return AlterShareGroupOffsetsResponse(changed_jobs=touched.jobs, running_jobs=touched.running)


def _check_group(access: Access, body: AlterShareGroupOffsetsRequest) -> Limited:
    """The right with which 0.5.0 resends letters is still enough for that."""
    only_resends = [change.action for change in body.job_changes] == [LetterAction.RESEND]
    may_resend = only_resends and access.rights.may(Operation.READ, Resource.GROUP, body.group_id + PROGRESS_SUFFIX)
    access.need(Operation.DESCRIBE if may_resend else Operation.READ, Resource.GROUP, body.group_id)
    return body, None


def on_error(body: AlterShareGroupOffsetsRequest, code: int, message: str) -> AlterShareGroupOffsetsResponse:
    response = AlterShareGroupOffsetsResponse(error_code=code, error_message=message or None)
    for topic in body.topics if code == ErrorCode.TOPIC_AUTHORIZATION_FAILED else ():
        partitions = [PartitionResult(partition_index=one.partition_index, error_code=code, error_message=message) for one in topic.partitions]
        response.responses.append(TopicResult(topic_name=topic.topic_name, partitions=partitions))
    return response


API = Api(
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    versions=(0, 0),
    rights=Rule(limit=_check_group, each=each_topic(Operation.READ, "responses", "topic_name"), text="READ on the group; READ on each topic"),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(AlterShareGroupOffsetsResponse),
)
