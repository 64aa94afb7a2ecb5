"""The state of one replica of one group, and the transitions that all roles share.

Fields that must change together change here: term, vote and everything that is valid for one term; the configuration and the leader's view of its
members. The rules of the roles are in `election`, `follower` and `leader`. The driver uses only `core`.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import IntEnum
from typing import Final, NamedTuple

from chronik._base.errors import InvariantError, check
from raft.core.log_view import LogView
from raft.core.membership import Membership, decode
from raft.core.message import Message, MessageType
from raft.core.progress import REPLICATE, Progress
from raft.core.replica_id import node_of

VOTE_RESPONSE = MessageType.VOTE_RESPONSE


class Role(IntEnum):
    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


FOLLOWER: Final = Role.FOLLOWER
PRE_CANDIDATE: Final = Role.PRE_CANDIDATE
CANDIDATE: Final = Role.CANDIDATE
LEADER: Final = Role.LEADER


class CoreLimits(NamedTuple):
    """Limits of unacknowledged appends to one member. An entry larger than `max_message_bytes` is sent alone."""

    max_message_bytes: int
    max_in_flight_messages: int
    max_in_flight_bytes: int
    max_message_entries: int


class ReadRequest(NamedTuple):
    """Read entries for `peer` from disk, starting at `low`: at least one, at most `max_bytes`. For a throttled member they may be in memory."""

    peer: int
    low: int
    max_bytes: int


class SnapshotRequest(NamedTuple):
    """Send a snapshot to `peer`. It must end at (index, term) or later."""

    peer: int
    index: int  # type: ignore[assignment]
    term: int


class CoreState:
    """The state of one replica. The driver reads the fields and empties the four lists; only the core changes the rest.

    term, vote: as staged in the log; the term never falls. Messages that depend on them wait in `messages_after_flush` until they are durable.
    leader: replica id of the leader of `term`, 0 while none is known. Invariant: one leader per term.
    commit_index: last entry known to be committed. Invariant: first_index - 1 ≤ commit_index ≤ last_index; it never falls.
    proven_index: follower: last index proven to match the log of this term's leader. Use: limit for the commit index in a HEARTBEAT.
    term_min: the lowest term for which this replica campaigns. The driver sets it; terms may have gaps.
    term_start_index: leader: index of its no-op. Invariant: all entries from there on are of `term`.
    configuration_index: entry of the current configuration. Use: a change is running while this is above commit_index.
    hard_state_mark, durable_mark: number of staged and of durable changes of term, vote or snapshot.
    """

    __slots__ = (
        "changed",
        "commit_index",
        "configuration_index",
        "durable_mark",
        "handed_over",
        "hard_state_mark",
        "leader",
        "limits",
        "log",
        "membership",
        "messages",
        "messages_after_flush",
        "open_ack",
        "outgoing_progress",
        "own_progress",
        "peers",
        "progress",
        "proven_index",
        "reads",
        "replica",
        "role",
        "snapshots",
        "term",
        "term_min",
        "term_start_index",
        "transferee",
        "vote",
        "voter_progress",
        "votes",
    )

    def __init__(self, replica: int, log: LogView, limits: CoreLimits, applied_index: int = 0) -> None:
        self.replica = replica
        self.log = log
        self.limits = limits
        self.role = FOLLOWER
        self.term, self.vote = log.hard_state
        self.term_min = 0
        self.leader = 0
        self.commit_index = max(log.committed_index, applied_index, log.first_index - 1)
        self.proven_index = 0
        self.term_start_index = 0
        self.transferee = 0
        self.handed_over = False  # TIMEOUT_NOW was sent in this term
        self.changed = True
        self.messages: list[Message] = []
        self.messages_after_flush: list[Message] = []
        self.reads: list[ReadRequest] = []
        self.snapshots: list[SnapshotRequest] = []
        self.votes: dict[int, bool] = {}
        self.open_ack: Message | None = None
        self.hard_state_mark = 0
        self.durable_mark = 0
        self.membership = Membership()
        self.configuration_index = -1
        self.progress: dict[int, Progress] = {}
        self.own_progress: Progress | None = None
        self.peers: tuple[Progress, ...] = ()
        self.voter_progress: tuple[Progress, ...] = ()
        self.outgoing_progress: tuple[Progress, ...] = ()
        check(self.term >= log.last_term, f"the log ends in term {log.last_term}, but the stored term is {self.term}: the vote is lost")
        check(self.commit_index <= log.last_index, f"{self.commit_index} is applied, but the log ends at {log.last_index}: entries are lost")
        self.refresh_membership()

    # Term, vote, role

    def save_hard_state(self, term: int, vote: int) -> None:
        """Stage term and vote. A message of the replica to itself reports when they are durable (`RaftCore.step`)."""
        check(
            term > self.term or (term == self.term and self.vote in (0, vote)),
            f"term {term} with vote {vote} cannot follow term {self.term} with vote {self.vote}",
        )
        if term != self.term:
            self.proven_index = 0
            self.open_ack = None
        self.term = term
        self.vote = vote
        self.changed = True
        self.log.save_hard_state(term, vote)
        self.mark_staged()

    def mark_staged(self) -> None:
        """A term, vote or snapshot was staged: messages that depend on it wait until it is durable."""
        self.hard_state_mark += 1
        self.messages_after_flush.append(Message(VOTE_RESPONSE, self.replica, self.replica, self.term, self.hard_state_mark))

    def is_settled(self) -> bool:
        """Whether term, vote and snapshot are durable, so that responses may be sent now."""
        return self.durable_mark == self.hard_state_mark

    def become_follower(self, term: int, leader: int) -> None:
        """Follow `leader` (0 = unknown) in `term`. The vote is kept if the term is the same."""
        if term != self.term:
            self.save_hard_state(term, 0)
        if self.role == LEADER:
            self._drop_leader_state()
        self.role = FOLLOWER
        self.leader = leader
        self.votes = {}
        self.changed = True

    def _drop_leader_state(self) -> None:
        self.transferee = 0
        self.handed_over = False
        self.progress = {}
        self.own_progress = None
        self.peers = self.voter_progress = self.outgoing_progress = ()
        self.reads = []
        self.snapshots = []

    def follow(self, leader: int) -> None:
        """`leader` has sent a message as leader of the current term. Raises InvariantError if the term has another leader (Raft 5.2)."""
        if self.role == FOLLOWER and self.leader == leader:
            return
        if self.role == LEADER or self.leader not in (0, leader):
            known = self.leader or self.replica
            claim = f"node {node_of(leader)} claims to be leader, but node {node_of(known)} is already leader"
            cause = f"replicas {known} and {leader} both lead term {self.term}: a replica has lost its vote"
            raise InvariantError(f"Raft election conflict: {claim}; {cause}")
        self.become_follower(self.term, leader)

    # Commit

    def commit_to(self, index: int) -> bool:
        """Entries up to `index` are committed. Returns whether the commit index has risen."""
        if index <= self.commit_index:
            return False
        if index > self.log.last_index:
            raise InvariantError(f"{index} is committed, but the log ends at {self.log.last_index}: entries that were acknowledged are lost")
        self.commit_index = index
        self.changed = True
        return True

    # Messages

    def answer(self, message: Message) -> None:
        """Send a response, but not before term and vote are durable."""
        (self.messages if self.is_settled() else self.messages_after_flush).append(message)

    # Membership

    def refresh_membership(self) -> None:
        """Use the last configuration in the log. Called after a configuration was appended or truncated (thesis 4.1)."""
        index, payload = self.log.configurations[-1]
        self.configuration_index = index
        self.membership = decode(payload)
        self.changed = True
        if self.role == LEADER:
            self.rebuild_progress()

    def rebuild_progress(self) -> None:
        """Leader: update `progress` to the current configuration: keep members that stay, remove others, probe new ones."""
        known, membership = self.progress, self.membership
        next_index = self.log.last_index + 1
        self.progress = {replica: known.get(replica) or Progress(replica, next_index) for replica in sorted(membership.members)}
        self.own_progress = self.progress.get(self.replica)
        if self.own_progress is not None:
            self.own_progress.state = REPLICATE
        self.peers = tuple(progress for progress in self.progress.values() if progress is not self.own_progress)
        self.voter_progress = tuple(self.progress[replica] for replica in sorted(membership.voters))
        self.outgoing_progress = tuple(self.progress[replica] for replica in sorted(membership.voters_outgoing))

    def is_quorum(self, replicas: Collection[int]) -> bool:
        """Whether `replicas` are a quorum of the current configuration."""
        return self.membership.is_quorum(replicas)
