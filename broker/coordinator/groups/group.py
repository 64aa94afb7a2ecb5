"""State of a consumer group in the memory of its coordinator: members, generation, assignment strategy. `rebalance` handles the requests.

    EMPTY ──join──▶ PREPARING ──all joined, or timeout──▶ COMPLETING ──assignment stored──▶ STABLE
      ▲                │  ▲                                    │                              │
      └──no members────┘  └───────────── a member joins, leaves, changes or expires ◀─────────┘

Only EMPTY and STABLE are stored, with the generation. Each generation id is used once: it increases when PREPARING ends, and is stored before any
member gets its assignment. So no two members ever own a partition in the same generation, even if the coordinator changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from enum import StrEnum
from typing import ClassVar

from broker.coordinator.groups.members import JoinRequest, JoinResult, Member, Protocol, SyncResult
from broker.coordinator.groups.membership import NEXT_TURN, Steps
from broker.coordinator.groups.records import StoredGroup, StoredOffset
from broker.coordinator.groups.subscription import CONSUMER_PROTOCOL_TYPE, subscribed_topics
from chronik._base.errors import check
from chronik._kafka.errors import ErrorCode, KafkaError


class GroupState(StrEnum):
    """Kafka's names of the states."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"


_MAY_FOLLOW: dict[GroupState, frozenset[GroupState]] = {
    GroupState.EMPTY: frozenset((GroupState.PREPARING,)),
    GroupState.PREPARING: frozenset((GroupState.COMPLETING, GroupState.EMPTY)),
    GroupState.COMPLETING: frozenset((GroupState.STABLE, GroupState.PREPARING)),
    GroupState.STABLE: frozenset((GroupState.PREPARING,)),
}
GENERATION_MAX = 2**31 - 1
STEP_SUBSCRIPTION_BYTES = 32 * 1024


