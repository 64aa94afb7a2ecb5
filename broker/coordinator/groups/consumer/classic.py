"""Serves clients of the classic protocol in a consumer group, while an application changes from one protocol to the other.

Each such member has rebalances of its own, in which it is never the leader: JoinGroup reports what it owns, SyncGroup returns its assignment, and its
generation is its epoch. All functions raise KafkaError.
"""

from __future__ import annotations

from collections.abc import Sequence

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.consumer.config import may_convert
from broker.coordinator.groups.consumer.conversion import read_subscription, stored_members, write_assignment
from broker.coordinator.groups.consumer.epochs import REBALANCE
from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.coordinator.groups.consumer.member import Member, Progress
from broker.coordinator.groups.kinds import ClassicRequests
from broker.coordinator.groups.members import JoinRequest, JoinResult, Protocol, SyncResult
from broker.coordinator.groups.rebalance import MEMBER_ID_PREFIX_MAX, METADATA_BYTES_MAX, SyncRequest
from broker.coordinator.groups.records import StoredGroup, group_record
from broker.coordinator.groups.subscription import CONSUMER_PROTOCOL_TYPE
from broker.coordinator.runtime.reader import RecordFormatError
from chronik._kafka.errors import ErrorCode, KafkaError


def join(config: GroupConfig, request: JoinRequest, group: ConsumerGroup) -> JoinResult:
    if not config.session_timeout_ms_min <= request.session_timeout_ms <= config.session_timeout_ms_max:
        raise KafkaError(ErrorCode.INVALID_SESSION_TIMEOUT)
    known = _predecessor(request, group)
    strategy = _common_strategy(group, request.protocols, known)
    settings = group.surroundings.settings
    may_mix = group.classic_count or may_convert(settings, "upgrade") or may_convert(settings, "downgrade")
    if request.protocol_type != CONSUMER_PROTOCOL_TYPE or strategy is None or not may_mix:
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    try:
        details, owned = read_subscription(request, group.surroundings.image())
    except RecordFormatError as error:
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"the subscription is not valid: {error}") from error
    member_id = request.member_id or f"{(request.instance_id or request.client_id)[:MEMBER_ID_PREFIX_MAX]}-{group.surroundings.new_id()}"
    if not request.member_id and request.instance_id is None and request.known_id_required:
        return JoinResult(ErrorCode.MEMBER_ID_REQUIRED, member_id)

    member = group.admit(member_id, details, known)
    group.refresh()
    group.drop_unsubscribed(member)
    group.reconcile(member, member.current.epoch, owned)
    group.extend_session(member)
    _has_reacted(group, member)
    group.expect_reaction(member)  # its SyncGroup
    return JoinResult(ErrorCode.NONE, member_id, member.current.epoch, CONSUMER_PROTOCOL_TYPE, strategy)


def _predecessor(request: JoinRequest, group: ConsumerGroup) -> Member | None:
    if request.instance_id is None:
        return group.members.get(request.member_id)
    return group.member(request.member_id, request.instance_id) if request.member_id else group.statics.get(request.instance_id)


def _common_strategy(group: ConsumerGroup, offers: Sequence[Protocol], without: Member | None) -> str | None:
    """The first that all other classic members offer, too. They need one when the group becomes a classic one."""
    own = {offer.name for offer in without.details.protocols} if without is not None else set()
    others = group.classic_count - bool(own)
    return next((name for name, _ in offers if group.strategies[name] - (name in own) == others), None)


def _has_reacted(group: ConsumerGroup, member: Member) -> None:
    if member.current.progress is not Progress.REVOKING:
        group.cancel((REBALANCE, member.member_id))


def _sender(group: ConsumerGroup, generation_id: int, member_id: str, instance_id: str | None) -> Member:
    member = group.member(member_id, instance_id)
    if member.details.classic is None:
        raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
    if generation_id != member.current.epoch:
        raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
    return member


def sync(request: SyncRequest, group: ConsumerGroup) -> SyncResult:
    member = _sender(group, request.generation_id, request.member_id, request.instance_id)
    if request.protocol_type not in (None, CONSUMER_PROTOCOL_TYPE) or request.protocol not in (None, *dict(member.details.protocols)):
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if member.current.epoch != group.target_epoch and member.current.progress is not Progress.REVOKING:
        raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
    _has_reacted(group, member)
    group.extend_session(member)
    return SyncResult(ErrorCode.NONE, write_assignment(member, group.surroundings.image()), request.protocol_type, request.protocol)


def heartbeat(config: GroupConfig, generation_id: int, member_id: str, instance_id: str | None, group: ConsumerGroup) -> ErrorCode:
    member = _sender(group, generation_id, member_id, instance_id)
    group.extend_session(member)
    group.refresh()
    current = member.current
    waits = current.progress is Progress.WAITING and any(one in group.taken for one in member.target.difference(current.assigned))
    if not (member.has_reached(group.target_epoch) or (waits and current.epoch == group.target_epoch)):
        group.expect_reaction(member)
        return ErrorCode.REBALANCE_IN_PROGRESS
    return ErrorCode.REBALANCE_IN_PROGRESS if _maybe_downgrade(config, group, member) else ErrorCode.NONE


def _maybe_downgrade(config: GroupConfig, group: ConsumerGroup, leader: Member) -> bool:
    """Make a classic group of one that has only classic members, once it is stable: then they have one generation, and all partitions an owner.

    When `leader` joins again, a rebalance with the clients' own assignor begins.
    """
    members, surroundings = group.members.values(), group.surroundings
    if not group.classic_count == len(members) <= config.members_max or not may_convert(surroundings.settings, "downgrade"):
        return False
    if not group.is_stable() or any(group.has_timer((REBALANCE, member.member_id)) for member in members):
        return False
    strategy = _common_strategy(group, leader.details.protocols, leader)
    if strategy is None or sum(member.details.size_bytes() for member in members) + sum(map(len, group.keys)) > METADATA_BYTES_MAX:
        return False
    stored = stored_members(members, strategy, surroundings.image())
    classic = StoredGroup(CONSUMER_PROTOCOL_TYPE, group.epoch, strategy, leader.member_id, surroundings.wall_time_ms(), stored)
    group.dissolve()
    group.unwritten.append(group_record(group.group_id, classic))
    return True


def leave(identities: Sequence[tuple[str, str | None]], group: ConsumerGroup) -> Sequence[ErrorCode]:
    """Also for administrators, who may remove members of either protocol, and static ones without their member id."""
    errors = []
    for member_id, instance_id in identities:
        try:
            static = group.statics.get(instance_id) if instance_id is not None and not member_id else None
            group.remove(static or group.member(member_id, instance_id))
            errors.append(ErrorCode.NONE)
        except KafkaError as error:
            errors.append(error.code)
    return errors


CLASSIC_REQUESTS = ClassicRequests(join, sync, heartbeat, leave)
