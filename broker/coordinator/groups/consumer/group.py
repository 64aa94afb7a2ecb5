"""State of a consumer group, and the changes to it with their records. `heartbeat` and `classic` handle the requests.

`epoch` rises when members, subscriptions or topics change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Set
from functools import partial

from broker.coordinator.groups.consumer import records
from broker.coordinator.groups.consumer.assignors import ASSIGNORS, pools_of
from broker.coordinator.groups.consumer.config import may_convert, members_max, offered_assignors
from broker.coordinator.groups.consumer.conversion import members_of
from broker.coordinator.groups.consumer.epochs import REBALANCE, SESSION, EpochGroup
from broker.coordinator.groups.consumer.member import JOIN_EPOCH, Current, Details, Member, Partition, Progress
from broker.coordinator.groups.consumer.records import RecordType
from broker.coordinator.groups.consumer.subscriptions import Subscriptions, discount
from broker.coordinator.groups.group import Group
from broker.coordinator.groups.managed_group import Schedule, StoredRecord, Surroundings
from broker.coordinator.groups.members import MEMBER_BYTES
from broker.coordinator.groups.membership import Steps
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.runtime.reader import RecordFormatError
from broker.memory import text_bytes
from chronik._kafka.errors import ErrorCode, KafkaError

NAME_MEMORY_BYTES, PARTITION_MEMORY_BYTES = 100, 250
_MEMBER_RECORDS = (RecordType.CURRENT, RecordType.TARGET, RecordType.DETAILS)
_NOBODY = Details()


class ConsumerGroup(EpochGroup[Member]):
    """`strategies`: how many of the `classic_count` classic members offer each.

    `taken`: how many members hold each partition. Invariant: one, unless a classic group came with two owners.
    """

    group_type = "consumer"
    work = "partitions"
    record_types = frozenset(RecordType)

    def __init__(self, group_id: str, surroundings: Surroundings, schedule: Schedule) -> None:
        super().__init__(group_id, surroundings, schedule)
        self.subscriptions = Subscriptions()
        self.taken: Counter[Partition] = Counter()
        self.strategies: Counter[str] = Counter()
        self.classic_count = 0
        self.waiting_count = 0  # members whose progress is WAITING
        self._members_bytes = 0

    def load(self, stored: Iterable[StoredRecord]) -> None:
        for record_type, name, value in stored:
            if record_type == RecordType.GROUP_EPOCH:
                self.epoch, self.subscriptions.topics_hash = records.read_epoch(value)
            elif record_type == RecordType.TARGET_EPOCH:
                self.target_epoch, self._target_timestamp_ms = records.read_epoch(value)
            elif record_type == RecordType.PATTERN:
                self.subscriptions.set_matches(name, records.read_matches(value))
            elif record_type == RecordType.DETAILS:
                self.members[name] = Member(name, _NOBODY)
                self._note_details(self.members[name], records.read_details(value))
                self.extend_session(self.members[name])
            elif name not in self.members:
                raise RecordFormatError("an assignment has no member")
            elif record_type == RecordType.TARGET:
                self.members[name].target = records.read_target(value)
            else:
                self._note_current(self.members[name], records.read_current(value))

    def adopt(self, classic: Group) -> None:
        def refusal(reason: object) -> KafkaError:
            text = f"The classic group cannot become a consumer group while it has members: {reason}. Stop them, or use another group id."
            return KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, text)

        if not may_convert(self.surroundings.settings, "upgrade"):
            raise refusal("group.consumer.migration.policy forbids it")
        try:
            members = members_of(classic, self.surroundings.image())
        except RecordFormatError as error:
            raise refusal(error) from error
        self.surroundings.check_room(self.group_id, sum(self._keys_bytes(one.member_id) for one in members))
        self.epoch = self.target_epoch = max(classic.generation_id, 1)
        self.write(RecordType.TARGET_EPOCH, None, records.write_epoch(self.target_epoch, 0))
        for one in members:
            self._add(one)
        self._changed = True

    def _is_replaceable(self, static: Member) -> bool:
        return static.details.classic is not None or super()._is_replaceable(static)

    def assignor_name(self) -> str:
        """The one that most members ask for."""
        votes = Counter(member.details.assignor for member in self.members.values())
        return max(offered_assignors(self.surroundings.settings), key=votes.__getitem__)

    def admit(self, member_id: str, details: Details, known: Member | None) -> Member:
        """Add a member, or update the `known` one. A static member that has restarted gets the new id. Raises KafkaError before any change."""
        if known is not None and (known.member_id, known.details) == (member_id, details):
            return known
        self._check_room(member_id, details, known)
        if known is None:
            self._changed = True
            return self._add(Member(member_id, details))
        before, member = known.details, known
        if known.member_id == member_id:
            self._set_details(member, details)
        else:
            current = Current(assigned=dict.fromkeys(known.current.assigned, JOIN_EPOCH))
            member = self._add(Member(member_id, details, current, known.target))
            self._delete(known)
        if (before.topics, before.pattern, before.assignor) != (details.topics, details.pattern, details.assignor):
            self._changed = True
        return member

    def _keys_bytes(self, member_id: str) -> int:
        return len(_MEMBER_RECORDS) * (text_bytes(self.group_id) + text_bytes(member_id))

    def _check_room(self, member_id: str, details: Details, known: Member | None) -> None:
        stored_bytes, memory_bytes = self._keys_bytes(member_id) + details.size_bytes(), _memory_of(details)
        if known is not None:
            stored_bytes -= self._keys_bytes(known.member_id) + known.details.size_bytes()
            memory_bytes -= _memory_of(known.details)
        elif len(self.members) >= (limit := members_max(self.surroundings.settings)):
            raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, f"The group has reached its limit of {limit} members (group.consumer.max.size).")
        self.surroundings.check_room(self.group_id, stored_bytes)
        self.surroundings.check_memory(self.group_id, memory_bytes)

    def _may_grow(self, stored_bytes: int, memory_bytes: int) -> bool:
        """For changes that can wait for room. The checks log the reason."""
        try:
            self.surroundings.check_room(self.group_id, stored_bytes)
            self.surroundings.check_memory(self.group_id, memory_bytes)
        except KafkaError:
            return False
        return True

    def _add(self, model: Member) -> Member:
        member = self.members[model.member_id] = Member(model.member_id, _NOBODY)
        self._set_details(member, model.details)
        self._set_target(member, model.target)
        self.set_current(member, model.current)
        self.extend_session(member)
        return member

    def remove(self, member: Member) -> None:
        self._delete(member)
        self._changed = True
        self._maybe_raise_epoch()
        if not self.members:
            self._assign()  # stores since when it is empty

    def _delete(self, member: Member) -> None:
        for record_type in _MEMBER_RECORDS:
            self.write(record_type, member.member_id, None)
        self._note_current(member, Current())
        self._note_details(member, _NOBODY)
        self.cancel((SESSION, member.member_id))
        del self.members[member.member_id]

    def _set_details(self, member: Member, details: Details) -> None:
        self.write(RecordType.DETAILS, member.member_id, records.write_details(details))
        self._note_details(member, details)

    def _note_details(self, member: Member, new: Details) -> None:
        old, member.details = member.details, new
        self._members_bytes += _memory_of(new) - _memory_of(old)
        self.subscriptions.replace(old, new)
        if old.pattern and old.pattern not in self.subscriptions.patterns:
            self.write(RecordType.PATTERN, old.pattern, None)
        if old.instance_id is not None and self.statics[old.instance_id] is member:
            del self.statics[old.instance_id]
        if new.instance_id is not None:
            self.statics[new.instance_id] = member
        self.classic_count += (new.classic is not None) - (old.classic is not None)
        self.strategies.update({offer.name for offer in new.protocols})
        discount(self.strategies, {offer.name for offer in old.protocols})

    def _set_target(self, member: Member, target: frozenset[Partition]) -> None:
        if target != member.target:
            member.target = target
            self.write(RecordType.TARGET, member.member_id, records.write_target(target))

    def set_current(self, member: Member, current: Current) -> None:
        if current != member.current:
            self.write(RecordType.CURRENT, member.member_id, records.write_current(current))
            self._note_current(member, current)

    def _note_current(self, member: Member, current: Current) -> None:
        before, after = member.current.held(), current.held()
        discount(self.taken, before - after)
        self.taken.update(after - before)
        self.waiting_count += (current.progress is Progress.WAITING) - (member.current.progress is Progress.WAITING)
        member.current = current
        self.cancel((REBALANCE, member.member_id))
        if current.progress is Progress.REVOKING:
            self.expect_reaction(member)

    def extend_session(self, member: Member) -> None:
        classic = member.details.classic
        timeout_ms = classic.session_timeout_ms if classic is not None else self.settings().number("consumer.session.timeout.ms")
        self.later((SESSION, member.member_id), timeout_ms, partial(self.remove, member))

    def maybe_set_matches(self, pattern: str, names: frozenset[str]) -> bool:
        """Store the topics of a regular expression. Returns False if there is no room."""
        known = self.subscriptions.matches.get(pattern)
        if names != known:
            added = names.difference(known or ())
            if not self._may_grow(sum(map(len, added)), NAME_MEMORY_BYTES * len(added)):
                return False
            self.subscriptions.set_matches(pattern, names)
            self.write(RecordType.PATTERN, pattern, records.write_matches(names, self.surroundings.image().version, self.surroundings.wall_time_ms()))
            self._changed = True
            self._maybe_raise_epoch()
        return True

    def _maybe_raise_epoch(self) -> None:
        if self.subscriptions.refresh(self.surroundings.image()) or self._changed:
            self._changed = False
            self.epoch += 1
            self.write(RecordType.GROUP_EPOCH, None, records.write_epoch(self.epoch, self.subscriptions.topics_hash))

    def refresh(self) -> None:
        """Take note of changed members and topics, and compute new targets if they are due. Call it after `admit`."""
        self._maybe_raise_epoch()
        if self.target_epoch != self.epoch and self.surroundings.clock.now_ms() >= self._next_target_ms:
            self._assign()

    def _assign(self) -> None:
        self._next_target_ms = self.surroundings.clock.now_ms() + (self.settings().number("consumer.assignment.interval.ms") if self.members else 0)
        topics = self.subscriptions.topics
        added = sum(topic.partitions for topic in topics.values()) - self._target_count()
        if added > 0 and not self._may_grow(0, PARTITION_MEMORY_BYTES * added):
            return
        members = sorted(self.members.values(), key=lambda one: (one.details.instance_id is None, one.details.instance_id or one.member_id))
        pools = pools_of(self.subscriptions.of_members([member.details for member in members]), topics)
        targets = ASSIGNORS[self.assignor_name()](pools, [member.target for member in members])
        for member, target in zip(members, targets, strict=True):
            self._set_target(member, frozenset(target))
        self.target_epoch, self._target_timestamp_ms = self.epoch, self.surroundings.wall_time_ms()
        self.write(RecordType.TARGET_EPOCH, None, records.write_epoch(self.target_epoch, self._target_timestamp_ms))

    def _target_count(self) -> int:
        return sum(len(member.target) for member in self.members.values())

    def drop_unsubscribed(self, member: Member) -> None:
        """Take the topics that a member no longer wants from its target, without waiting for the assignor."""
        (names,) = self.subscriptions.of_members([member.details])
        wanted = {topic.topic_id for name, topic in self.subscriptions.topics.items() if name in names}
        self._set_target(member, frozenset(one for one in member.target if one[0] in wanted))

    def reconcile(self, member: Member, client_epoch: int, owned: Set[Partition] | None) -> None:
        """Move a member towards its target. `client_epoch` stays valid, because the response may be lost."""
        current = member.next_step(self.target_epoch, owned, self.taken)
        if current is not member.current and current != member.current:
            self.set_current(member, current._replace(previous_epoch=client_epoch))

    def memory_bytes(self) -> int:
        matches = sum(map(len, self.subscriptions.matches.values()))
        return self._members_bytes + NAME_MEMORY_BYTES * matches + PARTITION_MEMORY_BYTES * max(self._target_count(), len(self.taken))

    def _check_held(self, member: Member, epoch: int, offsets: Mapping[tuple[str, int], StoredOffset]) -> None:
        if not all(member.current.held_in((value.topic_id, number), epoch) for (_, number), value in offsets.items()):
            raise KafkaError(ErrorCode.STALE_MEMBER_EPOCH if member.details.classic is None else ErrorCode.ILLEGAL_GENERATION)

    def not_subscribed(self, topics: Iterable[str]) -> Steps[set[str] | None]:
        yield from ()
        all_known = len(self.subscriptions.matches) == len(self.subscriptions.patterns)
        return set(topics) - self.subscriptions.names() if all_known else None


def _memory_of(details: Details) -> int:
    if details is _NOBODY:
        return 0
    return MEMBER_BYTES + details.size_bytes() + NAME_MEMORY_BYTES * (len(details.topics) + len(details.protocols))
