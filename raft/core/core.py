"""The Raft state machine of one group, without I/O: messages in, messages out, changes staged in the log. No clock, timers or random source.

After every call the driver must:
1. Send `messages`. Send `messages_after_flush` only after a flush of everything that was staged when they were created, and only if `still_true`.
   Pass a message whose receiver is this replica to `step` instead: it reports that the replica's own vote is durable.
2. Fulfil `reads` and `snapshots`, and empty these lists. Call `on_flushed` after each flush.
3. If `changed`, pass `commit_index` to the log (`advance_commit`) and apply the entries up to it.
The driver owns time: it calls `campaign`, `quorum_lost`, `retry` and `broadcast_commit`, and decides whether a leader is alive.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from raft.core import election, follower, leader
from raft.core.log_view import LogView as LogView
from raft.core.membership import Membership as Membership
from raft.core.message import Message, MessageType
from raft.core.progress import REPLICATE
from raft.core.progress import Progress as Progress
from raft.core.state import CANDIDATE, FOLLOWER, LEADER, CoreState
from raft.core.state import CoreLimits as CoreLimits
from raft.core.state import ReadRequest as ReadRequest
from raft.core.state import Role as Role
from raft.core.state import SnapshotRequest as SnapshotRequest
from wal.entry import Entry

_HANDLERS: Final[dict[MessageType, Callable[[CoreState, Message], None]]] = {
    MessageType.PRE_VOTE_RESPONSE: election.on_pre_vote_response,
    MessageType.VOTE: election.on_vote,
    MessageType.VOTE_RESPONSE: election.on_vote_response,
    MessageType.HEARTBEAT: follower.on_heartbeat,
    MessageType.HEARTBEAT_RESPONSE: leader.on_heartbeat_response,
    MessageType.TIMEOUT_NOW: election.on_timeout_now,
    MessageType.INSTALL_SNAPSHOT: follower.on_install_snapshot,
    MessageType.SNAPSHOT_STATUS: leader.on_snapshot_status,
}


class RaftCore(CoreState):
    """One replica of one group. `CoreState` describes the fields. After an InvariantError the node must stop, because continuing could lose data."""

    __slots__ = ()

    def step(self, message: Message, leader_alive: bool) -> None:
        """Process a message. `leader_alive`: whether the driver considers the known leader alive; if so, this replica refuses to vote.

        Late, duplicate and misdirected messages and those of old terms change nothing.
        """
        if message.receiver != self.replica:
            return
        if message.sender == self.replica:
            self._on_hard_state_durable(message)
            return
        if message.term != self.term and not election.admit(self, message, leader_alive):
            return
        if message.type == MessageType.APPEND:
            follower.on_append(self, message)
        elif message.type == MessageType.APPEND_RESPONSE:
            leader.on_append_response(self, message)
        elif message.type == MessageType.PRE_VOTE:
            election.on_pre_vote(self, message, leader_alive)
        else:
            _HANDLERS[message.type](self, message)

    def campaign(self, transfer: bool = False) -> None:
        """The election timer has expired: start a pre-vote. `transfer`: start the vote at once; voters accept it although their leader is alive."""
        election.campaign(self, transfer)

    def may_campaign(self) -> bool:
        """Whether the replica needs an election timer: it is a voter, or was one before a change that is not committed."""
        return self.role != LEADER and election.may_campaign(self)

    def propose(self, entries: Sequence[Entry]) -> bool:
        """Leader: append entries and send them. Returns False if they were not appended.

        The caller sets kind, chunks, size, payload_crc and record_count of each entry; the rest is set here.
        """
        return leader.propose(self, entries)

    def propose_configuration(self, voters: Collection[int], learners: Collection[int]) -> str:
        """Leader: start a change to exactly these members (replica ids). Returns "" or why not. A configuration is in force once appended."""
        return leader.propose_configuration(self, voters, learners)

    # Flushes

    def take_messages_after_flush(self) -> list[Message]:
        """Remove and return the messages to send after the next flush. Check `still_true` before sending them."""
        taken, self.messages_after_flush = self.messages_after_flush, []
        self.open_ack = None
        return taken

    def still_true(self, message: Message) -> bool:
        """Whether a message may be sent after its flush. It may not if a newer term, role or log has made it untrue."""
        kind = message.type
        if message.sender == message.receiver:
            return message.index == self.hard_state_mark
        if kind == MessageType.PRE_VOTE_RESPONSE and not message.reject:
            return message.term >= self.term
        if message.term != self.term:
            return False
        if kind == MessageType.APPEND_RESPONSE:
            return message.reject or message.index <= self.log.last_index
        if kind == MessageType.VOTE:
            return self.role == CANDIDATE
        if kind == MessageType.VOTE_RESPONSE:
            return message.reject or self.vote == message.receiver
        return True

    def on_flushed(self) -> None:
        """The log's `flushed_index` may have advanced: a leader counts its own acknowledgement."""
        if self.role == LEADER:
            leader.on_own_flush(self)

    def _on_hard_state_durable(self, message: Message) -> None:
        """The replica's message to itself has passed a flush: the term, vote and snapshot of that time are durable."""
        if message.index == self.hard_state_mark:
            self.durable_mark = message.index
            election.on_own_vote_durable(self)

    # Leadership

    def quorum_lost(self) -> None:
        """Check-quorum has failed: no majority responds. Step down in the same term, with no known leader."""
        if self.role == LEADER:
            self.become_follower(self.term, 0)

    def resign(self) -> None:
        """Become a follower in the same term, so that votes that are still on their way cannot make this replica the leader."""
        if self.role != FOLLOWER:
            self.become_follower(self.term, 0)

    def transfer_leadership(self, target: int) -> str:
        """Start a leadership transfer to the voter `target`. Returns "" or why not. The driver ends a failed one with `abort_transfer`."""
        return leader.transfer_leadership(self, target)

    def abort_transfer(self) -> None:
        """After TIMEOUT_NOW the target may still be elected at any time, so no lease of this term is safe: step down, and campaign for the next."""
        if self.handed_over:
            self.become_follower(self.term, 0)
            self.campaign()
        elif self.transferee:
            self.transferee = 0
            self.changed = True

    # Peers

    def peer_reset(self, peer: int) -> None:
        """The connection to `peer` or its process is new: reset its progress and probe at once."""
        leader.reset_peer(self, peer)

    def peer_unreachable(self, peer: int) -> None:
        """Messages to `peer` were dropped, but the connection is intact: continue after the last acknowledged entry."""
        progress = self.progress.get(peer)
        if progress is not None and progress is not self.own_progress and progress.state is REPLICATE:
            progress.become_probe(progress.match_index + 1)
            progress.paused = True

    def retry(self, peer: int) -> None:
        """Repeat a probe that may be lost, or a failed read. Does nothing for a member that replicates."""
        progress = self.progress.get(peer)
        if progress is not None and progress is not self.own_progress and (progress.state is not REPLICATE or progress.paused):
            leader.retry(self, progress)

    def retry_unsettled(self, reachable: Collection[int] | None = None) -> bool:
        """Call `retry`, with increasing intervals, for members that do not replicate. For a regular timer. Returns False if there are none.

        `reachable`: the nodes that messages can be sent to now; None = all. Call `peer_reset` when another node becomes reachable.
        """
        return leader.retry_unsettled(self, reachable)

    def heartbeat(self, peer: int) -> None:
        """Announce our leadership to `peer`, after a new session or a change."""
        progress = self.progress.get(peer)
        if progress is not None and progress is not self.own_progress:
            leader.send_heartbeat(self, progress)

    def broadcast_commit(self) -> None:
        """Send the commit index to members that have not received it with an append. Call once per turn or heartbeat."""
        leader.broadcast_commit(self)

    def entries_read(self, peer: int, entries: Sequence[Entry]) -> None:
        """The result of a ReadRequest: consecutive entries from its `low`, or none if reading failed; `retry` repeats it."""
        leader.entries_read(self, peer, entries)

    def throttle(self, replicas: Collection[int]) -> None:
        """Leader: `replicas`, and no others, get entries only in response to a ReadRequest. New members are never throttled."""
        leader.throttle(self, replicas)

    # Snapshots

    def report_snapshot(self, peer: int, ok: bool) -> None:
        """Leader: the transfer for a SnapshotRequest has ended. If `ok`, the member installs the snapshot and sends SNAPSHOT_STATUS."""
        leader.report_snapshot(self, peer, ok)

    def restore(self, index: int, term: int, configuration: bytes, next_offset: int) -> bool:
        """Receiver: the snapshot at (index, term) is on disk. Returns whether it replaces the log; False = the log holds all of it already."""
        return follower.restore(self, index, term, configuration, next_offset)

    def refuse_snapshot(self, index: int) -> None:
        """Receiver: the snapshot at `index` cannot be installed: notify the leader."""
        if self.leader and self.leader != self.replica:
            self.answer(Message(MessageType.SNAPSHOT_STATUS, self.replica, self.leader, self.term, index, reject=True))
