"""One member of a consumer group, by the classic protocol. Its thread sends heartbeats, and joins only when the owner asks for it.

So the owner decides when its partitions may change. The group waits for it up to the rebalance timeout, and then removes it.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from chronik._clock import monotonic
from chronik._kafka.client import assignors
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.errors import ClientError, RefusedError, check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.retries import Backoff, is_retriable
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.heartbeat import HeartbeatRequest, HeartbeatResponse
from chronik._kafka.protocol._generated.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from chronik._kafka.protocol._generated.leave_group import LeaveGroupRequest, LeaveGroupResponse
from chronik._kafka.protocol._generated.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from chronik._kafka.security.rights import on_group

PROTOCOL_TYPE = "consumer"
ONE_MEMBER_VERSION = 2
"""Last version of LeaveGroup for a single member."""
HEARTBEAT_S = 3.0
HURRIED_HEARTBEAT_S = 0.25
OUT_OF_GENERATION = frozenset({ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.REBALANCE_IN_PROGRESS})
"""The errors after which a member must join again."""
_REASONS: dict[int, str] = {
    ErrorCode.INCONSISTENT_GROUP_PROTOCOL: f"its members must be consumers that offer the assignor {' or '.join(assignors.ASSIGNORS)}",
}


class Generation(NamedTuple):
    """The result of one rebalance. `topics`: the member's subscription. `counts`: if it led the rebalance, the partitions of each of the group's
    topics; it must start another one when they change."""

    member_id: str
    number: int
    topics: frozenset[str]
    tps: frozenset[TopicPartition]
    counts: Mapping[str, int]

    def follows(self, earlier: Generation) -> bool:
        """Whether no other member can have owned the partitions that both have."""
        return self.member_id == earlier.member_id and self.number - earlier.number in (0, 1)


class Status(NamedTuple):
    """`generation`: None outside of the group. `joining`: the subscription of a join that has not ended. `is_outdated`: the group waits for this
    member to join. `failure`: why the member has given up."""

    generation: Generation | None = None
    joining: frozenset[str] | None = None
    is_outdated: bool = False
    failure: Exception | None = None


class Membership:
    """Takes over `client`. `status` is replaced as a whole, and `wake` is set after each change."""

    def __init__(self, client: Client, group: str, session_timeout_ms: int, rebalance_timeout_ms: int, wake: threading.Event) -> None:
        self.status = Status()
        self._client = client
        self._group = group
        self._needs = client.access.needs(on_group(group, "read"))
        self._session_timeout_ms = session_timeout_ms
        self._rebalance_timeout_ms = rebalance_timeout_ms
        self._wake = wake
        self._member_id = ""
        self._coordinator: Connection | None = None
        self._last_heartbeat_s = 0.0
        self._heartbeat_due_s = 0.0
        self._backoff = Backoff()
        self._is_stopped = False
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="kafka-member", daemon=True).start()

    def join(self, topics: frozenset[str]) -> None:
        """Begin to join. The owner must read no partition until that has ended."""
        with self._changed:
            self.status = Status(self.status.generation, joining=topics)
            self._changed.notify()

    def hurry(self) -> None:
        """Send the next heartbeat early, because the owner could follow a rebalance now."""
        with self._changed:
            due_s = self._last_heartbeat_s + HURRIED_HEARTBEAT_S
            if due_s < self._heartbeat_due_s:
                self._heartbeat_due_s = due_s
                self._changed.notify()

    def stop(self) -> None:
        """End the thread. It leaves the group when its current request ends; `leave` does so at once."""
        with self._changed:
            self._is_stopped = True
            self._changed.notify()

    def leave(self, client: Client) -> None:
        """One attempt. If it fails, the coordinator removes the member after the session timeout."""
        if self._member_id:
            request = LeaveGroupRequest(group_id=self._group, member_id=self._member_id)
            with suppress(ClientError):
                client.coordinator(self._group).ask(request, LeaveGroupResponse, ONE_MEMBER_VERSION)

    def _run(self) -> None:
        with self._client:
            while (status := self._next_turn()) is not None:
                try:
                    if status.joining is not None:
                        self._client.attempt(partial(self._join, status.joining))
                    elif status.generation is not None:
                        self._client.attempt(partial(self._heartbeat, status))
                    self._backoff.reset()
                except Exception as error:  # noqa: BLE001 - the owner gets it
                    self._recover(status, error)
            self.leave(self._client)

    def _next_turn(self) -> Status | None:
        """Wait until a join or a heartbeat is due. None after `stop`."""
        with self._changed:
            while not self._is_stopped:
                is_member = self.status.generation is not None
                left_s = self._heartbeat_due_s - monotonic()
                if self.status.joining is not None or (is_member and left_s <= 0):
                    return self.status
                self._changed.wait(left_s if is_member else None)
        return None

    def _replace(self, old: Status, new: Status) -> None:
        """Does nothing if the owner has asked for a join meanwhile."""
        with self._changed:
            if self.status is old:
                self.status = new
        self._wake.set()

    def _recover(self, status: Status, error: Exception) -> None:
        code = error.code if isinstance(error, RefusedError) else None
        if code == ErrorCode.UNKNOWN_MEMBER_ID:
            self._member_id = ""
        if code not in OUT_OF_GENERATION:
            self._coordinator = None
            self._client.close()
        if is_retriable(error):
            self._heartbeat_due_s = 0.0
            self._back_off(error)
        elif code not in OUT_OF_GENERATION:
            self._replace(status, Status(failure=error))
        elif status.joining is not None:
            self._back_off(error)
        elif code == ErrorCode.REBALANCE_IN_PROGRESS:
            self._replace(status, status._replace(is_outdated=True))
        else:
            self._replace(status, Status())

    def _back_off(self, error: Exception) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._is_stopped, self._backoff.fail(error, monotonic()))

    def _connection(self) -> Connection:
        if self._coordinator is None:
            self._coordinator = self._client.coordinator(self._group)
        return self._coordinator

    def _plan_heartbeat(self) -> None:
        with self._changed:
            self._last_heartbeat_s = monotonic()
            self._heartbeat_due_s = self._last_heartbeat_s + min(HEARTBEAT_S, self._session_timeout_ms / 3000)

    def _heartbeat(self, status: Status) -> None:
        assert status.generation is not None
        self._plan_heartbeat()
        request = HeartbeatRequest(group_id=self._group, generation_id=status.generation.number, member_id=status.generation.member_id)
        check(self._connection().ask(request, HeartbeatResponse).error_code, f"heartbeat of group {self._group}", needs=self._needs)

    def _join(self, topics: frozenset[str]) -> None:
        """One attempt. A rebalance may outlast the client's timeout; the next request then takes the place of this one."""
        subscription = assignors.write_subscription(topics)
        request = JoinGroupRequest(
            group_id=self._group,
            session_timeout_ms=self._session_timeout_ms,
            rebalance_timeout_ms=self._rebalance_timeout_ms,
            member_id=self._member_id,
            protocol_type=PROTOCOL_TYPE,
            protocols=[JoinGroupRequestProtocol(name=name, metadata=subscription) for name in assignors.ASSIGNORS],
        )
        joined = self._connection().ask(request, JoinGroupResponse)
        if joined.error_code in (ErrorCode.NONE, ErrorCode.MEMBER_ID_REQUIRED):
            self._member_id = joined.member_id
        if joined.error_code == ErrorCode.MEMBER_ID_REQUIRED or self._is_stopped:
            return
        check(joined.error_code, f"join group {self._group}", _REASONS.get(joined.error_code), needs=self._needs)
        generation = self._sync(joined, topics)
        self._plan_heartbeat()
        self._replace(self.status, Status(generation))

    def _sync(self, joined: JoinGroupResponse, topics: frozenset[str]) -> Generation:
        counts: dict[str, int] = {}
        assigned: dict[str, list[TopicPartition]] = {}
        if joined.leader == joined.member_id:
            subscriptions = {one.member_id: frozenset(assignors.read_subscription(one.metadata)) for one in joined.members}
            names = frozenset().union(*subscriptions.values())
            metadata = self._client.snapshot(names)
            self._coordinator = None  # a retry may have closed it
            counts = {name: metadata.count(name) for name in names}
            assigned = assignors.ASSIGNORS[joined.protocol_name or ""](subscriptions, counts)
        request = SyncGroupRequest(
            group_id=self._group,
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            protocol_type=PROTOCOL_TYPE,
            protocol_name=joined.protocol_name,
            assignments=[SyncGroupRequestAssignment(member_id=one, assignment=assignors.write_assignment(assigned[one])) for one in assigned],
        )
        synced = self._connection().ask(request, SyncGroupResponse)
        check(synced.error_code, f"join group {self._group}", needs=self._needs)
        return Generation(joined.member_id, joined.generation_id, topics, frozenset(assignors.read_assignment(synced.assignment)), counts)
