"""A share group on its coordinator.

Members share partitions, so none has to give one up before another gets it. An assignment follows from the member's rank among the subscribers of
each topic, and is computed at each heartbeat.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from broker.coordinator.groups.managed_group import ManagedGroup, Schedule, StoredRecord, Surroundings
from broker.coordinator.groups.records import ManagedKey, managed_record
from broker.coordinator.groups.share.member import Assignment, ShareMember, Subscription
from broker.coordinator.groups.share.rates import GroupRates
from broker.coordinator.runtime.reader import Reader
from broker.coordinator.runtime.writer import Writer
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.settings import int_setting
from broker.settings.groups import GroupSettings
from chronik._kafka.errors import ErrorCode, KafkaError

JOIN, LEAVE = 0, -1
ASSIGNOR = "simple"
_SUBSCRIPTION, _EPOCH, _ASSIGNMENT, _TOPICS = 10, 11, 14, 15
"""Kafka's record types."""
_RESET_TAG = 10_000
"""Our field of a topic in `_TOPICS`, far from those that Kafka may add."""
_USED_TAG = 10_000
_QUIET_TAG = 10_001
"""Our fields of `_EPOCH`."""


class Heartbeat(NamedTuple):
    """`rack`, `topics`: None if unchanged."""

    member_id: str
    epoch: int
    rack: str | None
    client_id: str
    client_host: str
    topics: Sequence[str] | None


class Answer(NamedTuple):
    """`assignment`: None if the member knows it."""

    epoch: int
    interval_ms: int = 0
    assignment: Assignment | None = None


