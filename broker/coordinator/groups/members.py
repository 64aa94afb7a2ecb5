"""Members of a consumer group, in the memory of the leading coordinator. A new coordinator restores them from the stored group."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from broker.coordinator.groups.records import StoredMember
from broker.memory import text_bytes
from chronik._kafka.errors import ErrorCode

MEMBER_BYTES = 2_000
_PROTOCOL_BYTES = 200


class Protocol(NamedTuple):
    """An assignment strategy that a member supports, with the member's subscription."""

    name: str
    metadata: bytes


class JoinResult(NamedTuple):
    """A JoinGroup response. `members` = (member id, instance id, metadata); only the group's leader gets them."""

    error: ErrorCode
    member_id: str = ""
    generation_id: int = -1
    protocol_type: str | None = None
    protocol: str | None = None
    leader: str = ""
    members: Sequence[tuple[str, str | None, bytes]] = ()
    skip_assignment: bool = False


class SyncResult(NamedTuple):
    error: ErrorCode
    assignment: bytes = b""
    protocol_type: str | None = None
    protocol: str | None = None


JoinDone = Callable[[JoinResult], None]
SyncDone = Callable[[SyncResult], None]


class JoinRequest(NamedTuple):
    """A JoinGroup request. `known_id_required`: the client can repeat its first join with the member id that the response contains (KIP-394).
    `can_skip`: the client supports `skip_assignment` (KIP-814)."""

    group_id: str
    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: Sequence[Protocol]
    known_id_required: bool
    can_skip: bool


class Member:
    """Invariants: at most one of `joining` and `syncing` is set; each is called exactly once and then dropped. `expires_ms` only grows.

    `is_new`: no rebalance has ended since the member joined. It has a longer session timeout, because it sends no heartbeats while it waits for the
    response.
    """

    __slots__ = (
        "assignment",
        "client_host",
        "client_id",
        "expires_ms",
        "instance_id",
        "is_new",
        "joining",
        "member_id",
        "protocols",
        "rebalance_timeout_ms",
        "session_timeout_ms",
        "syncing",
    )

    def __init__(self, member_id: str, request: JoinRequest) -> None:
        self.member_id = member_id
        self.instance_id = request.instance_id
        self.client_id = request.client_id
        self.client_host = request.client_host
        self.rebalance_timeout_ms = request.rebalance_timeout_ms
        self.session_timeout_ms = request.session_timeout_ms
        self.protocols: tuple[Protocol, ...] = tuple(request.protocols)
        self.assignment = b""
        self.joining: JoinDone | None = None
        self.syncing: SyncDone | None = None
        self.expires_ms = 0
        self.is_new = False

    @staticmethod
    def stored(stored: StoredMember, protocol: str) -> Member:
        """Restore a member from the stored group. Only its chosen assignment strategy is known."""
        request = JoinRequest(
            "",
            stored.member_id,
            stored.instance_id,
            stored.client_id,
            stored.client_host,
            stored.session_timeout_ms,
            stored.rebalance_timeout_ms,
            "",
            (Protocol(protocol, stored.subscription),),
            False,
            False,
        )
        member = Member(stored.member_id, request)
        member.assignment = stored.assignment
        return member

    def to_store(self, protocol: str, assignment: bytes) -> StoredMember:
        return StoredMember(
            self.member_id,
            self.instance_id,
            self.client_id,
            self.client_host,
            self.rebalance_timeout_ms,
            self.session_timeout_ms,
            self.metadata(protocol),
            assignment,
        )

    def update(self, request: JoinRequest) -> None:
        """Apply the timeouts and the client of a repeated join. See `Group.update`."""
        self.rebalance_timeout_ms = request.rebalance_timeout_ms
        self.session_timeout_ms = request.session_timeout_ms
        self.client_id = request.client_id
        self.client_host = request.client_host

    def metadata(self, protocol: str) -> bytes:
        return next((offered.metadata for offered in self.protocols if offered.name == protocol), b"")

    def vote(self, candidates: frozenset[str]) -> str:
        """Return the member's preferred strategy among `candidates`."""
        return next(offered.name for offered in self.protocols if offered.name in candidates)

    @property
    def waiting(self) -> bool:
        """Whether a request of the member waits for its response. Such a member is alive."""
        return self.joining is not None or self.syncing is not None

    def answer_join(self, result: JoinResult) -> None:
        joining, self.joining = self.joining, None
        if joining is not None:
            joining(result)

    def answer_sync(self, result: SyncResult) -> None:
        syncing, self.syncing = self.syncing, None
        if syncing is not None:
            syncing(result)

    def fail_waiting(self, error: ErrorCode) -> None:
        """Fail a waiting join or sync with `error`."""
        self.answer_join(JoinResult(error, self.member_id))
        self.answer_sync(SyncResult(error))


def size_of(one: JoinRequest | Member) -> int:
    """Approximate memory of a member."""
    names = text_bytes(one.member_id) + text_bytes(one.client_id) + text_bytes(one.instance_id)
    return MEMBER_BYTES + names + sum(_PROTOCOL_BYTES + text_bytes(offered.name) + len(offered.metadata) for offered in one.protocols)
