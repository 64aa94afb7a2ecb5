"""Interfaces of the replication layer: what a driver needs (clock, disk, network), and how state machines and request handlers use a group.

Everything runs on the event loop's thread. Nothing here uses asyncio; the simulator implements the same protocols with virtual time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import NamedTuple, Protocol

from raft.wire import LeaderNews
from wal.api import AppliedState, Flush, Job, ReadJob
from wal.api import GroupLog as GroupLog
from wal.entry import Buffer, Entry, GroupId


class Clock(Protocol):
    """Monotonic time in ms that includes time in which the machine was suspended (CLOCK_BOOTTIME)."""

    def now_ms(self) -> int: ...

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None: ...

    def call_soon(self, callback: Callable[[], None]) -> None: ...


class Disk(Protocol):
    """Runs blocking jobs on its own threads. `done(error)` is called on the loop thread; error is None on success."""

    def submit_flush(self, job: Flush, done: Callable[[BaseException | None], None]) -> None: ...

    def submit_background(self, job: Job, done: Callable[[BaseException | None], None]) -> None: ...

    def submit_read(self, job: ReadJob, done: Callable[[BaseException | None], None]) -> None: ...

    def submit_catch_up(self, job: ReadJob, done: Callable[[BaseException | None], None]) -> None:
        """A read for a follower or a state machine. Commits may depend on it, so it never waits for other reads."""


class Lane(IntEnum):
    """Two connections per peer, so that entries never delay votes and heartbeats.

    The sender of requests opens the connection; responses return on it, in order.

    A session is one such connection. What two nodes have agreed on in a session (the terms of groups) is void when it ends.
    """

    DATA = 0
    CONTROL = 1


class Network(Protocol):
    """Sends opaque messages to peers. Never blocks. A message that cannot be sent is dropped; Raft sends it again."""

    def send_request(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        """Queue one message on our connection to `peer`. False if there is no connection or its queue is full.

        On the control lane a full queue closes the connection, because control messages are not repeated. A new session starts with all of them.
        """

    def send_answer(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        """Queue one response on the connection that `peer` opened to us. False as for `send_request`."""

    def ready(self, peer: int, lane: Lane, outgoing: bool) -> bool:
        """Whether a message would be written at once. If not, `on_ready` is called later; messages collected until then are sent as one."""

    def end_incoming(self, peer: int, lane: Lane) -> None:
        """Close the connection that `peer` opened to us, if there is one. Both sides get `on_session_lost`, and the peer connects again."""

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        """Stream the latest snapshot file of `group` to `peer`. `done(ok)`: whether the peer has received all of it."""


class NetworkHandler(Protocol):
    """Events of the network, for the driver. `outgoing`: a session that this node opened; it sends requests and receives responses there."""

    def on_session_open(self, peer: int, lane: Lane, outgoing: bool, incarnation: int) -> None: ...

    def on_session_lost(self, peer: int, lane: Lane, outgoing: bool, refused: bool) -> None:
        """`refused`: the connection was lost and the next attempt was refused at once, as after a process was killed."""

    def on_ready(self) -> None:
        """A session for which `ready` returned False can send again."""

    def on_request(self, peer: int, lane: Lane, data: memoryview) -> None: ...

    def on_answer(self, peer: int, lane: Lane, data: memoryview) -> None: ...

    def on_snapshot(self, peer: int, group: GroupId, index: int, term: int, path: str) -> None:
        """A snapshot file has been received completely and fsynced at `path`."""


class Proposal(NamedTuple):
    """An entry that a state machine wants appended."""

    kind: int
    chunks: Sequence[Buffer]
    size: int
    payload_crc: int
    record_count: int


class StateMachine(Protocol):
    """A replicated state machine. The driver decides when these are called. The state changes only in `apply`, `restore` and `install`."""

    @property
    def apply_bytes_max(self) -> int:
        """Bytes of entries to apply in one turn of the event loop. More follow in the next."""

    def collect(self, max_bytes: int) -> Proposal | None:
        """Leader: return everything that has arrived since the last call as one entry. Called before a flush, for groups marked dirty."""

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries. Each entry comes in order and exactly once after `restore`."""

    def on_leadership(self, leader: bool) -> None:
        """True: this replica leads, the no-op of its term is applied, and it serves requests.

        False: it no longer leads. Appended entries have not failed; the next leader may still commit them.
        """

    def on_leader_change(self, leader_node: int, term: int) -> None:
        """The known leader has changed; -1 = unknown."""

    def on_flushed(self) -> None:
        """A flush with data of this group has completed: `log.flushed_index` may have advanced."""

    def on_progress(self) -> None:
        """Leader: the match index of a follower has changed, and perhaps the ISR."""

    def restore(self, state: AppliedState | None) -> int:
        """Load the recovered state when the group opens. Returns its last applied index, 0 if there is none."""

    def capture(self) -> AppliedState | None:
        """Return the state for the next checkpoint. Must not block; the state should be small."""

    def snapshot(self) -> bytes:
        """Return the whole state for a snapshot file. Needed only for `__meta`, whose log is trimmed."""

    def install(self, index: int, data: bytes) -> None:
        """Replace the whole state with a snapshot taken at `index`."""


