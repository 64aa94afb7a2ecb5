"""ConsumerGroupDescribe (key 69), versions 0-1: return epochs, members and assignments of consumer groups (KIP-848).

v1 the protocol of each member (KIP-1099). Classic groups get GROUP_ID_NOT_FOUND, after which clients send DescribeGroups.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.coordinator.groups.consumer.member import Partition, by_topic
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
from chronik._kafka.protocol._generated.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    Member,
    TopicPartitions,
)
from chronik._kafka.security.acls import Operation, Resource

CLASSIC_MEMBER, CONSUMER_MEMBER = 0, 1


def handle(services: Services, request: Request, body: ConsumerGroupDescribeRequest) -> Build:
    return partial(_build, services, services.authorizer.rights(request.connection), body)


def _build(services: Services, rights: Rights | None, body: ConsumerGroupDescribeRequest) -> Steps[ConsumerGroupDescribeResponse]:
    response = ConsumerGroupDescribeResponse()
    for group_id in body.group_ids:
        try:
            group = coordinator(services, group_id).managed.get(ConsumerGroup, group_id)
            described = yield from _describe(services, rights, group)
            if body.include_authorized_operations:
                described.authorized_operations = allowed_operations(rights, Resource.GROUP, group_id)
        except KafkaError as error:
            described = _failed(group_id, error.code, error.message)
        response.groups.append(described)
    return response


def _describe(services: Services, rights: Rights | None, group: ConsumerGroup) -> Steps[DescribedGroup]:
    """Shows the group as it is at the first step."""
    described = DescribedGroup(
        group_id=group.group_id,
        group_state=group.state_name(),
        group_epoch=group.epoch,
        assignment_epoch=group.target_epoch,
        assignor_name=group.assignor_name(),
    )
    for member_id, details, current, target in [(one.member_id, one.details, one.current, one.target) for one in group.members.values()]:
        yield LOOK + len(details.topics) + len(current.assigned) + len(target)
        member = Member(
            member_id=member_id,
            instance_id=details.instance_id,
            rack_id=details.rack_id,
            member_epoch=current.epoch,
            client_id=details.client_id,
            client_host=details.client_host,
            subscribed_topic_names=sorted(details.topics),
            subscribed_topic_regex=details.pattern,
            assignment=_assignment(services, rights, current.held()),
            target_assignment=_assignment(services, rights, target),
            member_type=CONSUMER_MEMBER if details.classic is None else CLASSIC_MEMBER,
        )
        described.members.append(member)
    return described


def _assignment(services: Services, rights: Rights | None, partitions: Iterable[Partition]) -> Assignment:
    assignment = Assignment()
    for topic_id, numbers in by_topic(partitions).items():
        name = services.topic_name(topic_id)
        if name is None:
            continue
        if rights is not None and not rights.may(Operation.DESCRIBE, Resource.TOPIC, name):
            raise services.authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, name)
        assignment.topic_partitions.append(TopicPartitions(topic_id=topic_id, topic_name=name, partitions=numbers))
    return assignment


def _failed(group_id: str, code: int, message: str) -> DescribedGroup:
    return DescribedGroup(group_id=group_id, error_code=code, error_message=message or None)


def on_error(body: ConsumerGroupDescribeRequest, code: int, message: str) -> ConsumerGroupDescribeResponse:
    return ConsumerGroupDescribeResponse(groups=[_failed(group_id, code, message) for group_id in body.group_ids])


API = Api(
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    versions=(0, 1),
    rights=Rule(
        each=[Each("group_ids", "groups", Need(Operation.DESCRIBE, Resource.GROUP))], text="DESCRIBE on each group and on all its assigned topics"
    ),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(("group_ids",), ("groups",), expanding=(("group_ids",), 1))],
)