class Group:
    """Invariants: `leader` is a member, or None without members. `statics` maps each instance id to its current member id. Members wait in a join
    only in PREPARING. `unsynced` ⊆ members: those that have not fetched the assignment of this generation. `delaying` is true only in PREPARING.

    `pending`: member ids that clients have received but not used yet. `round`: number of the rebalance; timers of earlier rebalances have no effect.
    `delaying`: the group is new and waits for more members (group.initial.rebalance.delay.ms), even if all known members have joined.
    `timers`: functions that cancel its timers, by member, pending member id or purpose. A timer would keep what has left until its time.
    `_offers`: how many members support each strategy. `_metadata_bytes`: size of all their subscriptions.
    """

    __slots__ = (
        "_metadata_bytes",
        "_offers",
        "delaying",
        "generation_id",
        "group_id",
        "leader",
        "members",
        "newcomers",
        "pending",
        "protocol",
        "protocol_type",
        "round",
        "state",
        "statics",
        "timers",
        "unsynced",
    )

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.state = GroupState.EMPTY
        self.generation_id = 0
        self.protocol_type: str | None = None
        self.protocol: str | None = None
        self.leader: str | None = None
        self.members: dict[str, Member] = {}
        self.statics: dict[str, str] = {}
        self.pending: set[str] = set()
        self.unsynced: set[str] = set()
        self.delaying = False
        self.newcomers = False  # a member has joined since the initial delay was last extended
        self.round = 0
        self.timers: dict[Hashable, Callable[[], object]] = {}
        self._offers: Counter[str] = Counter()
        self._metadata_bytes = 0

    @staticmethod
    def stored(group_id: str, stored: StoredGroup) -> Group:
        group = Group(group_id)
        group.generation_id = stored.generation_id
        group.protocol_type = stored.protocol_type or None
        if stored.members:
            group.state = GroupState.STABLE
            group.protocol = stored.protocol
            for member in stored.members:
                group.add(Member.stored(member, stored.protocol or ""))
            group.leader = stored.leader if stored.leader in group.members else next(iter(group.members))
        return group

    def to_store(self, assignments: Mapping[str, bytes], now_ms: int) -> StoredGroup:
        """Return the record to write when a rebalance ends. `now_ms`: wall clock, for retention."""
        protocol = self.protocol if self.members else None
        members = tuple(m.to_store(protocol or "", assignments.get(m.member_id, b"")) for m in self.members.values())
        return StoredGroup(self.protocol_type or "", self.generation_id, protocol, self.leader, now_ms, members)

    def move_to(self, state: GroupState) -> None:
        check(state in _MAY_FOLLOW[self.state], f"group {self.group_id}: {self.state} cannot become {state}")
        self.state = state

    def add(self, member: Member) -> None:
        self.members[member.member_id] = member
        self._count(member, 1)
        if member.instance_id is not None:
            self.statics[member.instance_id] = member.member_id
        if self.leader is None:
            self.leader = member.member_id

    def update(self, member: Member, request: JoinRequest) -> None:
        """Apply a repeated join."""
        self.set_protocols(member, tuple(request.protocols))
        member.update(request)

    def set_protocols(self, member: Member, protocols: tuple[Protocol, ...]) -> None:
        self._count(member, -1)
        member.protocols = protocols
        self._count(member, 1)

    def _count(self, member: Member, sign: int) -> None:
        self._metadata_bytes += sign * sum(len(offered.metadata) for offered in member.protocols)
        for name in {offered.name for offered in member.protocols}:
            self._offers[name] += sign
            if not self._offers[name]:
                del self._offers[name]

    def cancel_timer(self, key: Hashable) -> None:
        if (cancel := self.timers.pop(key, None)) is not None:
            cancel()

    def remove_pending(self, member_id: str) -> None:
        self.pending.discard(member_id)
        self.cancel_timer(member_id)

    def remove(self, member: Member) -> None:
        self.cancel_timer(member)
        del self.members[member.member_id]
        self._count(member, -1)
        if member.instance_id is not None and self.statics.get(member.instance_id) == member.member_id:
            del self.statics[member.instance_id]
        self.unsynced.discard(member.member_id)
        if self.leader == member.member_id:
            self.leader = next(iter(self.members), None)

    def rename(self, member: Member, member_id: str) -> None:
        """Replace the member id of a static member that has restarted."""
        old = member.member_id
        check(member.instance_id is not None, f"group {self.group_id}: only a static member changes its id")
        self.members = {member_id if known == old else known: one for known, one in self.members.items()}
        member.member_id = member_id
        self.statics[member.instance_id or ""] = member_id
        if old in self.unsynced:
            self.unsynced.discard(old)
            self.unsynced.add(member_id)
        if self.leader == old:
            self.leader = member_id

    def check_member(self, member_id: str, instance_id: str | None) -> Member:
        """Return the member that a request names. Raises KafkaError: UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if another member uses the instance id
        now."""
        if instance_id is not None:
            known = self.statics.get(instance_id)
            if known is None:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
            if known != member_id:
                raise KafkaError(ErrorCode.FENCED_INSTANCE_ID)
        member = self.members.get(member_id)
        if member is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        return member

    def check_generation(self, generation_id: int) -> None:
        if generation_id != self.generation_id:
            raise KafkaError(ErrorCode.ILLEGAL_GENERATION)

    def has_room(self, member_id: str, members_max: int) -> bool:
        """Whether the member fits into group.max.size (KIP-389). During a rebalance only members that have joined count, so the first to join
        stay."""
        if len(self.members) < members_max:
            return True  # without counting, which each member of a large group would repeat
        if member_id in self.members:
            waiting = self.members[member_id].joining is not None
            return self.state is not GroupState.PREPARING or waiting or self._joined() < members_max
        return self.state is GroupState.PREPARING and self._joined() < members_max

    def _joined(self) -> int:
        return sum(1 for member in self.members.values() if member.joining is not None)

    @property
    def all_joined(self) -> bool:
        return not self.pending and all(member.joining is not None for member in self.members.values())

    def metadata_bytes(self, without: str) -> int:
        """Total size of the subscriptions of all members except `without`."""
        own = self.members[without].protocols if without in self.members else ()
        return self._metadata_bytes - sum(len(offered.metadata) for offered in own)

    def rebalance_timeout_ms(self) -> int:
        return max((member.rebalance_timeout_ms for member in self.members.values()), default=0)

    def accepts(self, request: JoinRequest) -> bool:
        """Whether the request offers an assignment strategy that all other members support."""
        if not request.protocol_type or not request.protocols:
            return False
        if not self.members:
            return True
        static = self.statics.get(request.instance_id) if request.instance_id is not None else None
        own = [self.members[member_id] for member_id in {request.member_id, static} if member_id in self.members]
        without = Counter(name for member in own for name in {offered.name for offered in member.protocols})
        others = len(self.members) - len(own)
        return self.protocol_type == request.protocol_type and any(self._offers[name] - without[name] == others for name, _ in request.protocols)

    def choose_protocol(self) -> str:
        """Return the strategy that most members prefer among those that all support. Ties go to the first by name."""
        candidates = frozenset(name for name, count in self._offers.items() if count == len(self.members))
        check(bool(candidates), f"group {self.group_id}: its members have no protocol in common")
        votes = Counter(member.vote(candidates) for member in self.members.values())
        return max(sorted(votes), key=lambda name: votes[name])

    def next_generation(self) -> None:
        """End PREPARING and begin a new generation with the current members."""
        self.delaying = False
        self.round += 1
        self.generation_id = self.generation_id + 1 if self.generation_id < GENERATION_MAX else 1
        if self.members:
            self.protocol = self.choose_protocol()
            self.unsynced = set(self.members)
            self.move_to(GroupState.COMPLETING)
        else:
            self.protocol = self.leader = None
            self.move_to(GroupState.EMPTY)

    def join_result(self, member: Member) -> JoinResult:
        """Return the JoinGroup response for a member of the current generation."""
        protocol = self.protocol or ""
        members = [(m.member_id, m.instance_id, m.metadata(protocol)) for m in self.members.values()] if member.member_id == self.leader else []
        return JoinResult(ErrorCode.NONE, member.member_id, self.generation_id, self.protocol_type, self.protocol, self.leader or "", members)

    def sync_result(self, member: Member) -> SyncResult:
        return SyncResult(ErrorCode.NONE, member.assignment, self.protocol_type, self.protocol)

    # broker.coordinator.groups.membership.Membership

    group_type: ClassVar[str] = "classic"

    def member_count(self) -> int:
        return len(self.members)

    def state_name(self) -> str:
        return self.state.value

    def is_empty(self) -> bool:
        return self.state is GroupState.EMPTY

    def is_stable(self) -> bool:
        return self.state is GroupState.STABLE

    def is_unused(self) -> bool:
        return self.is_empty() and not self.pending

    def check_commit(
        self, generation_id: int, member_id: str, instance_id: str | None, transactional: bool, offsets: Mapping[tuple[str, int], StoredOffset]
    ) -> None:
        if generation_id < 0 and self.state is GroupState.EMPTY:
            return
        if generation_id >= 0 or member_id or instance_id is not None:
            self.check_member(member_id, instance_id)
            self.check_generation(generation_id)
        elif not transactional:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)  # no member id, but the group has members
        if not transactional and self.state is GroupState.COMPLETING:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)

    def not_subscribed(self, topics: Iterable[str]) -> Steps[set[str] | None]:
        if self.protocol_type != CONSUMER_PROTOCOL_TYPE:
            return None
        left = set(topics)
        size = 0
        for member in list(self.members.values()):
            for protocol in member.protocols:
                size += len(protocol.metadata)
                if size > STEP_SUBSCRIPTION_BYTES:
                    yield NEXT_TURN
                    size = len(protocol.metadata)
                subscribed = subscribed_topics(protocol.metadata)
                if subscribed is None:
                    return set()  # any topic may be in use
                left -= subscribed
                if not left:
                    return left
        return left
