"""State of a streams group, and the changes to it with their records. `heartbeat` handles the requests.

`epoch` rises when members, topics or the settings for standby copies change.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from contextlib import suppress
from functools import partial

from broker.coordinator.groups.config import MEMBERS_MAX
from broker.coordinator.groups.consumer.epochs import REBALANCE, SESSION, EpochGroup
from broker.coordinator.groups.consumer.member import JOIN_EPOCH, Progress
from broker.coordinator.groups.consumer.records import read_epoch, write_epoch
from broker.coordinator.groups.group import Group
from broker.coordinator.groups.managed_group import Schedule, StoredRecord, Surroundings
from broker.coordinator.groups.members import MEMBER_BYTES
from broker.coordinator.groups.membership import Steps
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.groups.streams import records
from broker.coordinator.groups.streams.application import Application
from broker.coordinator.groups.streams.assignor import Standbys, assign
from broker.coordinator.groups.streams.member import Copy, Current, Details, Member, Role, Task
from broker.coordinator.groups.streams.records import RecordType
from broker.coordinator.runtime.reader import Reader, RecordFormatError
from broker.memory import text_bytes
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.streams_group_heartbeat import Topology

COPY_MEMORY_BYTES, ENTRY_MEMORY_BYTES = 500, 200
_MEMBER_RECORDS = (RecordType.CURRENT, RecordType.TARGET, RecordType.DETAILS)


class StreamsGroup(EpochGroup[Member]):
    """`shutdown_by`: the member that has asked all to stop; it is not stored.

    `_holders`: ids of the members with a copy of each task. Invariant: at most one of these copies is active.
    """

    group_type = "streams"
    work = "tasks"
    record_types = frozenset(RecordType)

    def __init__(self, group_id: str, surroundings: Surroundings, schedule: Schedule) -> None:
        super().__init__(group_id, surroundings, schedule)
        self.application = Application(Topology())
        self.standbys = Standbys()
        self.shutdown_by: str | None = None
        self.first_target_ms = 0  # end of the initial delay
        self._last_topology = b""  # encoded, while the group is empty
        self._holders: dict[Task, set[str]] = {}
        self._topics_hash = 0

    def load(self, stored: Iterable[StoredRecord]) -> None:
        for record_type, name, value in stored:
            if record_type == RecordType.GROUP_EPOCH:
                self.epoch, self._topics_hash, self.standbys = records.read_group(value)
            elif record_type == RecordType.TOPOLOGY:
                self.application = Application(records.read_topology(value))
            elif record_type == RecordType.TARGET_EPOCH:
                self.target_epoch, self._target_timestamp_ms = read_epoch(value)
            elif record_type == RecordType.DETAILS:
                self._note_member(Member(name, records.read_details(value)))
            elif name not in self.members:
                raise RecordFormatError("an assignment has no member")
            elif record_type == RecordType.TARGET:
                self.members[name].target = records.read_target(value)
            else:
                self._note_current(self.members[name], records.read_current(value))
        if self.members:
            self.application.refresh(self.surroundings.image())
        else:
            self._release_application()

    def _release_application(self) -> None:
        """An empty group stays for days. Its decoded topology would take memory from the groups that run."""
        self._last_topology, self.application = self.application.encoded, Application(Topology())

    def last_application(self) -> Application:
        """For descriptions, also of an empty group."""
        application = self.application if self.members else Application(records.read_topology(Reader(self._last_topology, flexible=True)))
        application.refresh(self.surroundings.image())
        return application

    def adopt(self, classic: Group) -> None:
        text = "A classic group cannot become a streams group while it has members. Stop them, and wait until their sessions have expired."
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, text)

    def admit(self, member_id: str, details: Details, known: Member | None, topology: Topology | None) -> Member:
        """Add a member, or update the `known` one. A static member that has restarted gets the new id. Raises KafkaError before any change."""
        application = self.application if topology is None or topology == self.application.topology else Application(topology)
        if application is not self.application and self.members:
            text = "The members of the group run another topology. Stop them all and wait until the group is empty, or use another application.id."
            raise KafkaError(ErrorCode.STREAMS_INVALID_TOPOLOGY_EPOCH, text)
        if known is not None and (known.member_id, known.details) == (member_id, details):
            return known
        member = Member(member_id, details)
        self._check_room(member, known, application)

        if not self.members:
            self.application, self._last_topology = application, b""
            self.write(RecordType.TOPOLOGY, None, records.write_topology(application.topology))
            self.first_target_ms = self.surroundings.clock.now_ms() + self.settings().number("streams.initial.rebalance.delay.ms")
        self._changed = known is None or (known.details.process_id, known.details.tags) != (details.process_id, details.tags)
        self.write(RecordType.DETAILS, member_id, records.write_details(details))
        if known is None:
            self._note_member(member)
        elif known.member_id == member_id:
            known.details = details
            application.forget_endpoints()
        else:
            inherited = Current(assigned=dict.fromkeys(known.current.assigned, JOIN_EPOCH))
            self._delete(known)
            self._note_member(member)
            self._set_target(member, known.target)
            if known.details.process_id == details.process_id:  # another process may have other copies of these tasks
                self.set_current(member, inherited)
        return self.members[member_id]

    def _check_room(self, member: Member, known: Member | None, application: Application) -> None:
        limit = min(int_setting(self.surroundings.settings, "group.streams.max.size"), MEMBERS_MAX)
        if known is None and len(self.members) >= limit:
            raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, f"The group has reached its limit of {limit} members (group.streams.max.size).")
        added = self._size_of(member) - (self._size_of(known) if known is not None else 0)
        self.surroundings.check_room(self.group_id, added + len(application.encoded) - len(self._last_topology or self.application.encoded))
        self.surroundings.check_memory(self.group_id, added + application.memory_bytes() - self.application.memory_bytes())

    def _size_of(self, member: Member) -> int:
        """Approximate bytes without its tasks."""
        details = member.details
        host = details.endpoint[0] if details.endpoint is not None else ""
        texts = (details.instance_id, details.rack_id, details.client_id, details.process_id, host, *details.tags, *details.tags.values())
        keys_bytes = len(_MEMBER_RECORDS) * text_bytes(self.group_id + member.member_id)
        return MEMBER_BYTES + keys_bytes + sum(map(text_bytes, texts)) + ENTRY_MEMORY_BYTES * len(details.tags)

    def _has_memory(self, size_bytes: int) -> bool:
        """The check logs a refusal."""
        with suppress(KafkaError):
            if size_bytes > 0:
                self.surroundings.check_memory(self.group_id, size_bytes)
            return True
        return False

    def updated_offsets(self, old: Mapping[Task, int], reported: Mapping[Task, int] | None) -> Mapping[Task, int]:
        """Reports are only hints, so they are dropped if memory is short."""
        if reported is None:
            return old
        sizes = self.application.layout.tasks
        new = {(name, number): offset for (name, number), offset in reported.items() if 0 <= number < sizes.get(name, 0)}
        return new if self._has_memory(ENTRY_MEMORY_BYTES * (len(new) - len(old))) else old

    def _note_member(self, member: Member) -> None:
        self.members[member.member_id] = member
        if member.details.instance_id is not None:
            self.statics[member.details.instance_id] = member
        self.extend_session(member)

    def extend_session(self, member: Member) -> None:
        self.later((SESSION, member.member_id), self.settings().number("streams.session.timeout.ms"), partial(self.remove, member))

    def remove(self, member: Member) -> None:
        self._delete(member)
        self._changed = True
        self.maybe_raise_epoch()
        if not self.members:
            self.shutdown_by = None
            self._assign()  # stores since when it is empty
            self._release_application()

    def _delete(self, member: Member) -> None:
        self._note_current(member, Current())
        self.cancel((SESSION, member.member_id))
        for record_type in _MEMBER_RECORDS:
            self.write(record_type, member.member_id, None)
        del self.members[member.member_id]
        if member.details.instance_id is not None:
            del self.statics[member.details.instance_id]

    def _set_target(self, member: Member, target: frozenset[Copy]) -> None:
        if target != member.target:
            member.target = target
            self.write(RecordType.TARGET, member.member_id, records.write_target(target))

    def set_current(self, member: Member, current: Current) -> None:
        self.write(RecordType.CURRENT, member.member_id, records.write_current(current))
        self._note_current(member, current)

    def _note_current(self, member: Member, current: Current) -> None:
        old, member.current = member.current, current
        before, after = old.tasks(), current.tasks()
        for task in after - before:
            self._holders.setdefault(task, set()).add(member.member_id)
        for task in before - after:
            self._holders[task].remove(member.member_id)
            if not self._holders[task]:
                del self._holders[task]
        if member.details.endpoint is not None and (old.assigned != current.assigned or JOIN_EPOCH in (old.epoch, current.epoch)):
            self.application.forget_endpoints()
        self.cancel((REBALANCE, member.member_id))
        if current.progress is Progress.REVOKING:
            self.expect_reaction(member)

    def maybe_raise_epoch(self) -> None:
        """Call it after `admit`."""
        self.application.refresh(self.surroundings.image())
        application, settings = self.application, self.settings()
        standbys = records.standbys_of(settings.number("streams.num.standby.replicas"), settings.text("streams.rack.aware.assignment.tags"))
        if self._changed or (application.topics_hash, standbys) != (self._topics_hash, self.standbys):
            self._changed, self._topics_hash, self.standbys = False, application.topics_hash, standbys
            self.epoch += 1
            validated_epoch = application.topology.epoch if application.layout.problem is None else -1
            self.write(RecordType.GROUP_EPOCH, None, records.write_group(self.epoch, self._topics_hash, standbys, validated_epoch))

    def maybe_assign(self) -> None:
        if self.target_epoch != self.epoch and self.surroundings.clock.now_ms() >= max(self.first_target_ms, self._next_target_ms):
            self._assign()

    def _assign(self) -> None:
        members = [member for _, member in sorted(self.members.items())]
        targets = assign(members, self.application.layout.tasks, self.application.stateful, self.standbys)
        self._next_target_ms = self.surroundings.clock.now_ms() + (self.settings().number("streams.assignment.interval.ms") if any(targets) else 0)
        if not self._has_memory(COPY_MEMORY_BYTES * (sum(map(len, targets)) - sum(len(member.target) for member in members))):
            return
        for member, target in zip(members, targets, strict=True):
            self._set_target(member, frozenset(target))
        self.target_epoch, self._target_timestamp_ms = self.epoch, self.surroundings.wall_time_ms()
        self.write(RecordType.TARGET_EPOCH, None, write_epoch(self.target_epoch, self._target_timestamp_ms))

    def reconcile(self, member: Member, client_epoch: int, owned: Set[Copy] | None) -> None:
        """Move a member towards its target. `client_epoch` stays valid, because the response may be lost."""
        current = member.next_step(self.target_epoch, owned, partial(self._is_free, member))
        if current != member.current:
            self.set_current(member, current._replace(previous_epoch=client_epoch))

    def _is_free(self, member: Member, copy: Copy) -> bool:
        for member_id in self._holders.get(copy.task, ()):
            other = self.members[member_id]
            both_active = copy.role is Role.ACTIVE and other.current.active_since(copy.task) is not None
            if other is not member and (both_active or other.details.process_id == member.details.process_id):
                return False
        return True

    def state_name(self) -> str:
        return "NotReady" if self.members and self.application.layout.problem is not None else super().state_name()

    def memory_bytes(self) -> int:
        members = self.members.values()
        copies = max(len(self._holders), sum(len(member.target) for member in members))
        reports = sum(len(member.offsets) + len(member.end_offsets) for member in members)
        return self.application.memory_bytes() + sum(map(self._size_of, members)) + COPY_MEMORY_BYTES * copies + ENTRY_MEMORY_BYTES * reports

    def _check_held(self, member: Member, epoch: int, offsets: Mapping[tuple[str, int], StoredOffset]) -> None:
        """A member holds the inputs of its active tasks."""
        current = member.current
        for topic, number in offsets:
            reader = self.application.readers.get(topic)
            since = current.active_since((reader.subtopology_id, number)) if reader is not None else None
            if since is None or not since <= epoch <= current.epoch:
                raise KafkaError(ErrorCode.STALE_MEMBER_EPOCH)

    def not_subscribed(self, topics: Iterable[str]) -> Steps[set[str] | None]:
        yield from ()
        return set(topics).difference(self.application.readers)
