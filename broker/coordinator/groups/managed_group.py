"""Base class of managed groups: those whose coordinator assigns the work (consumer, share and streams groups; ADR 77).

A kind of group is a subclass (see `kinds`). Its objects exist only on the leader. An operation changes the object and calls `write` for each
change that must survive. If a write fails, the object is discarded and a new one loads the stored records.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Mapping
from itertools import count
from typing import ClassVar, NamedTuple

from broker.coordinator.groups.group import Group
from broker.coordinator.groups.members import MEMBER_BYTES
from broker.coordinator.groups.membership import Steps
from broker.coordinator.groups.records import ManagedKey, StoredOffset, managed_record, tombstones
from broker.coordinator.runtime.machine import WallTime, Write
from broker.coordinator.runtime.reader import Reader
from broker.coordinator.runtime.writer import Writer
from broker.io.ages import Ages
from broker.metadata.image import MetadataImage
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock


class Surroundings(NamedTuple):
    """What managed groups see of their node. `settings`: those of the broker."""

    clock: Clock
    wall_time_ms: WallTime
    new_id: Callable[[], str]
    image: Callable[[], MetadataImage]
    settings: Mapping[str, object]
    check_room: Callable[[str, int], None]
    """(group id, bytes). Raises KafkaError if the group's records may not grow by that much."""
    check_memory: Callable[[str, int], None]
    """The same for `ManagedGroup.memory_bytes`."""
    ages: Callable[[], Ages]
    submit: Callable[[ManagedGroup, Callable[[], None], Callable[[], None]], None]
    """See `ManagedGroups.submit`."""


class StoredRecord(NamedTuple):
    """`name`: the second string of the key, such as a member id, or "". `value` stands behind the version."""

    record_type: int
    name: str
    value: Reader


class _Timer(NamedTuple):
    number: int
    cancel: Callable[[], object]


Schedule = Callable[["ManagedGroup", int, Callable[[], None]], Callable[[], object]]


class ManagedGroup(ABC):
    """Implements `Membership`. A group exists while it has a record. An operation raises KafkaError only before it has changed anything."""

    group_type: ClassVar[str]
    """Kafka's name of the kind, which is also its protocol type."""
    record_types: ClassVar[frozenset[int]]
    commits_offsets: ClassVar[bool] = True
    """An empty group that commits offsets can become one of another such kind, and keeps its offsets."""

    def __init__(self, group_id: str, surroundings: Surroundings, schedule: Schedule) -> None:
        self.group_id = group_id
        self.surroundings = surroundings
        self.unwritten: list[Write] = []  # of the running operation
        self.keys: set[bytes] = set()  # of its records, stored or on the way
        self._schedule = schedule
        self._timers: dict[Hashable, _Timer] = {}
        self._timer_numbers = count()

    @abstractmethod
    def load(self, records: Iterable[StoredRecord], /) -> None:
        """Restore a new object from its records, which are sorted by type, and start its timers. It writes nothing."""

    @abstractmethod
    def state_name(self) -> str:
        """Kafka's name of the group's state."""

    @abstractmethod
    def member_count(self) -> int: ...

    def memory_bytes(self) -> int:
        """Approximate memory of its members and their assignments."""
        return MEMBER_BYTES * self.member_count()

    def remove_all(self) -> None:
        """Remove all members of a group that commits offsets. Raises KafkaError."""
        raise self._no_offsets()

    def adopt(self, classic: Group) -> None:
        """Take over the members of the classic group that this new group replaces. Raises KafkaError."""
        raise self.wrong_kind(self.group_id)

    @classmethod
    def wrong_kind(cls, group_id: str) -> KafkaError:
        return KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id[:255]} is not a {cls.group_type} group.")

    def write(self, record_type: int, name: str | None, value: Writer | None) -> None:
        """Store a record with value version 0, or delete it. `name`: None if its key has only the group id."""
        record = managed_record(ManagedKey(record_type, self.group_id, name), None if value is None else value.data)
        if value is not None:
            self.keys.add(record.key)
            self.unwritten.append(record)
        elif record.key in self.keys:
            self.keys.remove(record.key)
            self.unwritten.append(record)

    def dissolve(self) -> None:
        """Delete all records of the group, as the last thing that an operation does. Committed offsets stay."""
        self.unwritten += tombstones(self.keys)
        self.keys.clear()

    def later(self, key: Hashable, delay_ms: int, action: Callable[[], None]) -> None:
        """Run `action` as an operation after a delay. It replaces the timer `key`, even one that has fired and waits for its turn."""

        def fire() -> None:
            if key in self._timers and self._timers[key].number == number:
                del self._timers[key]
                action()

        self.cancel(key)
        number = next(self._timer_numbers)
        self._timers[key] = _Timer(number, self._schedule(self, delay_ms, fire))

    def cancel(self, key: Hashable) -> None:
        if (timer := self._timers.pop(key, None)) is not None:
            timer.cancel()

    def has_timer(self, key: Hashable) -> bool:
        return key in self._timers

    def close(self) -> None:
        """Called when the object is discarded."""
        for key in list(self._timers):
            self.cancel(key)

    def empty_since_ms(self) -> int:
        """Wall-clock time at which the last member left, 0 if unknown. The retention time of offsets does not begin earlier."""
        return 0

    def check_fetch(self, member_id: str | None, member_epoch: int) -> None:
        """Raise KafkaError unless this client may fetch offsets now."""
        if not self.commits_offsets:
            raise self._no_offsets()

    def _no_offsets(self) -> KafkaError:
        return KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"A {self.group_type} group has no committed offsets.")

    # broker.coordinator.groups.membership.Membership

    def is_empty(self) -> bool:
        return not self.member_count()

    def is_stable(self) -> bool:
        return self.state_name() == "Stable"

    def is_unused(self) -> bool:
        """An unused group is deleted when it has no committed offsets left."""
        return self.commits_offsets and self.is_empty()

    def check_commit(
        self, generation_id: int, member_id: str, instance_id: str | None, transactional: bool, offsets: Mapping[tuple[str, int], StoredOffset]
    ) -> None:
        raise self._no_offsets()

    def not_subscribed(self, topics: Iterable[str]) -> Steps[set[str] | None]:
        yield from ()
        return None
