"""ConsumerGroupHeartbeat: the one request with which a member joins, subscribes, confirms its assignment and leaves."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from broker.coordinator.groups.consumer.config import offered_assignors
from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.coordinator.groups.consumer.member import JOIN_EPOCH, STATIC_LEAVE_EPOCH, Current, Details, Member, Partition, Progress
from broker.coordinator.groups.consumer.searching import check_pattern, maybe_search
from chronik._kafka.errors import ErrorCode, KafkaError

WAITING_INTERVAL_MS = 100
"""Heartbeat interval of a member that waits for partitions. If many wait, it is 1 ms for each of them."""


class Heartbeat(NamedTuple):
    """None, and a timeout of -1, mean unchanged. `visible`: whether the client may describe a topic."""

    member_id: str
    epoch: int
    client_id: str = ""
    client_host: str = ""
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = -1
    topics: frozenset[str] | None = None
    pattern: str | None = None
    assignor: str | None = None
    owned: frozenset[Partition] | None = None
    visible: Callable[[str], bool] = lambda topic: True


class HeartbeatResult(NamedTuple):
    """`assigned`: None if unchanged."""

    member_id: str
    epoch: int
    interval_ms: int = 0
    assigned: Collection[Partition] | None = None


def heartbeat(request: Heartbeat, group: ConsumerGroup) -> HeartbeatResult:
    """Raises KafkaError."""
    if request.epoch < JOIN_EPOCH:
        return _leave(request, group)
    known = group.sender(request.member_id, request.instance_id, request.epoch, lambda one: one.current.held().issuperset(request.owned or ()))
    before = known.details if known is not None else Details()
    details = _updated(request, Details(request.instance_id) if request.epoch == JOIN_EPOCH else before)
    if request.assignor is not None and request.assignor not in (offered := offered_assignors(group.surroundings.settings)):
        raise KafkaError(ErrorCode.UNSUPPORTED_ASSIGNOR, f"Assignor {request.assignor[:100]} is not supported. Use one of: {', '.join(offered)}.")
    check_pattern(group, details.pattern)

    member = group.admit(request.member_id or group.surroundings.new_id(), details, known)
    if details.pattern:
        maybe_search(group, details.pattern, request.visible)
    group.refresh()
    if member.target and (before.topics, before.pattern) != (details.topics, details.pattern):
        group.drop_unsubscribed(member)
    old = member.current
    group.reconcile(member, request.epoch, request.owned)
    group.extend_session(member)

    new = member.current
    may_have_missed = request.epoch != old.epoch or request.rebalance_timeout_ms != -1  # after an error, clients send all fields
    changed = new is not old and new.assigned.keys() != old.assigned.keys()
    return HeartbeatResult(member.member_id, new.epoch, _interval_ms(group, member), new.assigned if changed or may_have_missed else None)


def _updated(request: Heartbeat, old: Details) -> Details:
    return Details(
        old.instance_id,
        old.rack_id if request.rack_id is None else request.rack_id,
        request.client_id,
        request.client_host,
        old.topics if request.topics is None else request.topics,
        old.pattern if request.pattern is None else request.pattern,
        old.rebalance_timeout_ms if request.rebalance_timeout_ms == -1 else request.rebalance_timeout_ms,
        old.assignor if request.assignor is None else request.assignor,
    )


def _interval_ms(group: ConsumerGroup, member: Member) -> int:
    interval_ms = group.settings().number("consumer.heartbeat.interval.ms")
    if member.current.progress is Progress.WAITING:
        return min(interval_ms, max(WAITING_INTERVAL_MS, group.waiting_count))
    if group.epoch != group.target_epoch or group.has_timer(("search", member.details.pattern)):
        return min(interval_ms, max(WAITING_INTERVAL_MS, len(group.members)))
    return interval_ms


def _leave(request: Heartbeat, group: ConsumerGroup) -> HeartbeatResult:
    """A static member may keep its partitions for its successor, until its session expires."""
    member = group.member(request.member_id, request.instance_id)
    if request.epoch == STATIC_LEAVE_EPOCH:
        group.set_current(member, Current(STATIC_LEAVE_EPOCH, assigned=member.current.assigned))
    else:
        group.remove(member)
    return HeartbeatResult(request.member_id, request.epoch)