def share_of(rank: int, members: int, partitions: int) -> tuple[int, ...]:
    """Divide the row of partitions into equal lengths. A member gets those that its length touches, so all can have the same load."""
    return tuple(range(rank * partitions // members, ((rank + 1) * partitions + members - 1) // members))


class ShareGroup(ManagedGroup):
    """`topics`: by id, all that may have state of the group: (name, number of partitions when the group first used it).

    `reserved`: its offsets are being changed. `reset_here`: by topic id, the partitions of a mirror's copies that an administrator has set last.
    """

    group_type = "share"
    record_types = frozenset((_SUBSCRIPTION, _EPOCH, _ASSIGNMENT, _TOPICS))
    commits_offsets = False

    def __init__(self, group_id: str, surroundings: Surroundings, schedule: Schedule) -> None:
        super().__init__(group_id, surroundings, schedule)
        self.epoch = 0
        self.members: dict[str, ShareMember] = {}
        self.topics: dict[bytes, tuple[str, int]] = {}
        self.reset_here: dict[bytes, frozenset[int]] = {}
        self.reserved = False
        self.used_ms = 0
        """A member has last joined or left, or an operator has set offsets, at this wall time. It is 0 if an earlier release has stored the group."""
        self._memory_bytes = 0
        self._subscribers: dict[str, list[str]] = {}  # sorted member ids by topic
        self.rates = GroupRates(self, self._write_epoch)

    def load(self, records: Iterable[StoredRecord]) -> None:
        for record_type, member_id, value in records:
            if record_type == _SUBSCRIPTION:
                self._subscribe(member_id, Subscription.decode(value))
                self._extend_session(member_id)
            elif record_type == _EPOCH:
                self._load_epoch(value)
            elif record_type == _TOPICS:
                self._load_topics(value)
            elif member_id in self.members:
                self.members[member_id].load_assignment(value)

    def state_name(self) -> str:
        return "Stable" if self.members else "Empty"

    def member_count(self) -> int:
        return len(self.members)

    @property
    def is_full(self) -> bool:
        return len(self.members) >= int_setting(self.surroundings.settings, "group.share.max.size")

    @property
    def has_had_members(self) -> bool:
        return bool(self.members) or self.epoch > 1  # `stored` gives it the first epoch

    def has_subscribers(self, topic: str) -> bool:
        return topic in self._subscribers

    def memory_bytes(self) -> int:
        return self._memory_bytes

    def _setting(self, name: str) -> int:
        return GroupSettings(self.surroundings.image().group_configs.get(self.group_id), self.surroundings.settings).number(name)

    # Members

    def heartbeat(self, beat: Heartbeat) -> Answer:
        known = self.members.get(beat.member_id)
        self._check(beat, known)
        if beat.epoch == LEAVE:
            self._remove(beat.member_id)
            return Answer(LEAVE)
        before = known.subscription if known is not None else Subscription(None, "", "", ())
        topics = before.topics if beat.topics is None else tuple(sorted(set(beat.topics)))
        subscription = Subscription(before.rack if beat.rack is None else beat.rack, beat.client_id, beat.client_host, topics)
        if known is None or subscription != before:
            self._check_not_reserved()
            value = subscription.encode()
            self.surroundings.check_room(self.group_id, len(value.data) - len(before.encode().data))
            self.surroundings.check_memory(self.group_id, subscription.memory_bytes() - (before.memory_bytes() if known else 0))
            self._subscribe(beat.member_id, subscription)
            self.write(_SUBSCRIPTION, beat.member_id, value)
            self._next_epoch()
        member = self.members[beat.member_id]
        self._assign(beat, member)
        self._extend_session(beat.member_id)
        news = member.epoch != beat.epoch or beat.topics is not None
        return Answer(member.epoch, self._setting("share.heartbeat.interval.ms"), member.assignment if news else None)

    def _check(self, beat: Heartbeat, known: ShareMember | None) -> None:
        if known is not None:
            if beat.epoch not in (JOIN, LEAVE, known.epoch, known.previous_epoch):
                raise KafkaError(ErrorCode.FENCED_MEMBER_EPOCH, f"The member has epoch {known.epoch}, not {beat.epoch}; it must join again.")
            return
        if beat.epoch != JOIN:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Member {beat.member_id} is not in the group; it must join again.")
        if len(self.members) >= (size_max := int_setting(self.surroundings.settings, "group.share.max.size")):
            raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, f"The group has reached group.share.max.size={size_max}.")

    def _assign(self, beat: Heartbeat, member: ShareMember) -> None:
        existing = self.surroundings.image().topics
        topics = [existing[name] for name in member.subscription.topics if name in existing]
        assignment: Assignment = {}
        for topic in topics:
            subscribers = self._subscribers[topic.name]
            assignment[topic.topic_id] = share_of(bisect_left(subscribers, beat.member_id), len(subscribers), len(topic.partitions))
        self.add_topics(topics)
        if assignment != member.assignment and member.epoch == self.epoch:
            self._next_epoch()  # a topic has changed
        if member.epoch != self.epoch:
            member.previous_epoch, member.epoch, member.assignment = beat.epoch, self.epoch, assignment
            self.write(_ASSIGNMENT, beat.member_id, member.encode_assignment())

    def _subscribe(self, member_id: str, subscription: Subscription) -> None:
        if member_id in self.members:
            self._unsubscribe(member_id)
        self.members.setdefault(member_id, ShareMember(subscription)).subscription = subscription
        self._memory_bytes += subscription.memory_bytes()
        for name in subscription.topics:
            insort(self._subscribers.setdefault(name, []), member_id)

    def _unsubscribe(self, member_id: str) -> None:
        self._memory_bytes -= self.members[member_id].subscription.memory_bytes()
        for name in self.members[member_id].subscription.topics:
            self._subscribers[name].remove(member_id)
            if not self._subscribers[name]:
                del self._subscribers[name]

    def _extend_session(self, member_id: str) -> None:
        self.later(member_id, self._setting("share.session.timeout.ms"), partial(self._remove, member_id))

    def _remove(self, member_id: str) -> None:
        self.cancel(member_id)
        self._unsubscribe(member_id)
        del self.members[member_id]
        self.write(_ASSIGNMENT, member_id, None)
        self.write(_SUBSCRIPTION, member_id, None)
        self._next_epoch()

    def _next_epoch(self) -> None:
        self.epoch += 1
        self.note_use()

    def note_use(self) -> None:
        """Store the epoch with the present time, from which an empty group begins to expire."""
        if is_finalized(self.surroundings.image(), RELEASE_0_7):
            self.used_ms = self.surroundings.wall_time_ms()
        self._write_epoch()

    def _write_epoch(self) -> None:
        tags: dict[int, Writer] = {}
        if self.used_ms:
            tags[_USED_TAG] = Writer()
            tags[_USED_TAG].int64(self.used_ms)
        quiet_times = self.rates.encode()
        if quiet_times is not None:
            tags[_QUIET_TAG] = quiet_times
        value = Writer()
        value.int32(self.epoch)
        value.int64(0)  # Kafka's hash of the topics
        value.tags(tags)
        self.write(_EPOCH, None, value)

    def _load_epoch(self, value: Reader) -> None:
        self.epoch = value.int32()
        value.int64()
        tags = value.tags()
        used = tags.get(_USED_TAG)
        self.used_ms = 0 if used is None else Reader(used, flexible=True).int64()
        self.rates.load(tags.get(_QUIET_TAG))

    # Topics and offsets

    def stored(self) -> ShareGroup:
        """Give a new group its first record."""
        if not self.epoch:
            self._next_epoch()
        return self

    def check_unused(self) -> None:
        if self.members:
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP, "The group has members; stop them first.")
        self._check_not_reserved()

    def check_unread(self, topics: Iterable[str]) -> None:
        for name in topics:
            if self.has_subscribers(name):
                raise KafkaError(ErrorCode.NON_EMPTY_GROUP, f"Members of the group read topic {name}; stop them first.")
        self._check_not_reserved()

    def _check_not_reserved(self) -> None:
        if self.reserved:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "The offsets of the group are being changed; try again.")

    def initial_partitions(self, topic_id: bytes) -> int:
        """See `topics`. Raises KafkaError unless a member reads the topic."""
        if topic_id not in self.topics or self.topics[topic_id][0] not in self._subscribers:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "no member has subscribed to the topic")
        return self.topics[topic_id][1]

    def existing_topics(self) -> list[TopicImage]:
        existing = self.surroundings.image().topics_by_id
        return [existing[topic_id] for topic_id in self.topics if topic_id in existing]

    def add_topics(self, topics: Iterable[TopicImage]) -> None:
        wanted: dict[bytes, tuple[str, int]] = {}
        for topic in topics:
            known = self.topics.get(topic.topic_id)
            wanted[topic.topic_id] = topic.name, known[1] if known else len(topic.partitions)
        if not wanted.items() <= self.topics.items():
            image = self.surroundings.image()
            self.topics.update(wanted)
            self.remove_topics([one for one in self.topics if one not in image.topics_by_id and one not in image.trash])

    def note_resets(self, topic: TopicImage, partitions: Collection[int], by_mirror: bool) -> None:
        """Record who sets these offsets, so that the next coordinator's mirror does not take a reset for a copy that is behind."""
        before = self.reset_here.get(topic.topic_id, frozenset())
        after = before.difference(partitions) if by_mirror or topic.origin is None else before.union(partitions)
        if after != before:
            self.reset_here[topic.topic_id] = after
            self.remove_topics(())

    def remove_topics(self, topic_ids: Collection[bytes]) -> None:
        """Writes ShareGroupStatePartitionMetadataValue, whose lists of initializing and deleting topics stay empty."""
        for topic_id in topic_ids:
            self.topics.pop(topic_id, None)
            self.reset_here.pop(topic_id, None)
        value = Writer()
        value.count(0)
        value.count(len(self.topics))
        for topic_id, (name, partitions) in self.topics.items():
            value.uuid(topic_id)
            value.text(name)
            value.int32s(range(partitions))
            reset = Writer()
            reset.int32s(sorted(self.reset_here.get(topic_id, ())))
            value.tags({_RESET_TAG: reset} if self.reset_here.get(topic_id) else None)
        value.count(0)
        value.tags()
        self.write(_TOPICS, None, value)

    def _load_topics(self, value: Reader) -> None:
        for topic_id, name, partitions, reset in _read_topics(value):
            self.topics[topic_id] = name, partitions
            if reset is not None:
                self.reset_here[topic_id] = frozenset(Reader(reset, flexible=True).int32s())


def _read_topics(value: Reader) -> Iterator[tuple[bytes, str, int, bytes | None]]:
    value.count()
    for _ in range(value.count()):
        yield value.uuid(), value.text(), len(value.int32s()), value.tags().get(_RESET_TAG)


def stored_topics(group_id: str, records: Mapping[bytes, bytes]) -> dict[bytes, int]:
    """`ShareGroup.topics` without their names, from the records of a managed group. Empty for a group of another kind."""
    value = records.get(managed_record(ManagedKey(_TOPICS, group_id, None), None).key)
    if value is None:
        return {}
    after_version = Reader(value, 2, flexible=True)
    return {topic_id: partitions for topic_id, _, partitions, _ in _read_topics(after_version)}
