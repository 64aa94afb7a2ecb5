"""ShareGroupHeartbeat (key 76), version 1: join a share group, stay in it or leave it, and get an assignment (KIP-932)."""

from __future__ import annotations

from broker.coordinator.groups.share.group import JOIN, LEAVE, Answer, Heartbeat, ShareGroup
from broker.coordinator.groups.share.member import check_ids
from broker.network.request import Request
from broker.serving.api import WHOLE_BYTES, Api, only_code
from broker.serving.groups import client_host, coordinator, with_group_kinds
from broker.serving.permissions import GROUP_MEMBER, Access, Limited, Rule
from broker.serving.routes import Reply, Waiting, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.share_group_heartbeat import (
    Assignment,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    TopicPartitions,
)
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: ShareGroupHeartbeatRequest, reply: Reply) -> Waiting:
    check_ids(body.group_id, body.member_id)
    if body.member_epoch < LEAVE or (body.member_epoch == JOIN and not body.subscribed_topic_names):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "A member joins with epoch 0 and at least one topic, and leaves with epoch -1.")
    beat = Heartbeat(body.member_id, body.member_epoch, body.rack_id, request.client_id or "", client_host(request), body.subscribed_topic_names)

    def done(answer: Answer) -> None:
        response = ShareGroupHeartbeatResponse(member_id=body.member_id, member_epoch=answer.epoch, heartbeat_interval_ms=answer.interval_ms)
        if answer.assignment is not None:
            topics = [TopicPartitions(topic_id=topic_id, partitions=list(numbers)) for topic_id, numbers in answer.assignment.items()]
            response.assignment = Assignment(topic_partitions=topics)
        reply(response)

    def failed(error: KafkaError) -> None:
        deleted = error.code == ErrorCode.GROUP_ID_NOT_FOUND and beat.epoch != JOIN  # for clients that code is fatal; they should join again
        reply(on_error(body, ErrorCode.UNKNOWN_MEMBER_ID if deleted else error.code, error.message))

    def run() -> None:
        managed = coordinator(services, body.group_id).managed
        managed.run(ShareGroup, body.group_id, lambda group: group.heartbeat(beat), done, failed, beat.epoch == JOIN, request.kept_bytes)

    return with_group_kinds(services, run)


def on_error(body: ShareGroupHeartbeatRequest, code: int, message: str) -> ShareGroupHeartbeatResponse:
    return ShareGroupHeartbeatResponse(error_code=code, error_message=message or None)


def _check_topics(access: Access, body: ShareGroupHeartbeatRequest) -> Limited:
    for name in body.subscribed_topic_names or ():
        access.need(Operation.DESCRIBE, Resource.TOPIC, name)
    return body, None


API = Api(
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    versions=(1, 1),
    rights=Rule(GROUP_MEMBER.whole, limit=_check_topics, text="READ on the group; DESCRIBE on all subscribed topics"),
    handler=replying(handle),
    on_error=on_error,
    error_body=only_code(ShareGroupHeartbeatResponse),
    steady=True,
    urgent_bytes=WHOLE_BYTES,
)
