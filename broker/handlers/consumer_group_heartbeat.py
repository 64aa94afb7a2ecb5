"""ConsumerGroupHeartbeat (key 68), versions 0-1: join or leave a consumer group, and receive partitions (KIP-848).

v1 regular expressions; the client chooses its member id (KIP-1082).
"""

from __future__ import annotations

from functools import partial

from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.coordinator.groups.consumer.heartbeat import Heartbeat, HeartbeatResult, heartbeat
from broker.coordinator.groups.consumer.member import JOIN_EPOCH, STATIC_LEAVE_EPOCH, by_topic
from broker.coordinator.groups.subscription import TOPICS_MAX
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.groups import check_enabled, client_host, coordinator, with_group_kinds
from broker.serving.permissions import GROUP_MEMBER, Access, Limited
from broker.serving.routes import Reply, Waiting, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_OWN_ID = 1
URGENT_BYTES = 256 * 1024
"""The first member of a group may own tens of thousands of partitions, and must list them in one request."""
ID_CHARACTERS_MAX = 255
"""Group id and member id are in the key of each record, and one assignment writes up to 5,000 of them."""


def handle(services: Services, request: Request, body: ConsumerGroupHeartbeatRequest, reply: Reply) -> Waiting:
    check_enabled(services, ConsumerGroup.group_type)
    _check(body, request.api_version)
    machine = coordinator(services, body.group_id)
    action = partial(heartbeat, _heartbeat_of(services, request, body))
    joins = body.member_epoch == JOIN_EPOCH

    def failed(error: KafkaError) -> None:
        forgotten = error.code is ErrorCode.GROUP_ID_NOT_FOUND and not joins  # fatal for clients, although they can join again
        reply(on_error(body, ErrorCode.UNKNOWN_MEMBER_ID if forgotten else error.code, error.message))

    def run() -> None:
        machine.managed.run(ConsumerGroup, body.group_id, action, lambda result: reply(_response(result)), failed, joins, request.kept_bytes)

    return with_group_kinds(services, run)


def _check(body: ConsumerGroupHeartbeatRequest, version: int) -> None:
    joins = body.member_epoch == JOIN_EPOCH
    _require(body.group_id.strip(), "GroupId can't be empty.")
    _require(body.member_id.strip() or (joins and version < FIRST_VERSION_OWN_ID), "MemberId can't be empty.")
    _require(body.instance_id != "", "InstanceId can't be empty.")
    _require(body.member_epoch >= STATIC_LEAVE_EPOCH, "MemberEpoch is invalid.")
    _require(body.member_epoch != STATIC_LEAVE_EPOCH or body.instance_id, "InstanceId can't be null.")
    _require(body.rebalance_timeout_ms >= -1, "RebalanceTimeoutMs is invalid.")
    _require(len(body.subscribed_topic_names or ()) <= TOPICS_MAX, f"A member may subscribe to at most {TOPICS_MAX} topics.")
    if joins:
        subscribes = body.subscribed_topic_names is not None or body.subscribed_topic_regex is not None
        _require(subscribes, "The first request must have SubscribedTopicNames or SubscribedTopicRegex.")
        _require(body.rebalance_timeout_ms != -1, "The first request must have RebalanceTimeoutMs.")
        _require(body.topic_partitions == [], "TopicPartitions must be empty when a member joins.")
        longest = max(len(body.group_id), len(body.member_id))
        _require(longest <= ID_CHARACTERS_MAX, f"GroupId and MemberId may have at most {ID_CHARACTERS_MAX} characters.")


def _require(condition: object, problem: str) -> None:
    if not condition:
        raise KafkaError(ErrorCode.INVALID_REQUEST, problem)


def _heartbeat_of(services: Services, request: Request, body: ConsumerGroupHeartbeatRequest) -> Heartbeat:
    rights = services.authorizer.rights(request.connection)
    names, owned = body.subscribed_topic_names, body.topic_partitions
    return Heartbeat(
        body.member_id,
        body.member_epoch,
        request.client_id or "",
        client_host(request),
        body.instance_id,
        body.rack_id,
        body.rebalance_timeout_ms,
        None if names is None else frozenset(names),
        body.subscribed_topic_regex,
        body.server_assignor,
        None if owned is None else frozenset((topic.topic_id, number) for topic in owned for number in topic.partitions),
        lambda topic: rights is None or rights.may(Operation.DESCRIBE, Resource.TOPIC, topic),
    )


def _response(result: HeartbeatResult) -> ConsumerGroupHeartbeatResponse:
    response = ConsumerGroupHeartbeatResponse(member_id=result.member_id, member_epoch=result.epoch, heartbeat_interval_ms=result.interval_ms)
    if result.assigned is not None:
        topics = [TopicPartitions(topic_id=topic_id, partitions=numbers) for topic_id, numbers in by_topic(result.assigned).items()]
        response.assignment = Assignment(topic_partitions=topics)
    return response


def on_error(body: ConsumerGroupHeartbeatRequest, code: int, message: str) -> ConsumerGroupHeartbeatResponse:
    return ConsumerGroupHeartbeatResponse(error_code=code, error_message=message or None)


def _subscribed_topics(access: Access, body: ConsumerGroupHeartbeatRequest) -> Limited:
    for name in body.subscribed_topic_names or ():
        access.need(Operation.DESCRIBE, Resource.TOPIC, name)
    return body, None


API = Api(
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    versions=(0, 1),
    rights=GROUP_MEMBER._replace(limit=_subscribed_topics, text="READ on the group; DESCRIBE on all subscribed topics"),
    handler=replying(handle),
    on_error=on_error,
    steady=True,
    pipelined=True,
    urgent_bytes=URGENT_BYTES,
)
