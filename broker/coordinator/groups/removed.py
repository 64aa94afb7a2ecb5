"""Refuses the last commit of consumers that a restore has removed from their group (docs/adr/0104). Loop thread only.

Before it joins again, aiokafka commits its old positions without a generation. An empty group takes that for a commit of an administrator, and would
lose its restored positions. Only the client id tells the two apart. Once a member has joined, the group refuses such commits by itself.

Tools often have the same client id, so the refusal must end. A consumer keeps its generation until it has sent a request with its member id. So each
such request begins the refusal again, however long the consumer has paused.

The removed members, and whether a refusal runs, are stored before a member can learn of its removal. A later coordinator begins that refusal again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial

from broker.coordinator.groups.members import Member
from broker.coordinator.groups.offsets import CommitRequest
from broker.coordinator.groups.records import removal_record
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.groups.stored import RemovedMember, StoredRemoval
from broker.coordinator.runtime.machine import Outcome
from broker.coordinator.runtime.shard import Shard
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_9, is_finalized
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock

MEMBERS_MAX = 1_000
"""A group forgets the members of earlier removals beyond this number."""


class RemovedMembers:
    """The members that were removed from the classic groups of one coordinator."""

    __slots__ = ("_clock", "_image", "_members", "_refused_until_ms", "_shard", "_state")

    def __init__(self, clock: Clock, state: GroupsState, shard: Callable[[], Shard], image: Callable[[], MetadataImage]) -> None:
        self._clock = clock
        self._state = state
        self._shard = shard
        self._image = image
        self._members: dict[str, dict[str, RemovedMember]] = {}  # by group id and member id, the oldest first
        self._refused_until_ms: dict[str, dict[str | None, int]] = {}  # by group id and client id

    def take_over(self, group_id: str, removal: StoredRemoval) -> None:
        """Continue from the record of an earlier coordinator."""
        self._members[group_id] = {one.member_id: one for one in removal.members}
        if removal.is_refusing:
            self._refuse(group_id, removal.members)

    def add(self, group_id: str, members: Collection[Member], done: Callable[[None], None], failed: Callable[[KafkaError], None]) -> None:
        """Note members that are about to be removed. `done` is called when later coordinators know them, too."""
        for deleted in self._members.keys() - self._state.entries.keys():
            del self._members[deleted]
        added = [RemovedMember(one.member_id, one.client_id, max(one.session_timeout_ms, one.rebalance_timeout_ms)) for one in members]
        known = [*self._members.get(group_id, {}).values(), *added]
        kept = known[-max(MEMBERS_MAX, len(added)) :]
        self._members[group_id] = {one.member_id: one for one in kept}
        self._refuse(group_id, added)
        self._shard().submit(group_id, partial(self._changes, group_id), done, failed)

    def on_request(self, group_id: str, member_id: str) -> None:
        """Begin the refusal if the request is from a removed member. Call it before the request is submitted, which then waits for the record."""
        members = self._members.get(group_id)
        if members is not None and member_id in members:
            self._refuse(group_id, [members[member_id]])
            self._store(group_id)

    def on_sync(self, group_id: str) -> None:
        """End the refusal, because a member has joined again."""
        self._refused_until_ms.pop(group_id, None)

    def check_commit(self, request: CommitRequest) -> None:
        """Raises KafkaError."""
        if request.generation_id >= 0:
            return
        until_ms = self._refused_until_ms.get(request.group_id, {}).get(request.client_id)
        if until_ms is not None and self._clock.now_ms() < until_ms:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)

    def _refuse(self, group_id: str, members: Collection[RemovedMember]) -> None:
        if not members:
            return
        now_ms = self._clock.now_ms()
        is_timer_set = group_id in self._refused_until_ms
        ends = self._refused_until_ms.setdefault(group_id, {})
        for one in members:
            ends[one.client_id] = max(ends.get(one.client_id, 0), now_ms + one.rejoin_ms)
        if not is_timer_set:
            self._maybe_end_refusal(group_id)

    def _maybe_end_refusal(self, group_id: str) -> None:
        """Store the end of the refusal, or look again when it is due."""
        left_ms = max(self._refused_until_ms.get(group_id, {}).values(), default=0) - self._clock.now_ms()
        if left_ms > 0:
            self._clock.call_later(left_ms, partial(self._maybe_end_refusal, group_id))
        else:
            self._refused_until_ms.pop(group_id, None)
            self._store(group_id)

    def _store(self, group_id: str) -> None:
        self._shard().submit(group_id, partial(self._changes, group_id), lambda _: None, lambda _: None)

    def _changes(self, group_id: str) -> Outcome[None]:
        """Return the group's record if it is outdated. Release 0.8 cannot read a state that has one."""
        entry = self._state.entries.get(group_id)
        members = self._members.get(group_id)
        if entry is None or not members or not is_finalized(self._image(), RELEASE_0_9):
            return Outcome(None)
        removal = StoredRemoval(tuple(members.values()), group_id in self._refused_until_ms)
        return Outcome(None) if removal == entry.removal else Outcome(None, [removal_record(group_id, removal)])
