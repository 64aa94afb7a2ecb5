"""Group coordinator of one partition of `__consumer_offsets`: the replicated state, the leader's own state, and the operations on both.

Implements `broker.coordinator.runtime.machine.Machine`. `rebalance` has the rules for joining and leaving, `offsets` and `deleting` those for
offsets, `state` replays records, `managed` runs the groups that are not classic. Operations run through the shard, in order per group, and return
results by callback. No asyncio; the clock is passed in.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, count
from typing import NamedTuple, TypeVar

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.deleting import Deleter
from broker.coordinator.groups.group import GroupState
from broker.coordinator.groups.kinds import ClassicRequests, Kinds
from broker.coordinator.groups.managed import ManagedGroups
from broker.coordinator.groups.managed_group import ManagedGroup, Surroundings
from broker.coordinator.groups.members import JoinDone, JoinRequest, JoinResult, Member, SyncDone, SyncResult
from broker.coordinator.groups.membership import Membership
from broker.coordinator.groups.offsets import UNSTABLE, CommitRequest, FetchedOffset, OffsetManager, TopicPartition
from broker.coordinator.groups.rebalance import Action, GroupContext, Rebalancer, Step, SyncRequest
from broker.coordinator.groups.records import StoredGroup, group_record
from broker.coordinator.groups.removed import RemovedMembers
from broker.coordinator.groups.sparing import OffsetSparing
from broker.coordinator.groups.state import GroupsState, size_of_group, size_of_member
from broker.coordinator.groups.subscription import CONSUMER_PROTOCOL_TYPE
from broker.coordinator.runtime.machine import Applied, Outcome, Write
from broker.coordinator.runtime.shard import Shard
from broker.coordinator.runtime.size_limit import SizeLimit
from broker.io.ages import Ages
from broker.io.steps import LOOK, PacedCalls, Steps, run_steps
from broker.io.timer_wheel import TimerWheel
from broker.memory import text_bytes
from broker.metadata.image import MetadataImage
from broker.metadata.restores import is_whole
from chronik._base.errors import InvariantError, check
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock

log = logging.getLogger("chronik_cluster")

R = TypeVar("R")
_NOT_NOW = (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_COORDINATOR)
BACKGROUND_WAITS_MAX = 50
"""How often work on all groups waits for room in the backlog. Meanwhile it keeps a list of their ids."""
WARN_EVERY_MS = 60_000
STATE_BYTES_MAX = 24 * 1024 * 1024
"""Size of a partition's state from which on no new offsets are accepted. Nodes of earlier releases cannot install more than 32 MiB."""
USUAL_NAME_BYTES, USUAL_MEMBER_BYTES = 100, 4_000
"""Known groups within these sizes can rebalance while the stored state is at its limit."""
TIMER_RETRY_MS = 200
"""Delay before retrying a timer that fired while the leader's lease was not valid."""

Failed = Callable[[KafkaError], None]


class GroupListing(NamedTuple):
    group_id: str
    protocol_type: str
    state: str
    group_type: str = "classic"


class MemberDescription(NamedTuple):
    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    assignment: bytes


class GroupDescription(NamedTuple):
    state: str
    protocol_type: str
    protocol: str
    members: Sequence[MemberDescription]


def _retry_if_converted(failed: Failed, error: KafkaError) -> None:
    """The group may have become a classic one while the request was waiting."""
    failed(KafkaError(ErrorCode.NOT_COORDINATOR) if error.code is ErrorCode.GROUP_ID_NOT_FOUND else error)


