"""StreamsGroupHeartbeat: the one request with which a member joins, reports its tasks, receives new ones and leaves."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Set
from typing import NamedTuple

from broker.coordinator.groups.consumer.heartbeat import WAITING_INTERVAL_MS
from broker.coordinator.groups.consumer.member import JOIN_EPOCH, STATIC_LEAVE_EPOCH, Progress
from broker.coordinator.groups.streams.group import StreamsGroup
from broker.coordinator.groups.streams.member import Copy, Current, Details, Member, Role, Task, by_subtopology
from broker.coordinator.groups.streams.topology import StatusCode, listed
from broker.settings.definition import INT_MAX
from chronik._kafka.protocol._generated.streams_group_heartbeat import (
    Status,
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
    TaskIds,
    TaskOffset,
    TopicInfo,
)

FIRST_VERSION_TAGS_STATUS = FIRST_VERSION_DESCRIPTION = 1


class Caller(NamedTuple):
    client_id: str
    client_host: str
    version: int


class HeartbeatResult(NamedTuple):
    """`to_create`: missing internal topics. The first status of the response names them."""

    response: StreamsGroupHeartbeatResponse
    to_create: Sequence[TopicInfo] = ()


def heartbeat(caller: Caller, body: StreamsGroupHeartbeatRequest, group: StreamsGroup) -> HeartbeatResult:
    """`body` has been validated. Raises KafkaError."""
    if body.member_epoch < JOIN_EPOCH:
        return _leave(body, group)
    owned = copies_of(body)
    known = group.sender(body.member_id, body.instance_id, body.member_epoch, lambda one: _holds_active(one, owned))
    member = group.admit(body.member_id, _details(caller, body, known), known, body.topology)
    _note_shutdown(body, group)
    group.maybe_raise_epoch()
    member.offsets = group.updated_offsets(member.offsets, _offsets(body.task_offsets))
    member.end_offsets = group.updated_offsets(member.end_offsets, _offsets(body.task_end_offsets))
    group.maybe_assign()
    old = member.current
    group.reconcile(member, body.member_epoch, owned)
    group.extend_session(member)

    response, assigned = _response(caller, group, member), member.current.assigned
    may_have_missed = body.member_epoch != old.epoch or owned is not None  # after an error, clients report their tasks again
    if may_have_missed or member.current is not old:
        response.active_tasks, response.standby_tasks, response.warmup_tasks = (task_ids(assigned, role) for role in Role)
    endpoints = group.application.endpoints(group.members.values())
    response.endpoint_information_epoch = endpoints.epoch
    if body.member_epoch == JOIN_EPOCH or body.endpoint_information_epoch != endpoints.epoch:
        response.partitions_by_user_endpoint = endpoints.table
    return HeartbeatResult(response, group.application.layout.to_create)


def copies_of(message: StreamsGroupHeartbeatRequest | StreamsGroupHeartbeatResponse) -> set[Copy] | None:
    """None means unchanged."""
    if message.active_tasks is None:
        return None
    copies: set[Copy] = set()
    for role, parts in zip(Role, (message.active_tasks, message.standby_tasks, message.warmup_tasks), strict=True):
        copies.update(Copy(role, (part.subtopology_id, number)) for part in parts or () for number in part.partitions)
    return copies


def task_ids(copies: Iterable[Copy], role: Role) -> list[TaskIds]:
    return [TaskIds(subtopology_id=name, partitions=numbers) for name, numbers in by_subtopology(copies, role).items()]


def _offsets(reported: Iterable[TaskOffset] | None) -> dict[Task, int] | None:
    return None if reported is None else {(one.subtopology_id, one.partition): one.offset for one in reported}


def _holds_active(member: Member, owned: Set[Copy] | None) -> bool:
    return all(member.current.active_since(copy.task) is not None for copy in owned or () if copy.role is Role.ACTIVE)


def _details(caller: Caller, body: StreamsGroupHeartbeatRequest, known: Member | None) -> Details:
    old = Details(body.instance_id, process_id=body.member_id) if known is None or body.member_epoch == JOIN_EPOCH else known.details
    return Details(
        old.instance_id,
        body.rack_id or old.rack_id,
        caller.client_id,
        caller.client_host,
        old.rebalance_timeout_ms if body.rebalance_timeout_ms == -1 else body.rebalance_timeout_ms,
        old.topology_epoch if body.topology is None else body.topology.epoch,
        body.process_id or old.process_id,
        old.endpoint if body.user_endpoint is None else (body.user_endpoint.host, body.user_endpoint.port),
        old.tags if body.client_tags is None else {tag.key: tag.value for tag in body.client_tags},
    )


def _response(caller: Caller, group: StreamsGroup, member: Member) -> StreamsGroupHeartbeatResponse:
    settings, now_ms = group.settings(), group.surroundings.clock.now_ms()
    interval_ms, lag = settings.number("streams.heartbeat.interval.ms"), settings.number("streams.acceptable.recovery.lag")
    waits = member.current.progress is Progress.WAITING or group.epoch != group.target_epoch
    if waits and group.application.layout.problem is None:
        interval_ms = min(interval_ms, max(WAITING_INTERVAL_MS, len(group.members), group.first_target_ms - now_ms))
    return StreamsGroupHeartbeatResponse(
        member_id=member.member_id,
        member_epoch=member.current.epoch,
        heartbeat_interval_ms=interval_ms,
        acceptable_recovery_lag_legacy=min(lag, INT_MAX),
        acceptable_recovery_lag=lag,
        task_offset_interval_ms=settings.number("streams.task.offset.interval.ms"),
        status=list(_statuses(caller, group, member)),
        topology_description_required=caller.version >= FIRST_VERSION_DESCRIPTION and group.application.maybe_ask_for_description(now_ms),
    )


def _statuses(caller: Caller, group: StreamsGroup, member: Member) -> Iterator[Status]:
    if group.application.layout.problem is not None:
        yield group.application.layout.problem
    if group.shutdown_by is not None:
        yield StatusCode.SHUTDOWN_APPLICATION.because(f"Member {group.shutdown_by} has requested the shutdown of the application; see its log.")
    if group.surroundings.clock.now_ms() < group.first_target_ms:
        yield StatusCode.ASSIGNMENT_DELAYED.because("The group waits for more members (streams.initial.rebalance.delay.ms).")
    if caller.version >= FIRST_VERSION_TAGS_STATUS and (missing := set(group.standbys.tags).difference(member.details.tags)):
        yield StatusCode.MISSING_CLIENT_TAGS.because(f"Set the client tags of streams.rack.aware.assignment.tags: {listed(missing)[:1000]}.")


def _note_shutdown(body: StreamsGroupHeartbeatRequest, group: StreamsGroup) -> None:
    if body.shutdown_application and group.shutdown_by is None:
        group.shutdown_by = body.member_id


def _leave(body: StreamsGroupHeartbeatRequest, group: StreamsGroup) -> HeartbeatResult:
    """A static member may keep its tasks for its successor, unless the application shuts down: that ends only when the group is empty."""
    member = group.member(body.member_id, body.instance_id)
    _note_shutdown(body, group)
    if body.member_epoch == STATIC_LEAVE_EPOCH and group.shutdown_by is None:
        group.set_current(member, Current(STATIC_LEAVE_EPOCH, assigned=member.current.assigned))
    else:
        group.remove(member)
    return HeartbeatResult(StreamsGroupHeartbeatResponse(member_id=body.member_id, member_epoch=body.member_epoch, status=[]))
