"""OffsetFetch (key 9), versions 1-10: return the committed offsets of consumer groups, after all earlier OffsetCommit requests.

v2 null topics mean all committed offsets, top-level error · v5 leader epoch · v6 flexible · v7 require_stable (KIP-447) · v8 several groups (KIP-709)
· v9 member id and epoch (KIP-848; ignored for classic groups, as in Kafka) · v10 topic ids.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.offsets import FetchedOffset
from broker.io.steps import ELEMENTS_PER_STEP, Steps, in_steps
from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.groups import coordinator, name_and_id
from broker.serving.permissions import Access, Each, Limited, Need, Rule
from broker.serving.routes import Reply, replying
from broker.serving.services import ZERO_ID, Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_MANY_GROUPS = 8
FIRST_VERSION_TOPIC_ID = 10


def handle(services: Services, request: Request, body: OffsetFetchRequest, reply: Reply) -> None:
    """A request for several groups arrives as one for each of them (`Split.expanding`)."""
    version = request.api_version
    if version < FIRST_VERSION_MANY_GROUPS:
        asked = None if body.topics is None else [OffsetFetchRequestTopics(name=t.name, partition_indexes=t.partition_indexes) for t in body.topics]
        group = OffsetFetchRequestGroup(group_id=body.group_id, topics=asked)
    elif body.groups:
        (group,) = body.groups
    else:
        reply(OffsetFetchResponse())
        return

    def build(machine: GroupsMachine) -> Steps[OffsetFetchResponse]:
        try:
            topics = yield from _read(services, machine, group, body.require_stable, version >= FIRST_VERSION_TOPIC_ID)
        except KafkaError as error:
            return on_error(body, error.code, error.message)
        if version >= FIRST_VERSION_MANY_GROUPS:
            return OffsetFetchResponse(groups=[OffsetFetchResponseGroup(group_id=group.group_id, topics=topics)])
        return (yield from _single(topics))

    found = coordinator(services, group.group_id, may_be_empty=True)

    def respond() -> None:
        if (managed := found.managed.groups.get(group.group_id)) is not None:
            managed.check_fetch(group.member_id, group.member_epoch)
        reply(partial(build, found))

    found.after_commits(
        group.group_id,
        respond,
        lambda error: reply(on_error(body, error.code, error.message)),
        request_bytes=request.kept_bytes,
    )


def _single(topics: Sequence[OffsetFetchResponseTopics]) -> Steps[OffsetFetchResponse]:
    """The response before version 8."""
    response = OffsetFetchResponse()
    for topic in topics:
        partitions = yield from in_steps(
            OffsetFetchResponsePartition(
                partition_index=partition.partition_index,
                committed_offset=partition.committed_offset,
                committed_leader_epoch=partition.committed_leader_epoch,
                metadata=partition.metadata,
                error_code=partition.error_code,
            )
            for partition in topic.partitions
        )
        response.topics.append(OffsetFetchResponseTopic(name=topic.name, partitions=partitions))
    return response


def _read(
    services: Services, machine: GroupsMachine, group: OffsetFetchRequestGroup, require_stable: bool, by_id: bool
) -> Steps[list[OffsetFetchResponseTopics]]:
    """Raises KafkaError if this broker is no longer the group's coordinator."""
    asked = group.topics
    if asked is None:
        asked = yield from in_steps(_named(services, name, numbers) for name, numbers in machine.fetchable(group.group_id).items())
        asked = [topic for topic in asked if topic.topic_id != ZERO_ID]  # a deleted topic may still have offsets, because it can be restored
    topics = []
    for topic in asked:
        known = name_and_id(services, topic.name, topic.topic_id, by_id)
        name, topic_id = known or (topic.name, b"")
        topics.append(OffsetFetchResponseTopics(name=topic.name, topic_id=topic.topic_id))
        for first in range(0, len(topic.partition_indexes), ELEMENTS_PER_STEP):
            numbers = topic.partition_indexes[first : first + ELEMENTS_PER_STEP]
            yield len(numbers)
            (values,) = machine.fetch(group.group_id, [(name, topic_id, numbers)], require_stable)
            if known is None and by_id:
                values = [FetchedOffset(error=ErrorCode.UNKNOWN_TOPIC_ID)] * len(numbers)
            topics[-1].partitions += map(_told, numbers, values)
    return topics


def _named(services: Services, name: str, numbers: list[int]) -> OffsetFetchRequestTopics:
    topic = services.topic(name)
    return OffsetFetchRequestTopics(name=name, topic_id=topic.topic_id if topic is not None else ZERO_ID, partition_indexes=numbers)


def _told(number: int, value: FetchedOffset) -> OffsetFetchResponsePartitions:
    return OffsetFetchResponsePartitions(
        partition_index=number,
        committed_offset=value.offset,
        committed_leader_epoch=value.leader_epoch,
        metadata=value.metadata,
        error_code=value.error,
    )


def on_error(body: OffsetFetchRequest, code: int, message: str) -> OffsetFetchResponse:
    """The partitions contain the error too: version 1 has no top-level error, and a consumer that finds no offsets starts from the beginning."""
    topics = [
        OffsetFetchResponseTopic(
            name=topic.name,
            partitions=[
                OffsetFetchResponsePartition(partition_index=index, committed_offset=-1, error_code=code) for index in topic.partition_indexes
            ],
        )
        for topic in body.topics or ()
    ]
    groups = [OffsetFetchResponseGroup(group_id=group.group_id, error_code=code) for group in body.groups]
    return OffsetFetchResponse(error_code=code, topics=topics, groups=groups)


def _offset_groups(access: Access, body: Any) -> Limited:
    if access.version < 8:
        access.need(Operation.DESCRIBE, Resource.GROUP, body.group_id)
        return body, None
    return Each("groups", "groups", Need(Operation.DESCRIBE, Resource.GROUP, "group_id")).limit(access, body)


def _offsets(access: Access, body: Any, response: Any) -> None:
    """Refused topics that the client has named get an error. Others, found because it has asked for all, are left out."""
    many = access.version >= 8
    key = "topic_id" if access.version >= 10 else "name"
    named = {(group.group_id, getattr(topic, key)) for group in body.groups for topic in group.topics or ()}
    for group in response.groups if many else [response]:
        shown = []
        for topic in group.topics:
            name = access.name_of(topic, "name")
            if name is not None and not access.rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
                if (group.group_id, getattr(topic, key)) not in named if many else body.topics is None:
                    continue
                error = access.authorizer.refuse(access.rights, Operation.DESCRIBE, Resource.TOPIC, name)
                for partition in topic.partitions:
                    partition.committed_offset, partition.committed_leader_epoch, partition.metadata = -1, -1, ""
                    partition.error_code = error.code
            shown.append(topic)
        group.topics = shown


API = Api(
    OffsetFetchRequest,
    OffsetFetchResponse,
    versions=(1, 10),
    rights=Rule(limit=_offset_groups, show=_offsets, text="DESCRIBE on each group; DESCRIBE on each topic"),
    handler=replying(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[
        Split(("groups", "topics", "partition_indexes"), ("groups", "topics", "partitions"), expanding=(("groups",), 1), since=8),
        Split(("topics", "partition_indexes"), PARTITIONS),
    ],
)
