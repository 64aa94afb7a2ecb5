"""StreamsGroupDescribe (key 89), versions 0-1: return topology, members and tasks of streams groups (KIP-1071).

v1 the description of the topology (KIP-1331) and the assignor (KIP-1357).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from copy import copy
from functools import partial
from typing import cast

from broker.coordinator.groups.streams.application import Application
from broker.coordinator.groups.streams.group import StreamsGroup
from broker.coordinator.groups.streams.member import Copy, Member, Role, Task, by_subtopology
from broker.coordinator.groups.streams.topology import topics_of
from broker.io.steps import LOOK, Steps
from broker.network.request import Request
from broker.security.acls import Rights
from broker.serving.api import Api, Split
from broker.serving.groups import coordinator
from broker.serving.long_responses import Build
from broker.serving.permissions import Each, Need, Rule, allowed_operations
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import KafkaError
from chronik._kafka.protocol._generated import streams_group_describe as wire
from chronik._kafka.protocol._generated.streams_group_describe import DescribedGroup, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse
from chronik._kafka.protocol._generated.streams_group_heartbeat import TopicInfo
from chronik._kafka.protocol._generated.streams_group_topology_description_update import StreamsGroupTopologyDescriptionUpdateRequest
from chronik._kafka.security.acls import Operation, Resource

NOT_STORED, AVAILABLE = 1, 3


def handle(services: Services, request: Request, body: StreamsGroupDescribeRequest) -> Build:
    return partial(_build, services, services.authorizer.rights(request.connection), body)


def _build(services: Services, rights: Rights | None, body: StreamsGroupDescribeRequest) -> Steps[StreamsGroupDescribeResponse]:
    response = StreamsGroupDescribeResponse()
    for group_id in body.group_ids:
        try:
            group = coordinator(services, group_id).managed.get(StreamsGroup, group_id)
            application = group.last_application()
            for name in topics_of(application.topology):
                if rights is not None and not rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
                    raise services.authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, name)
            described = yield from _describe(group, application, body.include_topology_description)
            if body.include_authorized_operations:
                described.authorized_operations = allowed_operations(rights, Resource.GROUP, group_id)
        except KafkaError as error:
            described = _failed(group_id, error.code, error.message)
        response.groups.append(described)
    return response


def _describe(group: StreamsGroup, application: Application, with_description: bool) -> Steps[DescribedGroup]:
    """Shows the group as it is at the first step."""
    described = DescribedGroup(
        group_id=group.group_id,
        group_state=group.state_name(),
        group_epoch=group.epoch,
        assignment_epoch=group.target_epoch,
        topology=_topology(application),
        assignor_name="sticky",
    )
    if with_description:
        described.topology_description_status = AVAILABLE if application.description else NOT_STORED
        if application.description:
            update, _ = StreamsGroupTopologyDescriptionUpdateRequest.decode(application.description, 0, 0)
            described.topology_description = cast(wire.TopologyDescription, update.topology_description)  # it has the same fields
    for member in list(map(copy, group.members.values())):
        yield LOOK + len(member.current.assigned) + len(member.target) + len(member.offsets)
        described.members.append(_member(member))
    return described


def _topology(application: Application) -> wire.Topology:
    def sized(topics: Iterable[TopicInfo]) -> list[wire.TopicInfo]:
        return [
            wire.TopicInfo(
                name=topic.name,
                partitions=application.layout.sizes.get(topic.name, topic.partitions),
                replication_factor=topic.replication_factor,
                topic_configs=[wire.KeyValue(key=pair.key, value=pair.value) for pair in topic.topic_configs],
            )
            for topic in topics
        ]

    parts = [
        wire.Subtopology(
            subtopology_id=part.subtopology_id,
            source_topics=part.source_topics,
            repartition_sink_topics=part.repartition_sink_topics,
            state_changelog_topics=sized(part.state_changelog_topics),
            repartition_source_topics=sized(part.repartition_source_topics),
        )
        for part in application.topology.subtopologies
    ]
    return wire.Topology(epoch=application.topology.epoch, subtopologies=parts)


def _member(member: Member) -> wire.Member:
    details = member.details
    return wire.Member(
        member_id=member.member_id,
        member_epoch=member.current.epoch,
        instance_id=details.instance_id,
        rack_id=details.rack_id,
        client_id=details.client_id,
        client_host=details.client_host,
        topology_epoch=details.topology_epoch,
        process_id=details.process_id,
        user_endpoint=None if details.endpoint is None else wire.Endpoint(host=details.endpoint[0], port=details.endpoint[1]),
        client_tags=[wire.KeyValue(key=key, value=value) for key, value in details.tags.items()],
        task_offsets=_offsets(member.offsets),
        task_end_offsets=_offsets(member.end_offsets),
        assignment=_assignment([*member.current.assigned, *member.current.revoking]),
        target_assignment=_assignment(member.target),
    )


def _offsets(offsets: Mapping[Task, int]) -> list[wire.TaskOffset]:
    return [wire.TaskOffset(subtopology_id=name, partition=number, offset=offset) for (name, number), offset in sorted(offsets.items())]


def _assignment(copies: Collection[Copy]) -> wire.Assignment:
    def tasks(role: Role) -> list[wire.TaskIds]:
        return [wire.TaskIds(subtopology_id=name, partitions=numbers) for name, numbers in by_subtopology(copies, role).items()]

    return wire.Assignment(active_tasks=tasks(Role.ACTIVE), standby_tasks=tasks(Role.STANDBY))


def _failed(group_id: str, code: int, message: str) -> DescribedGroup:
    return DescribedGroup(group_id=group_id, error_code=code, error_message=message or None)


def on_error(body: StreamsGroupDescribeRequest, code: int, message: str) -> StreamsGroupDescribeResponse:
    return StreamsGroupDescribeResponse(groups=[_failed(group_id, code, message) for group_id in body.group_ids])


API = Api(
    StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse,
    versions=(0, 1),
    rights=Rule(
        each=[Each("group_ids", "groups", Need(Operation.DESCRIBE, Resource.GROUP))], text="DESCRIBE on each group and on the topics of its topology"
    ),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(("group_ids",), ("groups",), expanding=(("group_ids",), 1))],
)