class GroupsMachine:
    """One per partition of `__consumer_offsets` on this node, whether it leads or not. Invariant: `rebalancer.groups` is empty while not leading."""

    __slots__ = (
        "_ages",
        "_clock",
        "_config",
        "_deleter",
        "_expiry_at_ms",
        "_expiry_in_ms",
        "_image",
        "_kinds",
        "_leadership",
        "_memory",
        "_removed",
        "_responses",
        "_settings",
        "_shard",
        "_sparing",
        "_timers",
        "_wall_time_ms",
        "_warn_at_ms",
        "managed",
        "offsets",
        "rebalancer",
        "state",
    )

    def __init__(
        self,
        config: GroupConfig,
        clock: Clock,
        wall_time_ms: Callable[[], int],
        new_id: Callable[[], str],
        memory: SizeLimit,
        has_room: Callable[[bool], bool] = lambda new: True,
        image: Callable[[], MetadataImage] = MetadataImage,
        settings: Mapping[str, object] | None = None,
        kinds: Kinds | None = None,
        ages: Callable[[], Ages] | None = None,
        sparing: OffsetSparing | None = None,
    ) -> None:
        """`memory`: limit for the members of all groups of the node. `has_room`: see `Coordinators`. `ages`: see `Coordination`."""
        self._config = config
        self._settings = settings or {}
        self._clock = clock
        self._image = image
        self._memory = memory
        self._kinds = kinds or {}
        self._timers = TimerWheel(clock, 1)
        self._wall_time_ms = wall_time_ms
        self._ages = ages or (lambda: Ages(wall_time_ms()))
        self._responses = PacedCalls(clock)
        self._sparing = sparing
        self._warn_at_ms = 0
        self._expiry_at_ms = 0  # while leading: the time of the next check for expired offsets
        self._expiry_in_ms = config.retention_check_ms  # otherwise: what was left until then
        self._shard: Shard | None = None
        self._leadership = 0  # counts changes of leadership, odd while leading; older timers have no effect
        self.state = GroupsState()
        self._removed = RemovedMembers(clock, self.state, lambda: self.shard, image)
        self.rebalancer = Rebalancer(config, GroupContext(clock, wall_time_ms, new_id, self._later, memory), self._stored)
        surroundings = Surroundings(
            clock,
            wall_time_ms,
            new_id,
            image,
            {} if settings is None else settings,
            self._check_growth,
            self._check_memory,
            self._ages,
            submit=lambda group, action, settled: self.managed.submit(group, action, settled),
        )
        self.managed: ManagedGroups = ManagedGroups(list(self._kinds), surroundings, self.state, self.rebalancer, lambda: self.shard)
        self._deleter = Deleter(self.state, self.find)
        limit = SizeLimit(STATE_BYTES_MAX, lambda: self.state.size_bytes + self.shard.coming_bytes, clock)
        self.offsets = OffsetManager(config, self.state, self.find, limit, has_room)

    # broker.coordinator.runtime.machine.Machine

    @property
    def memory_bytes(self) -> int:
        return self.state.memory_bytes

    def attach(self, shard: Shard) -> None:
        self._shard = shard

    def replay(self, record: Applied) -> None:
        self.state.replay(record)
        if record.value is None and record.key is not None:
            self.managed.on_tombstone(record.key)

    def replay_marker(self, producer_id: int, producer_epoch: int, committed: bool) -> None:
        self.state.replay_marker(producer_id, committed)

    def stored_keys(self) -> list[str]:
        return list(self.state.entries)

    def records_below(self, key: str, offset: int) -> Iterator[Write | None]:
        return self.state.records_below(key, offset)

    def capture(self) -> bytes:
        return self.state.capture()

    def restore(self, data: bytes) -> None:
        check(self._leadership % 2 == 0, "the state of a leading coordinator cannot be replaced")
        self.state.restore(data)

    def lead(self, term: int) -> None:
        self._leadership += 1
        for group_id, entry in self.state.entries.items():
            if entry.group is not None:
                self.rebalancer.take_over(group_id, entry.group)
            if entry.removal is not None:
                self._removed.take_over(group_id, entry.removal)
        self.managed.lead()
        self._schedule_expiry(self._expiry_in_ms)

    def depose(self) -> None:
        self._leadership += 1
        self._expiry_in_ms = max(self._expiry_at_ms - self._clock.now_ms(), 0)
        self.managed.depose()
        self.rebalancer.depose()

    def find(self, group_id: str) -> Membership | None:
        """Return a group of any kind. None if it does not exist, or has only offsets."""
        return self.managed.groups.get(group_id) or self.rebalancer.find(group_id)

    def members_bytes(self) -> int:
        """Approximate memory of the members of all groups."""
        return self.rebalancer.members_bytes() + sum(group.memory_bytes() for group in self.managed.groups.values())

    def _stored(self, group_id: str) -> StoredGroup | None:
        entry = self.state.entries.get(group_id)
        return entry.group if entry is not None else None

    @property
    def shard(self) -> Shard:
        if self._shard is None:
            raise InvariantError("the coordinator is used before it is attached to its shard")
        return self._shard

    def _submit(self, group_id: str, action: Action, refused: Failed, request_bytes: int = 0) -> None:
        """Run an operation that may change the group's members. `refused` is called only if the operation did not begin; later results go to its
        step.

        An unexpected exception may leave the group in memory half changed. The group is then restored from its stored record.
        """
        begun: list[Step] = []

        def guarded(part: Callable[[], R]) -> R:
            try:
                return part()
            except KafkaError:
                raise
            except Exception:
                if self.shard.leading:
                    self.rebalancer.restore(group_id)
                raise

        def run() -> Outcome[None]:
            step = guarded(action)
            if step is None:
                return Outcome(None)
            begun.append(step)
            return Outcome(None, step.records, exclusive=True)

        def done(_: None) -> None:
            if begun:
                guarded(begun[0].applied)

        def failed(error: KafkaError) -> None:
            if begun:
                guarded(lambda: begun[0].lost(error))
            else:
                refused(error)

        self.shard.submit(group_id, run, done, failed, shared=True, request_bytes=request_bytes)

    def _later(self, delay_ms: int, group_id: str, action: Action) -> Callable[[], object]:
        fire = partial(self._fire, self._leadership, group_id, action)
        return partial(self._timers.add(delay_ms, fire).pop, fire, None)

    def _fire(self, leadership: int, group_id: str, action: Action) -> None:
        def again(error: KafkaError) -> None:
            if self._leadership == leadership and error.code in _NOT_NOW:
                self._clock.call_later(TIMER_RETRY_MS, partial(self._fire, leadership, group_id, action))

        if self._leadership == leadership:
            self._submit(group_id, action, again)

    def _check_room(self, group_id: str, before_bytes: int, after_bytes: int, usual_bytes: int) -> None:
        """Raise KafkaError if a part of the group's record may not grow. The responses to its members have no message, so the reason is logged."""
        if self.offsets.has_room(group_id, after_bytes - max(before_bytes, usual_bytes)) and self.offsets.has_reserve(after_bytes - before_bytes):
            return
        raise self._no_room(group_id, "the stored state of all groups has reached its limit; delete unused groups")

    def _check_memory(self, group_id: str, more_bytes: int) -> None:
        if more_bytes > 0 and not self._memory.admits(more_bytes):
            raise self._no_room(group_id, "the members of this node's groups take too much memory; stop unused consumers or add nodes")

    def _no_room(self, group_id: str, reason: str) -> KafkaError:
        if self._clock.now_ms() >= self._warn_at_ms:
            self._warn_at_ms = self._clock.now_ms() + WARN_EVERY_MS
            log.warning("group %r cannot rebalance: %s", group_id[:100], reason)
        return KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, reason)

    def _check_growth(self, group_id: str, more_bytes: int) -> None:
        self._check_room(group_id, 0, more_bytes, USUAL_MEMBER_BYTES)

    def _maybe_pass_on(
        self, group_id: str, action: Callable[[ClassicRequests, ManagedGroup], R], done: Callable[[R], None], failed: Failed, request_bytes: int
    ) -> bool:
        """Pass a request of the classic protocol to the managed group of this name, if there is one that serves it."""
        group = self.managed.groups.get(group_id)
        if group is None or (classic := self._kinds[type(group)]) is None:
            return False
        self.managed.run(type(group), group_id, partial(action, classic), done, partial(_retry_if_converted, failed), request_bytes=request_bytes)
        return True

    def join(self, request: JoinRequest, done: JoinDone, request_bytes: int = 0) -> None:
        self._removed.on_request(request.group_id, request.member_id)

        def failed(error: KafkaError) -> None:
            done(JoinResult(error.code, request.member_id))

        def join_managed(group: ManagedGroup) -> JoinResult | None:
            """An empty group makes way for a classic one."""
            if group.is_empty() and group.commits_offsets:
                empty = StoredGroup(CONSUMER_PROTOCOL_TYPE, 0, None, None, group.empty_since_ms(), ())
                group.dissolve()
                group.unwritten.append(group_record(group.group_id, empty))  # the retention of offsets counts from its time
                return None
            if (classic := self._kinds[type(group)]) is None:
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
            return classic.join(self._config, request, group)

        def joined(result: JoinResult | None) -> None:
            if result is None:
                self.join(request, done, request_bytes)
            else:
                done(result)

        def action() -> Step | None:
            if (managed := self.managed.groups.get(request.group_id)) is not None:
                self.managed.run(type(managed), request.group_id, join_managed, joined, partial(_retry_if_converted, failed), False, request_bytes)
                return None
            self._check_room(request.group_id, USUAL_NAME_BYTES, text_bytes(request.protocol_type), USUAL_NAME_BYTES)
            group = self.rebalancer.groups.get(request.group_id)
            if group is not None and request.instance_id in group.statics:  # its restart is stored without a SyncGroup
                members = group.members[group.statics[request.instance_id]], Member("", request)
                before, after = (size_of_member(member.to_store(group.protocol or "", b"")) for member in members)
                self._check_room(request.group_id, before, after, USUAL_MEMBER_BYTES)
            return self.rebalancer.join(request, partial(self._responses.send, done))

        self._submit(request.group_id, action, failed, request_bytes=request_bytes)

    def sync(self, request: SyncRequest, done: SyncDone, request_bytes: int = 0) -> None:
        self._removed.on_request(request.group_id, request.member_id)

        def failed(error: KafkaError) -> None:
            done(SyncResult(error.code))

        def action() -> Step | None:
            if self._maybe_pass_on(request.group_id, lambda classic, group: classic.sync(request, group), done, failed, request_bytes):
                return None
            group = self.rebalancer.groups.get(request.group_id)
            if group is not None and group.state is GroupState.COMPLETING and group.leader == request.member_id:
                before, after = size_of_group(self._stored(request.group_id)), size_of_group(group.to_store(request.assignments, 0))
                self._check_room(request.group_id, before, after, USUAL_MEMBER_BYTES * len(group.members))
            step = self.rebalancer.sync(request, partial(self._responses.send, done))
            self._removed.on_sync(request.group_id)
            return step

        self._submit(request.group_id, action, failed, request_bytes=request_bytes)

    def heartbeat(
        self, group_id: str, generation_id: int, member_id: str, instance_id: str | None, done: Callable[[ErrorCode], None], request_bytes: int = 0
    ) -> None:
        self._removed.on_request(group_id, member_id)
        beat = partial(self.rebalancer.heartbeat, group_id, generation_id, member_id, instance_id)

        def failed(error: KafkaError) -> None:
            """Without room to wait, it is handled out of turn. The client would take COORDINATOR_LOAD_IN_PROGRESS for success."""
            code = error.code
            if code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and self.shard.refusal() is ErrorCode.NONE and group_id not in self.managed.groups:
                try:
                    code = beat()
                except KafkaError as refused:
                    code = refused.code
            done(code)

        def beat_managed(classic: ClassicRequests, group: ManagedGroup) -> ErrorCode:
            return classic.heartbeat(self._config, generation_id, member_id, instance_id, group)

        def run() -> Outcome[None]:
            if not self._maybe_pass_on(group_id, beat_managed, done, failed, request_bytes):
                done(beat())
            return Outcome(None)

        self.shard.submit(group_id, run, lambda _: None, failed, shared=True, request_bytes=request_bytes)

    def leave(
        self,
        group_id: str,
        identities: Sequence[tuple[str, str | None]],
        done: Callable[[Sequence[ErrorCode]], None],
        failed: Failed,
        request_bytes: int = 0,
    ) -> None:
        """Remove members. `done` gets one error per identity, without waiting for the rebalance that follows."""
        for member_id, _ in identities:
            self._removed.on_request(group_id, member_id)

        def action() -> Step | None:
            if self._maybe_pass_on(group_id, lambda classic, group: classic.leave(identities, group), done, failed, request_bytes):
                return None
            errors, step = self.rebalancer.leave(group_id, identities)
            done(errors)
            return step

        self._submit(group_id, action, failed, request_bytes=request_bytes)

    def remove_members(self, group_id: str, done: Callable[[object], None], failed: Failed) -> None:
        """Make all consumers of a group join again, so that they forget their positions and fetch the committed ones."""
        managed, classic = self.managed.groups.get(group_id), self.rebalancer.find(group_id)
        if managed is not None and managed.commits_offsets:
            self.managed.run(type(managed), group_id, lambda group: group.remove_all(), done, failed)
        else:
            members = classic.members.values() if classic is not None else ()
            identities = [(one.member_id, one.instance_id) for one in members]
            self._removed.add(group_id, members, lambda _: self.leave(group_id, identities, done, failed), failed)

    def commit(self, request: CommitRequest, done: Callable[[dict[TopicPartition, ErrorCode]], None], failed: Failed, request_bytes: int = 0) -> None:
        """Commit offsets. Counts as a heartbeat of the member."""
        self._removed.on_request(request.group_id, request.member_id)

        def run() -> Outcome[dict[TopicPartition, ErrorCode]]:
            self._removed.check_commit(request)
            outcome = self.offsets.commit(request, self._wall_time_ms())
            if request.member_id and not request.transactional:
                self.rebalancer.on_commit(request.group_id, request.member_id)
            return outcome

        self.shard.submit(request.group_id, run, done, failed, shared=True, request_bytes=request_bytes)

    def after_commits(self, group_id: str, then: Callable[[], None], failed: Failed, request_bytes: int = 0) -> None:
        """Call `then` when all earlier commits of the group are applied, so that a client that commits and fetches without waiting reads its own
        commits. A KafkaError raised by `then` goes to `failed`."""
        self.shard.submit(group_id, lambda: Outcome(None), lambda _: then(), failed, request_bytes=request_bytes)

    def fetch(self, group_id: str, wanted: Sequence[tuple[str, bytes, Sequence[int]]], require_stable: bool) -> list[list[FetchedOffset]]:
        """Return applied offsets; see `after_commits`. Raises KafkaError if this coordinator may not respond.

        While a restore can be given up, a client gets those of the topic that it replaces. They are right in that case, and otherwise the client is
        removed from its group. A client without a group cannot be removed, so for it they are unstable until the restore has set them. For a member
        they must not be: librdkafka starts at auto.offset.reset if its assignment changes while it retries.
        """
        self._check_serving()
        image = self._image()
        awaited = {name for name, _, _ in wanted if name in image.topics and image.topics[name].awaited}
        if not awaited:
            return self.offsets.fetch(group_id, wanted, require_stable)
        group = self.find(group_id)
        if require_stable and (group is None or not group.member_count()):
            found = zip(wanted, self.offsets.fetch(group_id, wanted, require_stable), strict=True)
            return [[UNSTABLE if name in awaited and one.offset < 0 else one for one in offsets] for (name, _, _), offsets in found]
        undecided = {name for name in awaited if not is_whole(image, image.topics[name])}
        of_any_id = [(name, b"" if name in undecided else topic_id, partitions) for name, topic_id, partitions in wanted]
        return self.offsets.fetch(group_id, of_any_id, require_stable)

    def fetchable(self, group_id: str) -> dict[str, list[int]]:
        """Return the partitions with committed offsets, by topic. Raises KafkaError if this coordinator may not respond."""
        self._check_serving()
        return self.offsets.committed_partitions(group_id)

    def delete_group(self, group_id: str, done: Callable[[None], None], failed: Failed, request_bytes: int = 0) -> None:
        def deleted(response: None) -> None:
            self.rebalancer.drop(group_id)
            done(response)

        self.shard.submit(group_id, self._deleter.delete_group(group_id).__next__, deleted, failed, request_bytes=request_bytes)

    def delete_offsets(
        self,
        group_id: str,
        partitions: Sequence[TopicPartition],
        done: Callable[[dict[TopicPartition, ErrorCode]], None],
        failed: Failed,
        request_bytes: int = 0,
    ) -> None:
        self.shard.submit(group_id, self._deleter.delete_offsets(group_id, partitions).__next__, done, failed, request_bytes=request_bytes)

    def forget_topic(self, topic: str, topic_id: bytes) -> None:
        """Delete the offsets of a deleted topic. Offsets that are missed while leadership changes are never returned, because each contains its topic
        id."""
        self._for_all(lambda group_id: self._deleter.forget_topic(group_id, topic, topic_id))

    def _check_serving(self) -> None:
        error = self.shard.refusal()
        if error is not ErrorCode.NONE:
            raise KafkaError(error)

    def list_groups(self) -> Iterator[GroupListing]:
        """The result may be read in several turns of the event loop. Raises KafkaError if this coordinator may not respond."""
        self._check_serving()
        led, managed, stored = self.rebalancer.groups.copy(), self.managed.groups.copy(), self.state.entries.copy()
        with_members = (
            GroupListing(group_id, group.protocol_type or "", group.state.value) for group_id, group in led.items() if group_id not in managed
        )
        empty = (
            GroupListing(group_id, entry.group.protocol_type if entry.group is not None else "", GroupState.EMPTY.value)
            for group_id, entry in stored.items()
            if group_id not in led and group_id not in managed
        )
        others = (GroupListing(group_id, group.group_type, group.state_name(), group.group_type) for group_id, group in managed.items())
        return chain(with_members, empty, others)

    def describe(self, group_id: str) -> GroupDescription | None:
        """Return None if there is no such classic group. Raises KafkaError if this coordinator may not respond."""
        self._check_serving()
        if group_id in self.managed.groups:
            return None
        group = self.rebalancer.find(group_id)
        if group is None:
            return GroupDescription(GroupState.EMPTY.value, "", "", ()) if group_id in self.state.entries else None
        stable = group.state is GroupState.STABLE
        protocol = group.protocol if stable and group.protocol is not None else ""
        members = [
            MemberDescription(
                m.member_id, m.instance_id, m.client_id, m.client_host, m.metadata(protocol) if stable else b"", m.assignment if stable else b""
            )
            for m in group.members.values()
        ]
        return GroupDescription(group.state.value, group.protocol_type or "", protocol, members)

    def _schedule_expiry(self, delay_ms: int) -> None:
        """The interval adds up over this node's terms. So elections do not prevent the check, and after an outage clients get time to return."""
        leadership = self._leadership
        self._expiry_at_ms = self._clock.now_ms() + delay_ms
        self._clock.call_later(delay_ms, lambda: self._expire_offsets() if self._leadership == leadership else None)

    def _expire_offsets(self) -> None:
        if self.shard.refusal() is not ErrorCode.NONE:
            self._schedule_expiry(TIMER_RETRY_MS)
            return
        self._schedule_expiry(self._config.retention_check_ms)
        config = self._config.with_retention_of(self._settings)
        sparing = self._sparing if config.spares_offsets and not self._needs_room() else None
        self._for_all(lambda group_id: self._deleter.expire(group_id, self._ages(), config, sparing))

    def _needs_room(self) -> bool:
        """Whether unused offsets must expire as in Kafka, long before new ones would be refused."""
        is_half_full = 2 * self.state.size_bytes >= STATE_BYTES_MAX
        return is_half_full or (self._sparing is not None and self._sparing.is_memory_short())

    def _for_all(self, run: Callable[[str], Iterator[Outcome[None]]]) -> None:
        """Run background work on all groups, a few per turn of the loop. Errors are ignored: the work is repeated, or no longer needed."""
        leadership, group_ids, waits = self._leadership, list(self.state.entries), count()

        def submit_all() -> Steps[None]:
            while group_ids:
                group_id = group_ids.pop()
                self.shard.submit(group_id, run(group_id).__next__, lambda _: None, lambda _: None)
                yield LOOK

        def with_room(turn: Callable[[], None]) -> None:
            if self._leadership != leadership:
                return
            if self.shard.backlog.crowded and next(waits) < BACKGROUND_WAITS_MAX:
                self._clock.call_later(TIMER_RETRY_MS, partial(with_room, turn))
            else:
                turn()

        with_room(partial(run_steps, submit_all(), lambda turn: self._clock.call_soon(partial(with_room, turn))))
