"""Rebalances consumer groups: JoinGroup, SyncGroup, Heartbeat and LeaveGroup (classic protocol, static members of KIP-345, member ids of KIP-394).

Every method runs as an operation of its group: never concurrently with another one, and never while the group's record is being written. It changes
the leader's own state, sends responses, and returns a Step if a record must be written first. Timers run as operations, too.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import NamedTuple

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.group import Group, GroupState
from broker.coordinator.groups.members import MEMBER_BYTES, JoinDone, JoinRequest, JoinResult, Member, SyncDone, SyncResult, size_of
from broker.coordinator.groups.records import StoredGroup, group_record
from broker.coordinator.runtime.limits import check_storable
from broker.coordinator.runtime.machine import OPERATION_BYTES_MAX, Write
from broker.coordinator.runtime.size_limit import SizeLimit
from broker.memory import text_bytes
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock

NEW_MEMBER_TIMEOUT_MS = 300_000
"""Session timeout of a member until its first join gets its response."""
PENDING_MEMBERS_MAX = 10_000
PENDING_MS_MAX = 60_000
"""A member id that was not used for this time expires. Clients use it at once."""
METADATA_BYTES_MAX = OPERATION_BYTES_MAX // 2
"""Limit of all members' subscriptions together. One record holds the subscriptions and the assignments, which get the other half."""
MEMBER_ID_PREFIX_MAX = 255
"""How many characters of the client's name the member id contains."""
ABSENT_CHECK_MS_MIN = 100
"""Shortest interval between checks while all members are absent. Clients may request a rebalance timeout of 0."""
_PHASE, _RETRY = range(2)
"""Keys of a group's own timers: the end of the current phase of a rebalance, and a new rebalance after a failed write."""


class Step(NamedTuple):
    """Records to write. `applied` is called when they are committed, `lost` when they were not written or the result is unknown."""

    records: Sequence[Write]
    applied: Callable[[], None]
    lost: Callable[[KafkaError], None]


Action = Callable[[], Step | None]


class GroupContext(NamedTuple):
    """Services of the coordinator. `wall_time_ms` is stored in records, for retention. `new_id` returns a unique id. `later(delay_ms, group id,
    action)` runs an operation after a delay, unless leadership is lost first, and returns the function that cancels it. `memory` limits the members
    of all groups of the node."""

    clock: Clock
    wall_time_ms: Callable[[], int]
    new_id: Callable[[], str]
    later: Callable[[int, str, Action], Callable[[], object]]
    memory: SizeLimit


class SyncRequest(NamedTuple):
    """`protocol_type` and `protocol` are None before version 5."""

    group_id: str
    generation_id: int
    member_id: str
    instance_id: str | None
    protocol_type: str | None
    protocol: str | None
    assignments: Mapping[str, bytes]