class ReplicaStatus(NamedTuple):
    """The leader's view of one replica. `contact_ms`: sending time of the newest heartbeat that its node has responded to; -1 = none yet."""

    node: int
    voter: bool
    match_index: int
    contact_ms: int
    at_end_ms: int  # last time it held all entries of the leader; -1 = never
    responds: bool = True  # False: its node has not responded for two election timeouts


class Leases(Protocol):
    """The leases of all groups that a node leads. They are *confirmed* when each that is valid rests on heartbeats sent after a mark."""

    def mark(self) -> int:
        """Return the mark of a request that arrives now."""

    def is_confirmed(self, mark: int) -> bool:
        """Whether the leases are known to be confirmed, without waiting."""

    def confirm(self, mark: int, done: Callable[[], None]) -> None:
        """Call `done` when the leases are confirmed: now, after a round trip, or at the latest when the doubtful ones have ended."""


class Group(Protocol):
    """The interface of a group for its state machine and for request handlers."""

    group_id: GroupId
    name: str  # topic-partition
    log: GroupLog
    serving: bool  # leader, and the no-op of this term is applied
    applied_index: int

    @property
    def term(self) -> int:
        """Raft term; Kafka calls it the leader epoch."""

    @property
    def leader(self) -> int:
        """Broker id, -1 unknown."""

    @property
    def commit_index(self) -> int: ...

    def mark_dirty(self) -> None:
        """The state machine has something to propose: the driver calls `collect` before the next flush."""

    def lease_valid(self) -> bool:
        """Whether a majority has confirmed our leadership within the lease time. Check it when you send the response.

        Another replica may lead even so, if this node's port looks closed to it. `read_index` and `Leases` exclude that.
        """

    def read_index(self, done: Callable[[int], None]) -> None:
        """Call `done(commit index)` when a majority has confirmed our leadership after this call.

        `done(-1)` if this replica does not lead, or has no lease.
        """

    def follows_leader(self) -> bool:
        """Whether this replica is an undamaged follower that has heard its leader within an election timeout."""

    def current_followers(self) -> list[int]:
        """Leader: the nodes whose replicas have responded, and have held all entries, within an election timeout."""

    def hasten_commits(self, eager: bool) -> None:
        """Leader: send new commit indexes to the followers at once (`eager`), or with the next heartbeat."""

    def replicas(self) -> list[ReplicaStatus]: ...

    def majority(self) -> int:
        """Return the smallest number of voters that can commit an entry."""

    def read(self, job: ReadJob, done: Callable[[BaseException | None], None]) -> None:
        """Run a read job of `log` on a disk thread."""

    def transfer_leadership(self, target_node: int) -> None: ...

    def change_membership(self, voters: Sequence[int], learners: Sequence[int], done: Callable[[bool], None]) -> None:
        """Start a change to these members (replica ids). `done(committed)` reports the outcome."""


class DriverEvents(Protocol):
    """Events of a driver, for the node that runs it. Called on the loop thread."""

    def on_fatal(self, error: BaseException) -> None: ...

    def on_news(self, sender: int, news: LeaderNews) -> None: ...

    def on_flush(self, milliseconds: int, size_bytes: int) -> None: ...

    def on_peer_lost(self, peer: int) -> None: ...

    def on_peer_silent(self, peer: int, silent: bool) -> None:
        """`silent`: a connected peer has sent no heartbeat for a while. Otherwise: it sends them again."""
