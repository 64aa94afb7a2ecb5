"""Epochs and fencing of consumer groups and streams groups (KIP-848, KIP-1071).

The group's `epoch` rises when an input of the assignor changes. The assignor then computes a target for each member, and `target_epoch` follows.
Each member moves to its target with its own heartbeats, so no member waits for the whole group.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, ClassVar, Generic, Protocol, TypeVar

from broker.coordinator.groups.consumer.member import JOIN_EPOCH, STATIC_LEAVE_EPOCH
from broker.coordinator.groups.managed_group import ManagedGroup, Schedule, Surroundings
from broker.coordinator.groups.records import StoredOffset
from broker.settings.groups import GroupSettings
from chronik._kafka.errors import ErrorCode, KafkaError

SESSION, REBALANCE = "session", "rebalance"
"""Timers of a member: for its next heartbeat, and for what the coordinator has asked it to do."""


class EpochMember(Protocol):
    member_id: str
    details: Any  # has instance_id and rebalance_timeout_ms
    current: Any  # has epoch and previous_epoch

    def has_reached(self, target_epoch: int) -> bool: ...


M = TypeVar("M", bound=EpochMember)


class EpochGroup(ManagedGroup, Generic[M]):
    """`statics` has the members by instance id. `work` names what they are assigned, for error messages."""

    work: ClassVar[str]

    def __init__(self, group_id: str, surroundings: Surroundings, schedule: Schedule) -> None:
        super().__init__(group_id, surroundings, schedule)
        self.epoch = self.target_epoch = 1
        self.members: dict[str, M] = {}
        self.statics: dict[str, M] = {}
        self._changed = False  # the running operation must raise the epoch
        self._target_timestamp_ms = self._next_target_ms = 0

    @abstractmethod
    def remove(self, member: M) -> None: ...

    @abstractmethod
    def _check_held(self, member: M, epoch: int, offsets: Mapping[tuple[str, int], StoredOffset]) -> None:
        """Raise KafkaError unless the member has held these partitions from `epoch` until now (KIP-1251)."""

    def remove_all(self) -> None:
        for member in list(self.members.values()):
            self.remove(member)

    def _is_replaceable(self, static: M) -> bool:
        return bool(static.current.epoch == STATIC_LEAVE_EPOCH)

    def settings(self) -> GroupSettings:
        return GroupSettings(self.surroundings.image().group_configs.get(self.group_id), self.surroundings.settings)

    def member(self, member_id: str, instance_id: str | None = None) -> M:
        """Return the member that a request names. Raises KafkaError."""
        member = self.members.get(member_id) if instance_id is None else self.statics.get(instance_id)
        if member is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "The group has no such member; join again.")
        if member.member_id != member_id:
            raise KafkaError(ErrorCode.FENCED_INSTANCE_ID, "Another member uses this group.instance.id now.")
        return member

    def sender(self, member_id: str, instance_id: str | None, epoch: int, holds_owned: Callable[[M], bool]) -> M | None:
        """Return the member that a heartbeat continues, or None for a new one. Raises KafkaError.

        A client that has missed a response has the previous epoch. It is accepted if the member still holds all that the client reports.
        """
        if epoch == JOIN_EPOCH:
            return self._predecessor(member_id, instance_id)
        member = self.member(member_id, instance_id)
        if epoch == member.current.epoch or (epoch == member.current.previous_epoch and holds_owned(member)):
            return member
        text = f"The member has epoch {member.current.epoch}, not {epoch}. It must give up its {self.work} and join again."
        raise KafkaError(ErrorCode.FENCED_MEMBER_EPOCH, text)

    def _predecessor(self, member_id: str, instance_id: str | None) -> M | None:
        """The member whose place a joining client takes: itself, or a static member that has left."""
        if (same := self.members.get(member_id)) is not None:
            if same.details.instance_id != instance_id:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "A member cannot change its InstanceId; join with a new MemberId.")
            return same
        static = self.statics.get(instance_id) if instance_id is not None else None
        if static is not None and not self._is_replaceable(static):
            text = "Another member uses this group.instance.id. Stop it, or wait until its session has expired."
            raise KafkaError(ErrorCode.UNRELEASED_INSTANCE_ID, text)
        return static

    def expect_reaction(self, member: M) -> None:
        """Start the member's rebalance timeout, unless it is running."""
        if not self.has_timer((REBALANCE, member.member_id)):
            self.later((REBALANCE, member.member_id), member.details.rebalance_timeout_ms, partial(self.remove, member))

    def state_name(self) -> str:
        if not self.members:
            return "Empty"
        if self.epoch != self.target_epoch:
            return "Assigning"
        return "Stable" if all(member.has_reached(self.target_epoch) for member in self.members.values()) else "Reconciling"

    def member_count(self) -> int:
        return len(self.members)

    def empty_since_ms(self) -> int:
        return self._target_timestamp_ms

    def check_commit(
        self, generation_id: int, member_id: str, instance_id: str | None, transactional: bool, offsets: Mapping[tuple[str, int], StoredOffset]
    ) -> None:
        if generation_id < 0 and (not self.members or (transactional and not member_id and instance_id is None)):
            return
        member = self.member(member_id)
        if generation_id != member.current.epoch:
            self._check_held(member, generation_id, offsets)

    def check_fetch(self, member_id: str | None, member_epoch: int) -> None:
        if member_epoch >= 0 and self.member(member_id or "").current.epoch != member_epoch:
            raise KafkaError(ErrorCode.STALE_MEMBER_EPOCH)