class Rebalancer:
    """Groups of this coordinator that have or expect members. Invariant: a group in `groups` without members has pending member ids, or its record is
    being written."""

    __slots__ = ("_config", "_context", "_stored", "groups")

    def __init__(self, config: GroupConfig, context: GroupContext, stored: Callable[[str], StoredGroup | None]) -> None:
        self._config = config
        self._context = context
        self._stored = stored
        self.groups: dict[str, Group] = {}

    def take_over(self, group_id: str, stored: StoredGroup) -> None:
        """Restore a group when this coordinator becomes leader. All stored members get a full session timeout."""
        if stored.members:
            group = self.groups[group_id] = Group.stored(group_id, stored)
            for member in group.members.values():
                self._extend_session(group, member)

    def members_bytes(self) -> int:
        """Approximate memory of all members, and of member ids that are not used yet."""
        groups = self.groups.values()
        return sum(_names_bytes(group) + MEMBER_BYTES * len(group.pending) + sum(map(size_of, group.members.values())) for group in groups)

    def drop(self, group_id: str) -> None:
        """Forget a group and cancel its timers. Its stored record stays."""
        group = self.groups.pop(group_id, None)
        if group is not None:
            for key in list(group.timers):
                group.cancel_timer(key)

    def depose(self) -> None:
        """Drop all groups when leadership is lost. Waiting members get NOT_COORDINATOR."""
        groups = list(self.groups.values())
        for group in groups:
            self.drop(group.group_id)
        for group in groups:
            for member in group.members.values():
                member.fail_waiting(ErrorCode.NOT_COORDINATOR)

    def find(self, group_id: str) -> Group | None:
        """Return the current state of a group. A group without members is restored from its record and not kept."""
        group = self.groups.get(group_id)
        if group is None and (stored := self._stored(group_id)) is not None:
            group = Group.stored(group_id, stored)
        return group

    def _known(self, group_id: str) -> Group:
        group = self.find(group_id)
        if group is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        return group

    def _later(self, delay_ms: int, group: Group, key: Hashable, action: Action) -> None:
        """Replace the timer `key`. The group may be deleted while `action` waits for its turn; a new one of the same name is a different object."""
        group.cancel_timer(key)
        group.timers[key] = self._context.later(delay_ms, group.group_id, lambda: action() if self.groups.get(group.group_id) is group else None)

    def restore(self, group_id: str) -> None:
        """Reset a group to its stored record after an operation failed halfway. Waiting members get NOT_COORDINATOR and join again."""
        group = self.groups.get(group_id)
        self.drop(group_id)
        stored = self._stored(group_id)
        if stored is not None:
            self.take_over(group_id, stored)
        if group is not None:
            for member in group.members.values():
                member.fail_waiting(ErrorCode.NOT_COORDINATOR)

    def join(self, request: JoinRequest, done: JoinDone) -> Step | None:
        """Raises KafkaError if the member is refused at once. Otherwise `done` is called, at the latest when the rebalance ends."""
        config = self._config
        if not config.session_timeout_ms_min <= request.session_timeout_ms <= config.session_timeout_ms_max:
            raise KafkaError(ErrorCode.INVALID_SESSION_TIMEOUT)
        group = self.find(request.group_id)
        if group is None:
            if request.member_id:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
            group = Group(request.group_id)
        _check_sizes(group, request)
        if not group.has_room(request.member_id, config.members_max):
            return self._refuse_full(group, request, done)
        if not group.accepts(request):
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        known = group.members.get(request.member_id)
        more_bytes = size_of(request) - (size_of(known) if known is not None else 0) + (0 if group.members else _names_bytes(request))
        if more_bytes > 0 and not self._context.memory.admits(more_bytes):
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "the members of all groups take too much memory; try again later")
        if not request.member_id:
            return self._join_first(group, request, done)
        return self._join_again(group, request, done)

    def _refuse_full(self, group: Group, request: JoinRequest, done: JoinDone) -> Step | None:
        done(JoinResult(ErrorCode.GROUP_MAX_SIZE_REACHED, request.member_id))
        member = group.members.get(request.member_id)
        if member is None:
            return None
        self._remove(group, member, ErrorCode.UNKNOWN_MEMBER_ID)
        return self._continue(group)

    def _join_first(self, group: Group, request: JoinRequest, done: JoinDone) -> Step | None:
        member_id = f"{(request.instance_id or request.client_id)[:MEMBER_ID_PREFIX_MAX]}-{self._context.new_id()}"
        if request.instance_id is not None:
            known = group.statics.get(request.instance_id)
            if known is not None:
                return self._replace_static(group, group.members[known], member_id, request, done)
            return self._add(group, member_id, request, done)
        if not request.known_id_required:
            return self._add(group, member_id, request, done)
        if len(group.pending) >= PENDING_MEMBERS_MAX:
            raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED)
        self.groups[group.group_id] = group
        group.pending.add(member_id)
        self._later(min(request.session_timeout_ms, PENDING_MS_MAX), group, member_id, lambda: self._forget_pending(group, member_id))
        done(JoinResult(ErrorCode.MEMBER_ID_REQUIRED, member_id))
        return None

    def _forget_pending(self, group: Group, member_id: str) -> Step | None:
        if member_id not in group.pending:
            return None
        group.remove_pending(member_id)
        return self._after_departure(group, False)

    def _join_again(self, group: Group, request: JoinRequest, done: JoinDone) -> Step | None:
        if request.member_id in group.pending:
            if request.instance_id is not None:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
            group.remove_pending(request.member_id)
            return self._add(group, request.member_id, request, done)
        member = group.check_member(request.member_id, request.instance_id)
        same = member.protocols == tuple(request.protocols)
        if (group.state is GroupState.COMPLETING and same) or (group.state is GroupState.STABLE and same and member.member_id != group.leader):
            self._extend_session(group, member)  # a retry after a lost response
            done(group.join_result(member))
            return None
        if group.state is GroupState.EMPTY:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        return self._rejoin(group, member, request, done)

    def _rejoin(self, group: Group, member: Member, request: JoinRequest, done: JoinDone) -> Step | None:
        group.update(member, request)
        member.answer_join(JoinResult(ErrorCode.REBALANCE_IN_PROGRESS, member.member_id))  # the client gave up this earlier request
        step = self._prepare(group) if group.state is not GroupState.PREPARING else None
        member.joining = done
        self._extend_session(group, member)
        return step or self._maybe_complete(group)

    def _add(self, group: Group, member_id: str, request: JoinRequest, done: JoinDone) -> Step | None:
        if not group.members:
            group.protocol_type = request.protocol_type
        member = Member(member_id, request)
        member.is_new = True
        member.joining = done
        self.groups[group.group_id] = group
        group.add(member)
        group.newcomers = True
        self._extend_session(group, member)
        return self._continue(group)

    def _replace_static(self, group: Group, member: Member, member_id: str, request: JoinRequest, done: JoinDone) -> Step | None:
        """Give a restarted static member the assignment of its predecessor (KIP-345), if the group is stable. Rebalance if its strategies change the
        group's choice."""
        old_leader = group.leader
        member.fail_waiting(ErrorCode.FENCED_INSTANCE_ID)
        before = (member.member_id, member.protocols, member.session_timeout_ms, member.rebalance_timeout_ms, member.client_id, member.client_host)
        group.rename(member, member_id)
        group.update(member, request)
        self._extend_session(group, member)
        if group.state is not GroupState.STABLE:
            return self._rejoin(group, member, request, done)
        if group.choose_protocol() != group.protocol:
            return self._rejoin(group, member, request, done)

        def applied() -> None:
            result = group.join_result(member)
            if result.leader != member_id or request.can_skip:
                done(result._replace(skip_assignment=result.leader == member_id))
            else:
                # The client does not support `skip_assignment`. With the old leader's id it does not assign again.
                done(result._replace(leader=old_leader or "", members=()))

        def lost(error: KafkaError) -> None:
            if self.groups.get(group.group_id) is group:
                group.rename(member, before[0])
                group.set_protocols(member, before[1])
                member.session_timeout_ms, member.rebalance_timeout_ms, member.client_id, member.client_host = before[2:]
            done(JoinResult(error.code, request.member_id))

        return Step((group_record(group.group_id, self._present(group)),), applied, lost)

    def _present(self, group: Group) -> StoredGroup:
        return group.to_store({m.member_id: m.assignment for m in group.members.values()}, self._context.wall_time_ms())

    def _continue(self, group: Group) -> Step | None:
        """Begin a rebalance after members joined or left, or continue the current one."""
        return self._maybe_complete(group) if group.state is GroupState.PREPARING else self._prepare(group)

    def _prepare(self, group: Group) -> Step | None:
        """Begin a rebalance. Members learn of it by their heartbeats and must join within the longest of their rebalance timeouts."""
        new = group.state is GroupState.EMPTY
        if group.state is GroupState.COMPLETING:
            for member in group.members.values():
                member.assignment = b""
                member.answer_sync(SyncResult(ErrorCode.REBALANCE_IN_PROGRESS))
        group.unsynced.clear()
        group.move_to(GroupState.PREPARING)
        group.round += 1
        group.newcomers = False
        timeout_ms = group.rebalance_timeout_ms()
        if new:
            group.delaying = True
            delay_ms = min(self._config.initial_rebalance_delay_ms, timeout_ms)
            self._delay(group, group.round, delay_ms, timeout_ms - delay_ms)
            return None
        self._complete_later(group, timeout_ms)
        return self._maybe_complete(group)

    def _complete_later(self, group: Group, timeout_ms: int) -> None:
        number = group.round
        self._later(timeout_ms, group, _PHASE, lambda: self._complete(group) if group.round == number else None)

    def _delay(self, group: Group, number: int, delay_ms: int, left_ms: int) -> None:
        """Wait before the first rebalance of a new group. Each join extends the delay, up to the rebalance timeout."""

        def after_new_id() -> Step | None:
            if group.round != number:
                return None
            if group.newcomers and left_ms > 0:
                group.newcomers = False
                again_ms = min(self._config.initial_rebalance_delay_ms, left_ms)
                self._delay(group, number, again_ms, left_ms - again_ms)
                return None
            return self._complete(group)

        self._later(delay_ms, group, _PHASE, after_new_id)

    def _maybe_complete(self, group: Group) -> Step | None:
        ready = group.state is GroupState.PREPARING and group.all_joined and not (group.delaying and group.members)
        return self._complete(group) if ready else None

    def _complete(self, group: Group) -> Step | None:
        """End the join phase. Dynamic members that have not joined are removed; static members stay."""
        for member in [m for m in group.members.values() if m.joining is None and m.instance_id is None]:
            group.remove(member)
        here = [member_id for member_id, member in group.members.items() if member.joining is not None]
        if group.members and not here:
            self._complete_later(group, max(group.rebalance_timeout_ms(), ABSENT_CHECK_MS_MIN))  # all are absent static members
            return None
        if here and group.leader not in here:
            group.leader = here[0]
        group.next_generation()
        if not group.members:
            return self._store_empty(group)
        for member in group.members.values():
            member.is_new = False
            self._extend_session(group, member)
            member.answer_join(group.join_result(member))
        number = group.round
        self._later(group.rebalance_timeout_ms(), group, _PHASE, lambda: self._expire_syncs(group) if group.round == number else None)
        return None

    def _store_empty(self, group: Group) -> Step:
        def settled(_: KafkaError | None = None) -> None:
            """The group is empty, whether this was stored or not. A coordinator that finds the old record waits until its members' sessions
            expire."""
            if self.groups.get(group.group_id) is group and not group.members and not group.pending:
                self.drop(group.group_id)

        return Step((group_record(group.group_id, group.to_store({}, self._context.wall_time_ms())),), settled, settled)

    def _expire_syncs(self, group: Group) -> Step | None:
        """Remove members that did not fetch their assignment in time."""
        if not group.unsynced:
            return None
        for member_id in list(group.unsynced):
            self._remove(group, group.members[member_id], ErrorCode.UNKNOWN_MEMBER_ID)
        return self._continue(group)

    def sync(self, request: SyncRequest, done: SyncDone) -> Step | None:
        """Raises KafkaError if refused at once. Otherwise `done` is called when the assignment of this generation is stored, or when the generation
        ends."""
        group = self._known(request.group_id)
        member = group.check_member(request.member_id, request.instance_id)
        group.check_generation(request.generation_id)
        if request.protocol_type is not None and request.protocol_type != group.protocol_type:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        if request.protocol is not None and request.protocol != group.protocol:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        if group.state is GroupState.EMPTY:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        if group.state is GroupState.PREPARING:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
        group.unsynced.discard(member.member_id)
        self._extend_session(group, member)
        if group.state is GroupState.STABLE:
            done(group.sync_result(member))
            return None
        member.answer_sync(SyncResult(ErrorCode.REBALANCE_IN_PROGRESS))  # the client gave up this earlier request
        member.syncing = done
        return self._store_assignment(group, request.assignments) if member.member_id == group.leader else None

    def _store_assignment(self, group: Group, assignments: Mapping[str, bytes]) -> Step:
        given = {member_id: assignments.get(member_id, b"") for member_id in group.members}

        def applied() -> None:
            group.move_to(GroupState.STABLE)
            for member in group.members.values():
                member.assignment = given[member.member_id]
                if member.syncing is not None:
                    self._extend_session(group, member)
                    member.answer_sync(group.sync_result(member))

        def lost(error: KafkaError) -> None:
            if self.groups.get(group.group_id) is not group:
                return  # no longer the coordinator; all members have their response
            for member in group.members.values():
                member.answer_sync(SyncResult(error.code))
            self._later(0, group, _RETRY, lambda: self._prepare(group) if group.state is GroupState.COMPLETING else None)

        return Step((group_record(group.group_id, group.to_store(given, self._context.wall_time_ms())),), applied, lost)

    def heartbeat(self, group_id: str, generation_id: int, member_id: str, instance_id: str | None) -> ErrorCode:
        """Return NONE or REBALANCE_IN_PROGRESS. Raises KafkaError for an unknown member or generation."""
        group = self._known(group_id)
        member = group.check_member(member_id, instance_id)
        group.check_generation(generation_id)
        self._extend_session(group, member)
        return ErrorCode.REBALANCE_IN_PROGRESS if group.state is GroupState.PREPARING else ErrorCode.NONE

    def on_commit(self, group_id: str, member_id: str) -> None:
        """Extend the member's session after an offset commit, as after a heartbeat."""
        group = self.groups.get(group_id)
        member = group.members.get(member_id) if group is not None else None
        if group is not None and member is not None:
            self._extend_session(group, member)

    def _extend_session(self, group: Group, member: Member) -> None:
        timeout_ms = max(member.session_timeout_ms, NEW_MEMBER_TIMEOUT_MS) if member.is_new else member.session_timeout_ms
        member.expires_ms = self._context.clock.now_ms() + timeout_ms
        if member not in group.timers:
            self._watch(group, member, member.session_timeout_ms)

    def _watch(self, group: Group, member: Member, delay_ms: int) -> None:
        """Set the member's session timer. There is one per member; it is set again if the session was extended meanwhile."""
        due_ms = self._context.clock.now_ms() + delay_ms

        def look() -> Step | None:
            if group.members.get(member.member_id) is not member:
                return None
            left_ms = member.expires_ms - self._context.clock.now_ms()
            if left_ms > 0 or (member.waiting and not member.is_new):
                self._watch(group, member, min(left_ms, member.session_timeout_ms) if left_ms > 0 else member.session_timeout_ms)
                return None
            if member.expires_ms > due_ms:  # this timer has waited for other operations, and a heartbeat may be waiting behind it
                self._watch(group, member, 0)
                return None
            self._remove(group, member, ErrorCode.UNKNOWN_MEMBER_ID)
            return self._after_departure(group, True)

        self._later(delay_ms, group, member, look)

    def leave(self, group_id: str, identities: Sequence[tuple[str, str | None]]) -> tuple[list[ErrorCode], Step | None]:
        """`identities` = (member id, instance id) of the leaving members. An administrator removes a static member with its instance id and an empty
        member id (KIP-345)."""
        group = self.find(group_id)
        if group is None:
            return [ErrorCode.UNKNOWN_MEMBER_ID] * len(identities), None
        errors: list[ErrorCode] = []
        departed = member_left = False
        for member_id, instance_id in identities:
            if instance_id is None and member_id in group.pending:
                group.remove_pending(member_id)
            else:
                try:
                    member = group.check_member(member_id or group.statics.get(instance_id or "", ""), instance_id)
                except KafkaError as error:
                    errors.append(error.code)
                    continue
                self._remove(group, member, ErrorCode.UNKNOWN_MEMBER_ID)
                member_left = True
            errors.append(ErrorCode.NONE)
            departed = True
        return errors, self._after_departure(group, member_left) if departed else None

    def _remove(self, group: Group, member: Member, error: ErrorCode) -> None:
        member.fail_waiting(error)
        group.remove(member)

    def _after_departure(self, group: Group, member_left: bool) -> Step | None:
        """React to the loss of a member or a pending member id. Only a lost member causes a rebalance."""
        if group.state is GroupState.PREPARING:
            return self._maybe_complete(group)
        if group.state is not GroupState.EMPTY:
            return self._prepare(group) if member_left else None
        if not group.pending:
            self.drop(group.group_id)
        return None


def _names_bytes(group: Group | JoinRequest) -> int:
    return text_bytes(group.group_id) + text_bytes(group.protocol_type)


def _check_sizes(group: Group, request: JoinRequest) -> None:
    """Raise KafkaError if the strings or subscriptions of the request do not fit into the group's record."""
    check_storable(request.group_id, request.member_id, request.instance_id, request.client_id, request.client_host, request.protocol_type)
    check_storable(*(protocol.name for protocol in request.protocols))
    if group.metadata_bytes(request.member_id) + sum(len(p.metadata) for p in request.protocols) > METADATA_BYTES_MAX:
        raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, f"the subscriptions of the group's members exceed {METADATA_BYTES_MAX} bytes")
