"""Refuses the last commit of consumers that a restore has removed from their group (docs/adr/0104). Loop thread only; nothing is stored.

Before it joins again, aiokafka commits its old positions without a generation. An empty group takes that for a commit of an administrator, and would
lose its restored positions. Only the client id tells the two apart. Once a member has joined, the group refuses such commits by itself.

Tools often have the same client id, so the refusal must end. A consumer keeps its generation until it has sent a request with its member id. So each
such request begins the refusal again, however long the consumer has paused.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection
from typing import NamedTuple

from broker.coordinator.groups.members import Member
from broker.coordinator.groups.offsets import CommitRequest
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock

MEMBERS_MAX = 10_000
"""The members of earlier removals are forgotten beyond this number."""


class _Removed(NamedTuple):
    """A removed member. `rejoin_ms`: the time that the member may take to join again."""

    client_id: str
    rejoin_ms: int


class RemovedMembers:
    """The members that were removed from classic groups."""

    __slots__ = ("_clock", "_members", "_refused_until_ms")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._members: OrderedDict[tuple[str, str], _Removed] = OrderedDict()  # by group id and member id
        self._refused_until_ms: dict[str, dict[str | None, int]] = {}  # by group id and client id

    def add(self, group_id: str, members: Collection[Member]) -> None:
        now_ms = self._clock.now_ms()
        self._refused_until_ms = {name: ends for name, ends in self._refused_until_ms.items() if max(ends.values()) > now_ms}
        while self._members and len(self._members) + len(members) > MEMBERS_MAX:
            self._members.popitem(last=False)
        for one in members:
            self._members[group_id, one.member_id] = _Removed(one.client_id, max(one.session_timeout_ms, one.rebalance_timeout_ms))
            self.on_request(group_id, one.member_id)

    def on_request(self, group_id: str, member_id: str) -> None:
        """Begin the refusal if the request is from a removed member."""
        removed = self._members.get((group_id, member_id))
        if removed is not None:
            ends = self._refused_until_ms.setdefault(group_id, {})
            ends[removed.client_id] = max(ends.get(removed.client_id, 0), self._clock.now_ms() + removed.rejoin_ms)

    def on_sync(self, group_id: str) -> None:
        """A member has joined again."""
        self._refused_until_ms.pop(group_id, None)

    def check_commit(self, request: CommitRequest) -> None:
        """Raises KafkaError."""
        if request.generation_id >= 0:
            self.on_request(request.group_id, request.member_id)
            return
        until_ms = self._refused_until_ms.get(request.group_id, {}).get(request.client_id)
        if until_ms is not None and self._clock.now_ms() < until_ms:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
