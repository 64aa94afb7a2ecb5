"""The values that a group coordinator stores. msgspec decodes them by their annotations, which a compiled module would lose."""

from __future__ import annotations

from typing import NamedTuple


class StoredOffset(NamedTuple):
    """A committed offset. `record_offset`: offset of its record; the later record wins. `expire_timestamp_ms` -1: the broker's retention time
    applies. `topic_id` b"" = unknown."""

    offset: int
    leader_epoch: int
    metadata: str
    commit_timestamp_ms: int
    expire_timestamp_ms: int = -1
    topic_id: bytes = b""
    record_offset: int = -1


class StoredMember(NamedTuple):
    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes


class StoredGroup(NamedTuple):
    """A group after its last completed rebalance. `protocol` and `leader` are None while it is empty."""

    protocol_type: str
    generation_id: int
    protocol: str | None
    leader: str | None
    state_timestamp_ms: int
    members: tuple[StoredMember, ...]


class RemovedMember(NamedTuple):
    """A member that a restore has removed. `rejoin_ms`: the time that the member may take to join again."""

    member_id: str
    client_id: str
    rejoin_ms: int


class StoredRemoval(NamedTuple):
    """The removed members of a group. `is_refusing`: one of them may be about to commit without a generation."""

    members: tuple[RemovedMember, ...]
    is_refusing: bool


_Offsets = list[tuple[str, list[tuple[int, StoredOffset]]]]
_Pending = list[tuple[int, list[tuple[str, int, StoredOffset]]]]


class CapturedGroup(NamedTuple):
    group_id: str
    group: StoredGroup | None
    offsets: _Offsets
    pending: _Pending
    managed: dict[bytes, bytes] | None = None
    removal: StoredRemoval | None = None
