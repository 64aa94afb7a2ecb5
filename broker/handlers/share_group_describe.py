"""ShareGroupDescribe (key 77), version 1: the members of share groups and their assignments."""

from __future__ import annotations

from functools import partial

from broker.coordinator.groups.share.group import ASSIGNOR, ShareGroup
from broker.coordinator.groups.share.member import ShareMember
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
from chronik._kafka.protocol._generated.share_group_describe import (
    Assignment,
    DescribedGroup,
    Member,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    TopicPartitions,
)
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: ShareGroupDescribeRequest) -> Build:
    return partial(_build, services, services.authorizer.rights(request.connection), body)


def _build(services: Services, rights: Rights | None, body: ShareGroupDescribeRequest) -> Steps[ShareGroupDescribeResponse]:
    response = ShareGroupDescribeResponse()
    for group_id in dict.fromkeys(body.group_ids):
        try:
            group = coordinator(services, group_id).managed.get(ShareGroup, group_id)
            described = DescribedGroup(
                group_id=group_id, group_state=group.state_name(), group_epoch=group.epoch, assignment_epoch=group.epoch, assignor_name=ASSIGNOR
            )
            for member_id, member in list(group.members.items()):
                described.members.append(_member(services, rights, member_id, member))
                yield LOOK + len(member.subscription.topics)
            if body.include_authorized_operations:
                described.authorized_operations = allowed_operations(rights, Resource.GROUP, group_id)
        except KafkaError as error:
            described = DescribedGroup(group_id=group_id, error_code=error.code, error_message=error.message or None)
        response.groups.append(described)
    return response


def _member(services: Services, rights: Rights | None, member_id: str, member: ShareMember) -> Member:
    rack, client_id, client_host, topics = member.subscription
    for topic in topics:
        if rights is not None and not rights.may(Operation.DESCRIBE, Resource.TOPIC, topic):
            raise services.authorizer.refuse(rights, Operation.DESCRIBE, Resource.TOPIC, topic)
    assigned = [
        TopicPartitions(topic_id=topic_id, topic_name=name, partitions=list(partitions))
        for topic_id, partitions in member.assignment.items()
        if (name := services.topic_name(topic_id)) is not None
    ]
    return Member(
        member_id=member_id,
        rack_id=rack,
        member_epoch=member.epoch,
        client_id=client_id,
        client_host=client_host,
        subscribed_topic_names=list(topics),
        assignment=Assignment(topic_partitions=assigned),
    )


def on_error(body: ShareGroupDescribeRequest, code: int, message: str) -> ShareGroupDescribeResponse:
    return ShareGroupDescribeResponse(groups=[DescribedGroup(group_id=one, error_code=code, error_message=message or None) for one in body.group_ids])


API = Api(
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    versions=(1, 1),
    rights=Rule(each=[Each("group_ids", "groups", Need(Operation.DESCRIBE, Resource.GROUP))], text="DESCRIBE on each group and on all of its topics"),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(("group_ids",), ("groups",), expanding=(("group_ids",), 1))],
)
