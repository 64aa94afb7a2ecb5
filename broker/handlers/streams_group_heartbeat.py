"""StreamsGroupHeartbeat (key 88), versions 0-1: join or leave a streams group, and receive tasks (KIP-1071).

v1 asks for the description of the topology (KIP-1331); status for missing client tags.
A heartbeat that finds internal topics missing creates them, with the rights and the quota of its client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from broker.coordinator.groups.consumer.heartbeat import WAITING_INTERVAL_MS
from broker.coordinator.groups.consumer.member import JOIN_EPOCH, STATIC_LEAVE_EPOCH
from broker.coordinator.groups.streams.group import StreamsGroup
from broker.coordinator.groups.streams.heartbeat import Caller, HeartbeatResult, heartbeat
from broker.coordinator.groups.streams.topology import ID_CHARACTERS_MAX, StatusCode, check_topology, listed, normalize, topics_of
from broker.io import audit
from broker.metadata.operations.operations import NewTopic
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.auditing import write_request
from broker.serving.groups import check_enabled, client_host, coordinator, with_group_kinds
from broker.serving.permissions import GROUP_MEMBER, Access, Limited
from broker.serving.routes import Reply, Waiting, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.streams_group_heartbeat import StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TopicInfo
from chronik._kafka.security.acls import Operation, Resource

URGENT_BYTES = 256 * 1024
"""A member sends the whole topology when it joins, and may report offsets of all tasks."""
CREATE_TIMEOUT_MS = 3_000
CREATE_TOPICS_MAX = 25
"""For one heartbeat; the next one creates more."""
REASON_CHARACTERS_MAX = 500


def handle(services: Services, request: Request, body: StreamsGroupHeartbeatRequest, reply: Reply) -> Waiting:
    check_enabled(services, StreamsGroup.group_type)
    _check(body)
    group = coordinator(services, body.group_id).managed.groups.get(body.group_id)
    if body.member_epoch == JOIN_EPOCH or (isinstance(group, StreamsGroup) and group.application.layout.to_create):
        return _run_and_create(services, request, body, reply)
    _run(services, request, body, lambda result: reply(result.response))
    return None


def _check(body: StreamsGroupHeartbeatRequest) -> None:
    joins, tasks = body.member_epoch == JOIN_EPOCH, (body.active_tasks, body.standby_tasks, body.warmup_tasks)
    rules = (
        (body.group_id.strip() and body.member_id.strip(), "GroupId and MemberId can't be empty."),
        (max(len(body.group_id), len(body.member_id)) <= ID_CHARACTERS_MAX, f"GroupId and MemberId may have at most {ID_CHARACTERS_MAX} characters."),
        (body.instance_id != "", "InstanceId can't be empty."),
        (body.member_epoch >= STATIC_LEAVE_EPOCH, "MemberEpoch is invalid."),
        (body.member_epoch != STATIC_LEAVE_EPOCH or body.instance_id, "InstanceId can't be null."),
        (body.rebalance_timeout_ms >= (0 if joins else -1), "RebalanceTimeoutMs is missing or invalid."),
        (tasks.count(None) in (0, len(tasks)), "ActiveTasks, StandbyTasks and WarmupTasks must be sent together."),
        (not joins or tasks == ([], [], []), "The lists of tasks must be empty when a member joins."),
        (joins == (body.topology is not None), "Topology must be sent when a member joins, and only then."),
    )
    for holds, problem in rules:
        if not holds:
            raise KafkaError(ErrorCode.INVALID_REQUEST, problem)
    if body.topology is not None:
        normalize(body.topology)
        check_topology(body.topology)


def _run(services: Services, request: Request, body: StreamsGroupHeartbeatRequest, done: Callable[[HeartbeatResult], None]) -> None:
    joins = body.member_epoch == JOIN_EPOCH

    def failed(error: KafkaError) -> None:
        forgotten = error.code is ErrorCode.GROUP_ID_NOT_FOUND and not joins  # fatal for clients, although they can join again
        done(HeartbeatResult(on_error(body, ErrorCode.UNKNOWN_MEMBER_ID if forgotten else error.code, error.message)))

    action = partial(heartbeat, Caller(request.client_id or "", client_host(request), request.api_version), body)
    coordinator(services, body.group_id).managed.run(StreamsGroup, body.group_id, action, done, failed, joins, request.kept_bytes)


async def _run_and_create(services: Services, request: Request, body: StreamsGroupHeartbeatRequest, reply: Reply) -> None:
    results: asyncio.Queue[HeartbeatResult] = asyncio.Queue(1)
    if (waiting := with_group_kinds(services, partial(_run, services, request, body, results.put_nowait))) is not None:
        await waiting
    response, to_create = await results.get()
    if to_create and response.status:
        if failures := await _create(services, request, to_create[:CREATE_TOPICS_MAX]):
            reasons = listed([f"{name} ({reason[:REASON_CHARACTERS_MAX]})" for name, reason in failures.items()])
            response.status[0] = StatusCode.MISSING_INTERNAL_TOPICS.because(f"Internal topics could not be created: {reasons}")
        else:
            response.heartbeat_interval_ms = min(response.heartbeat_interval_ms, WAITING_INTERVAL_MS)
    reply(response)


async def _create(services: Services, request: Request, wanted: Sequence[TopicInfo]) -> dict[str, str]:
    """Return the reason for each topic that was not created."""
    rights = services.authorizer.rights(request.connection)
    topics, failures = [], {}
    for one in wanted:
        if rights is None or rights.may(Operation.CREATE, Resource.CLUSTER) or rights.may(Operation.CREATE, Resource.TOPIC, one.name):
            topics.append(
                NewTopic(one.name, one.partitions, one.replication_factor or -1, configs={pair.key: pair.value for pair in one.topic_configs})
            )
        else:
            failures[one.name] = services.authorizer.refuse(rights, Operation.CREATE, Resource.TOPIC, one.name).message
    if not topics:
        return failures
    create = partial(services.broker.controller.create_topics, timeout_ms=CREATE_TIMEOUT_MS, validate_only=False)
    try:
        results = await services.throttling.change_topics(request, topics, lambda topic: topic.partitions, create, refuses=True)
    except KafkaError as error:
        return failures | {topic.name: error.message or error.code.name for topic in topics}
    created = []
    for topic, result in zip(topics, results, strict=True):
        if not result.error:
            created.append(topic.name)
        elif services.topic(topic.name) is None:  # otherwise another member was faster
            failures[topic.name] = result.message or result.error.name
    if created:
        write_request(request, audit.OK, created_topics=created)
    return failures


def on_error(body: StreamsGroupHeartbeatRequest, code: int, message: str) -> StreamsGroupHeartbeatResponse:
    return StreamsGroupHeartbeatResponse(error_code=code, error_message=message or None, status=[])


def _topics(access: Access, body: StreamsGroupHeartbeatRequest) -> Limited:
    for name in topics_of(body.topology) if body.topology is not None else ():
        access.need(Operation.DESCRIBE, Resource.TOPIC, name)
    return body, None


API = Api(
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
    versions=(0, 1),
    rights=GROUP_MEMBER._replace(limit=_topics, text="READ on the group; DESCRIBE on the topics of the topology; CREATE for missing internal topics"),
    handler=replying(handle),
    on_error=on_error,
    steady=True,
    urgent_bytes=URGENT_BYTES,
)
