"""Receives messages from peers: decodes them, passes them to the cores of the groups, and updates the state of the peer."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from chronik._base.errors import ConflictError
from raft import log_messages
from raft.api import DriverEvents, Lane
from raft.calls import Calls
from raft.confirmations import Confirmations
from raft.context import Context
from raft.core.core import Role
from raft.core.message import Message, MessageType
from raft.declining import Declining
from raft.elections import Elections
from raft.group import RaftGroup
from raft.peer import Peer
from raft.post import Post
from raft.wire import Batch, NodeIdentity, WireError, decode_batch
from wal.api import WalStore
from wal.entry import GroupId

log = logging.getLogger("chronik_raft")

UNARY_ANSWERS: Final = {
    MessageType.APPEND: MessageType.APPEND_RESPONSE,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESPONSE,
    MessageType.VOTE: MessageType.VOTE_RESPONSE,
}
PRE_VOTE: Final = MessageType.PRE_VOTE
VOTE: Final = MessageType.VOTE
LEADER_SAYS: Final = frozenset((MessageType.APPEND, MessageType.HEARTBEAT, MessageType.INSTALL_SNAPSHOT))


class Receiving:
    """One per driver. Ignores messages from unknown peers, and messages for groups or replicas that are not on this node."""

    def __init__(
        self,
        context: Context,
        cluster_id: bytes,
        groups: dict[GroupId, RaftGroup],
        post: Post,
        elections: Elections,
        events: DriverEvents,
        store: WalStore,
        declining: Declining,
        calls: Calls,
        confirmations: Confirmations,
    ) -> None:
        self._context = context
        self._cluster_id = cluster_id
        self._groups = groups
        self._post = post
        self._elections = elections
        self._events = events
        self._store = store
        self._declining = declining
        self._calls = calls
        self._confirmations = confirmations

    def on_request(self, node: int, lane: Lane, data: memoryview) -> None:
        """A message on the session that the peer opened. Raises WireError if it is not a valid message of this peer."""
        context = self._context
        peer = context.peers.get(node)
        if peer is None or context.stopped:
            return
        sender, batch = self._decode(peer, data)
        try:
            # Responses that come together with appends belong to our session. Those of an earlier process of the peer are ignored.
            believed = sender.incarnation >= peer.incarnation
            for group_id, message in batch.messages:
                group = self._groups.get(group_id)
                if group is not None and message.receiver == group.core.replica:
                    if message.type != MessageType.APPEND_RESPONSE:
                        self._step_request(group, peer, message)
                    elif believed:
                        self._step_answer(group, peer, message)
            if batch.echo and believed:
                self._data_acked(peer, batch.echo)
            if lane == Lane.CONTROL and batch.beat:
                self._elections.heard(peer)
                peer.beat_to_answer = batch.beat
                if batch.flushed_number > peer.flushed_number and believed:
                    peer.flushed_number = batch.flushed_number
                    if context.on_peer_flushed is not None:
                        context.on_peer_flushed()
            elif batch.beat:
                peer.data_seen = max(peer.data_seen, batch.beat)
            if batch.beat and not context.turn_scheduled:
                context.schedule_turn()
            for news in batch.news:
                self._events.on_news(node, news)
            if batch.calls and lane == Lane.CONTROL:
                self._calls.on_calls(peer, batch.calls)
        except BaseException as error:  # noqa: BLE001 - any unexpected error stops the node and is logged
            context.fatal(error)

    def on_answer(self, node: int, lane: Lane, data: memoryview) -> None:
        """A message on the session that we opened; otherwise like `on_request`."""
        context = self._context
        peer = context.peers.get(node)
        if peer is None or context.stopped:
            return
        batch = self._decode(peer, data)[1]
        try:
            for group_id, message in batch.messages:
                group = self._groups.get(group_id)
                if group is not None and message.receiver == group.core.replica:
                    self._step_answer(group, peer, message)
            if lane == Lane.CONTROL and batch.beat:
                self._elections.answered(peer, batch.beat, batch.echo)
                self._confirmations.on_answer()
            elif batch.beat:
                self._data_acked(peer, batch.beat)
            if batch.calls and lane == Lane.CONTROL:
                self._calls.on_responses(peer, batch.calls)
        except BaseException as error:  # noqa: BLE001 - any unexpected error stops the node and is logged
            context.fatal(error)

    def ask(self, group: RaftGroup, message: Message, done: Callable[[Message], None]) -> Callable[[], None]:
        """Process one message of a unary gRPC call. `done(response)` is called when the response may be sent, after the fsync if it needs one.

        Returns a function that cancels the wait.
        """
        forget = self._post.expect(group.group_id, message.sender, UNARY_ANSWERS[message.type], done)
        group.core.step(message, self._elections.leader_alive(group))
        self._stepped(group)
        return forget

    def _decode(self, peer: Peer, data: memoryview) -> tuple[NodeIdentity, Batch]:
        sender, batch = decode_batch(data)
        if sender.node != peer.node or sender.cluster_id != self._cluster_id:
            raise WireError(f"a message of node {sender.node} arrived on the session of node {peer.node}, or it is from another cluster")
        return sender, batch

    def _data_acked(self, peer: Peer, number: int) -> None:
        """The peer has flushed our data messages up to `number`."""
        if peer.data_acked < number <= peer.data_sent:
            peer.data_acked = number
            if peer.requests[Lane.DATA]:
                self._context.schedule_turn()

    def _step_request(self, group: RaftGroup, peer: Peer, message: Message) -> None:
        if group.log.quarantined:
            return  # a damaged replica may have lost its votes and acknowledgements: it does not respond, as if it were down
        if self._store.disk_full and message.type == MessageType.APPEND and self._declining.maybe_decline(group, message):
            return
        core, kind, elections = group.core, message.type, self._elections
        if kind == MessageType.HEARTBEAT_RESPONSE:
            # On the session that the peer opened this means: the peer no longer leads this group.
            if group.followed is peer and message.term >= core.term:
                elections.leader_resigned(group, message.term)
            if message.term > core.term:
                core.step(message, elections.leader_alive(group))
        elif kind in (PRE_VOTE, VOTE) and not message.transfer and elections.withholds_vote(group):
            return  # the candidate asks again
        elif kind == PRE_VOTE and elections.goes_first(group, message):
            return
        else:
            if message.term < core.term:
                self._log_old_term(group, message)
            try:
                core.step(message, elections.leader_alive(group) if kind not in LEADER_SAYS else False)
            except ConflictError as error:
                if self._context.on_conflict is None:
                    raise
                self._context.on_conflict(group.group_id, error)
                return
            if kind == MessageType.APPEND and core.proven_index < message.index and core.term == message.term:
                log_messages.append_refused(group, message)
            if kind in LEADER_SAYS:
                if core.leader == message.sender and core.term == message.term:
                    group.contact_ms = self._context.clock.now_ms()
                    if kind == MessageType.HEARTBEAT:
                        group.followed_replica = message.sender
                        if group.followed is not peer:
                            elections.unfollow(group)
                            elections.follow(group, peer)
                    elif group.followed is None:
                        elections.arm(group)
            elif kind == MessageType.VOTE and core.vote == message.sender and core.term == message.term:
                elections.arm(group)  # restart the election timer after granting a vote (Raft 5.2)
        self._stepped(group)

    def _log_old_term(self, group: RaftGroup, message: Message) -> None:
        log_messages.old_term(group, message)
        has_rival = message.type in LEADER_SAYS and group.core.leader not in (0, message.sender)
        if has_rival and message.term > group.conflict_term:
            group.conflict_term = message.term
            log_messages.old_leader(group, message)

    def _step_answer(self, group: RaftGroup, peer: Peer, message: Message) -> None:
        core, kind = group.core, message.type
        if kind == MessageType.APPEND_RESPONSE:
            group.progress_moved = True
            if message.reject or log.isEnabledFor(logging.DEBUG):
                before = core.progress.get(message.sender)
                log_messages.append_answered(group, message, before.match_index if before is not None else 0)
        elif kind == MessageType.HEARTBEAT_RESPONSE:
            self._note_agreement(group, peer, message)
        elif kind in (MessageType.VOTE_RESPONSE, MessageType.PRE_VOTE_RESPONSE) and not message.reject:
            log_messages.vote_granted(group, message)
        core.step(message, message.term > core.term and self._elections.leader_alive(group))
        if kind == MessageType.APPEND_RESPONSE:
            progress = core.progress.get(message.sender)
            if progress is not None and progress.sent_commit < progress.match_index and progress.sent_commit < core.commit_index:
                # It now holds entries that the other members know to be committed.
                if group.eager_commit:
                    core.broadcast_commit()
                else:
                    self._context.commit_to_send[group.group_id] = None
            if not core.changed and not core.messages and not core.reads:
                self._context.touched[group.group_id] = None  # nothing to send or apply, as for the second of two followers: no turn is needed
                if not self._context.turn_scheduled:
                    group.note_progress()  # a response may wait for more replicas than the majority
                return
        self._stepped(group)

    def _stepped(self, group: RaftGroup) -> None:
        """The group's core has received something: check the group in the next turn."""
        if group.serving and group.core.role != Role.LEADER:
            self._elections.role_changed(group)  # a deposed leader stops serving at once, because requests may arrive before the next turn
        elif group.core.leader != group.known_leader or group.core.term != group.known_term:
            self._elections.give_up_former_leader(group)  # at once, too: the response to its next heartbeat may be sent before this group's turn
        context = self._context
        context.touched[group.group_id] = None  # like `Context.touch`; inlined, because this runs for each message
        if not context.turn_scheduled:
            context.schedule_turn()

    def _note_agreement(self, group: RaftGroup, peer: Peer, message: Message) -> None:
        """The peer has responded to the announcement that we lead this group. If it agrees, our heartbeats count for the group from now on."""
        core = group.core
        if message.reject or message.term != core.term or core.role != Role.LEADER:
            if group.group_id in peer.agreed:
                group.watch_quorum()
                del peer.agreed[group.group_id]
                self._context.lease_version += 1
                # It no longer follows us, perhaps because its files are damaged: reset its match index until it acknowledges again.
                core.peer_reset(message.sender)
                self._context.unsettled[group.group_id] = None
        else:
            peer.agreed[group.group_id] = core.term
