"""Outgoing messages: one outbox per peer and lane, sent as few large messages.

Also owns the announcements of the groups that we lead (`LeaderNews`), and the unary gRPC calls that wait for a response. A message that cannot be
sent is dropped. For an append, the group is notified and probes again. On the control lane the session is closed, and a new one starts from scratch.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from itertools import islice
from typing import Final

from raft import log_messages
from raft.api import Lane, Network
from raft.context import Context
from raft.core.message import CONTROL_TYPES, Message, MessageType
from raft.core.replica_id import NO_NODE, node_of
from raft.group import RaftGroup
from raft.peer import Peer
from raft.wire import MAX_MESSAGES as ENTRIES_MAX
from raft.wire import Batch, LeaderNews, NodeIdentity, encode_batch
from wal.api import WalStore
from wal.entry import GroupId

log = logging.getLogger("chronik_raft")

ANSWERS: Final = frozenset(
    (
        MessageType.APPEND_RESPONSE,
        MessageType.PRE_VOTE_RESPONSE,
        MessageType.VOTE_RESPONSE,
        MessageType.HEARTBEAT_RESPONSE,
        MessageType.SNAPSHOT_STATUS,
    )
)
Outbox = list[tuple[GroupId, Message]]

DATA_MESSAGES_IN_FLIGHT: Final = 2
"""Limit of data messages that a peer has not fsynced yet. Later appends wait and are sent together: load makes messages larger, not more numerous."""
TRAVELLING_MAX: Final = 128
"""A distant peer gets one further message for each ms of its round trip, up to this number. Otherwise a write would wait for two round trips."""
TRAVELLING_BYTES_MAX: Final = 128 << 10
"""A further message may be larger only if no other large one is unflushed. This bounds what a peer with a hung disk has to hold."""

MESSAGES_MAX: Final = 1000
"""Limit of Raft messages in one transport message, because the receiver handles all of them in one turn."""


class Post:
    """Outgoing messages.

    `append_dropped(group_id, message, same_session)` is called for each append that was not sent. `same_session`: the connection is intact, so
    earlier appends still arrive.
    """

    def __init__(
        self,
        context: Context,
        identity: NodeIdentity,
        network: Network,
        store: WalStore,
        max_message_bytes: int,
        max_waiting_bytes: int,
        append_dropped: Callable[[GroupId, Message, bool], None],
    ) -> None:
        self.identity = identity
        self.peers = context.peers
        self.network = network
        self.clock = context.clock
        self.last_beat = 0  # the heartbeats to all peers are numbered together
        self.max_message_bytes = max_message_bytes
        self.max_waiting_bytes = max_waiting_bytes
        self.append_dropped = append_dropped
        self._store = store
        self._schedule_turn = context.schedule_turn
        self._slack = context.slack
        self._timer_set = False
        self._holding_back = False  # see `hold_back_appends`
        self._news: dict[GroupId, LeaderNews] = {}  # announcements of the groups that we lead
        # Waiting unary calls, by group, calling replica and type of the response.
        self._asked: dict[tuple[GroupId, int, MessageType], list[Callable[[Message], None]]] = {}

    def route(self, group: RaftGroup, message: Message) -> None:
        """Put a message into the outbox of its receiver. Responses are sent on the session that the receiver opened."""
        kind = message.type
        if self._asked and kind in ANSWERS and self._answer_unary(group, message):
            return
        peer = self.peers.get(node_of(message.receiver))
        if peer is None:
            return
        lane = Lane.CONTROL if kind in CONTROL_TYPES else Lane.DATA
        if kind in ANSWERS:
            if kind == MessageType.HEARTBEAT_RESPONSE and not message.reject and group.followed is not peer:
                return  # it has waited, and we have given up this leader meanwhile: its lease must not count on us
            if peer.into[lane]:
                peer.answers[lane].append((group.group_id, message))
        elif peer.out[lane]:
            if lane == Lane.DATA:
                for entry in message.entries:
                    peer.waiting_bytes += entry.size
                if peer.waiting_bytes > self.max_waiting_bytes and message.entries and peer.requests[Lane.DATA]:
                    self._refuse_append(peer, group, message)
                    return
            peer.requests[lane].append((group.group_id, message))
            if kind == MessageType.VOTE:
                log_messages.vote_requested(group, message)

    def route_all(self, group: RaftGroup) -> None:
        """Put the messages of the group's core into the outboxes."""
        messages, group.core.messages = group.core.messages, []
        for message in messages:
            self.route(group, message)

    def _refuse_append(self, peer: Peer, group: RaftGroup, message: Message) -> None:
        """Drop an append, because too many entries wait for the peer. The group later continues after the last acknowledged entry."""
        for entry in message.entries:
            peer.waiting_bytes -= entry.size
        self.append_dropped(group.group_id, message, True)

    def send(self) -> None:
        """Send the outboxes of all connections that are ready. The others collect more, so that a busy connection carries fewer, larger messages.

        Responses to a peer's appends are sent together with our appends to that peer, if there are any. This saves a message. A congested peer gets
        requests of the control lane only with heartbeats.
        """
        network = self.network
        for peer in self.peers.values():
            data_requests, control_requests = peer.requests
            data_answers, control_answers = peer.answers
            if (control_requests or peer.calls) and not peer.congested and network.ready(peer.node, Lane.CONTROL, True):
                self._send_batch(peer, Lane.CONTROL, self._last_requests(peer))
            beat = peer.beat_to_answer
            if (beat or control_answers or peer.call_responses) and network.ready(peer.node, Lane.CONTROL, False):
                peer.beat_to_answer = 0
                self._send_answers(peer, Lane.CONTROL, beat)  # notices in the outbox must arrive before the response to the heartbeat
            if data_requests and self._may_send_data(peer) and network.ready(peer.node, Lane.DATA, True):
                peer.requests[Lane.DATA] = []
                size, peer.waiting_bytes = peer.waiting_bytes, 0
                self._send_data(peer, data_requests, size)
                data_answers = peer.answers[Lane.DATA]  # some have travelled with the appends
                if size > TRAVELLING_BYTES_MAX:
                    peer.large_number = peer.data_sent
            echo = peer.data_flushed if peer.data_flushed != peer.data_echoed and not self._holding_back else 0
            if (echo or data_answers) and network.ready(peer.node, Lane.DATA, False) and self._send_answers(peer, Lane.DATA, echo):
                peer.data_echoed = echo or peer.data_echoed

    def hold_back_appends(self, hold: bool) -> None:
        """While `hold`, confirm no data messages, so that peers soon send no more. Entries that have arrived are acknowledged as usual."""
        self._holding_back = hold
        self._schedule_turn()

    def _may_send_data(self, peer: Peer) -> bool:
        """Further messages to a distant peer leave at most once a millisecond, so that they last for the whole round trip."""
        further = peer.data_sent - peer.data_acked - DATA_MESSAGES_IN_FLIGHT
        if further < 0:
            return True
        if further >= peer.fastest_ms - 1 or further >= TRAVELLING_MAX:
            return False
        if peer.congested or peer.slack.ms or self._slack.ms:  # The round trip may then be a queue, and no distance.
            return False
        if peer.waiting_bytes > TRAVELLING_BYTES_MAX and peer.large_number > peer.data_acked:
            return False
        if self.clock.now_ms() > peer.data_sent_ms:
            return True
        if not self._timer_set:
            self._timer_set = True
            self.clock.call_later(1, self._on_timer)
        return False

    def _on_timer(self) -> None:
        self._timer_set = False
        self._schedule_turn()

    def _send_answers(self, peer: Peer, lane: Lane, number: int) -> bool:
        """Send the waiting responses. `number` acknowledges a message of the peer; the last message carries it. Unsent ones stay."""
        messages, peer.answers[lane] = peer.answers[lane], []
        while len(messages) > MESSAGES_MAX:
            if not self.network.send_answer(peer.node, lane, encode_batch(self.identity, Batch(messages[:MESSAGES_MAX]))):
                peer.answers[lane] = messages
                return False
            messages = messages[MESSAGES_MAX:]
        promise_ms = peer.promise_ms if number and lane == Lane.CONTROL else 0
        batch = Batch(messages, number, None, promise_ms)
        if peer.call_responses and lane == Lane.CONTROL:
            batch.calls = peer.call_responses
        if not self.network.send_answer(peer.node, lane, encode_batch(self.identity, batch)):
            peer.answers[lane] = messages
            return False
        if batch.calls:
            peer.call_responses = []
        return True

    def _last_requests(self, peer: Peer) -> Batch:
        """Take the waiting requests and calls of the control lane. If they fill more than one message, all but the last are sent here."""
        messages, peer.requests[Lane.CONTROL] = peer.requests[Lane.CONTROL], []
        while len(messages) > MESSAGES_MAX:
            self._send_batch(peer, Lane.CONTROL, Batch(messages[:MESSAGES_MAX]))
            messages = messages[MESSAGES_MAX:]
        batch = Batch(messages)
        if peer.calls:
            batch.calls = list(peer.calls.values())
            peer.calls.clear()
        return batch

    def beat(self, peer: Peer) -> None:
        """Send one heartbeat, with everything that waits on the control lane and as many announcements as fit."""
        batch = self._last_requests(peer)
        news, peer.news = peer.news, {}
        if len(news) > MESSAGES_MAX:
            peer.news = dict(islice(news.items(), MESSAGES_MAX, None))
            news = dict(islice(news.items(), MESSAGES_MAX))
        self.last_beat += 1
        batch.beat = self.last_beat
        peer.beat_sent(batch.beat, self.clock.now_ms())
        batch.news = list(news.values())
        batch.flushed_number = self._store.flushed_number
        self._send_batch(peer, Lane.CONTROL, batch)
        if log.isEnabledFor(logging.DEBUG):
            log_messages.heartbeat_sent(peer.node)

    def _send_data(self, peer: Peer, messages: Outbox, size_bytes: int) -> None:
        """Send appends in messages of limited size; a larger entry is sent alone. Our responses to the peer are sent with the first message."""
        waiting = peer.answers[Lane.DATA]
        answers, peer.answers[Lane.DATA] = (waiting, []) if len(waiting) <= MESSAGES_MAX else (waiting[:MESSAGES_MAX], waiting[MESSAGES_MAX:])
        echo = peer.data_flushed if peer.data_flushed != peer.data_echoed and not self._holding_back else 0
        if size_bytes <= self.max_message_bytes and len(messages) <= MESSAGES_MAX and sum([len(m.entries) for _, m in messages]) <= ENTRIES_MAX:
            self._send_appends(peer, answers, messages, echo)
            return
        start = size = count = 0
        for position, (_, message) in enumerate(messages):
            length = 0
            for entry in message.entries:
                length += entry.size
            count += len(message.entries)
            if (size and size + length > self.max_message_bytes) or position - start == MESSAGES_MAX or (count > ENTRIES_MAX and position > start):
                self._send_appends(peer, answers, messages[start:position], echo)
                answers, echo = [], 0
                start, size, count = position, 0, len(message.entries)
            size += length
        self._send_appends(peer, answers, messages[start:], echo)

    def _send_appends(self, peer: Peer, answers: Outbox, appends: Outbox, echo: int) -> None:
        number = peer.data_sent + 1
        if self._send_batch(peer, Lane.DATA, Batch(answers + appends if answers else appends, number, None, echo)):
            peer.data_sent = number
            if peer.fastest_ms > 1:
                peer.data_sent_ms = self.clock.now_ms()
            if answers or echo:
                peer.carried = True
                peer.data_echoed = echo or peer.data_echoed
        else:
            peer.answers[Lane.DATA] = answers + peer.answers[Lane.DATA]  # they can still be sent on the peer's session

    def _send_batch(self, peer: Peer, lane: Lane, batch: Batch) -> bool:
        if self.network.send_request(peer.node, lane, encode_batch(self.identity, batch)):
            return True
        for group_id, message in batch.messages:
            if message.type == MessageType.APPEND:
                self.append_dropped(group_id, message, False)
        for item in batch.news:
            peer.news.setdefault(item.group, item)
        return False

    # Announcements

    def publish(self, news: LeaderNews) -> None:
        """Send the leader and the in-sync replicas of a group to all peers with the next heartbeat."""
        self._news[news.group] = news
        for peer in self.peers.values():
            if peer.out[Lane.CONTROL]:
                peer.news[news.group] = news

    def withdraw(self, group_id: GroupId, term: int) -> None:
        """Announce that we no longer lead the group, which we led in `term`. Otherwise nodes without a replica would still name us as its leader."""
        if group_id in self._news:
            self.publish(LeaderNews(group_id, term, NO_NODE, ()))

    def repeat_news(self, peer: Peer) -> None:
        """Queue all announcements again, for a new session."""
        peer.news = dict(self._news)

    # Unary calls

    def expect(self, group_id: GroupId, asker: int, kind: MessageType, done: Callable[[Message], None]) -> Callable[[], None]:
        """Call `done(response)` with the next response of type `kind` to replica `asker` in this group. Returns a function that cancels the wait."""
        key = (group_id, asker, kind)
        self._asked.setdefault(key, []).append(done)

        def forget() -> None:
            waiting = self._asked.get(key, [])
            if done in waiting:
                waiting.remove(done)
            if not waiting:
                self._asked.pop(key, None)

        return forget

    def forget_group(self, group_id: GroupId) -> None:
        self._news.pop(group_id, None)
        for peer in self.peers.values():
            peer.news.pop(group_id, None)
        for key in [key for key in self._asked if key[0] == group_id]:
            del self._asked[key]

    def _answer_unary(self, group: RaftGroup, message: Message) -> bool:
        """Pass a response to the unary calls that wait for it. Returns whether it is done. Acknowledgements are sent to the leader as well."""
        waiting = self._asked.pop((group.group_id, message.receiver, message.type), None)
        for done in waiting or ():
            done(message)
        return waiting is not None and message.type != MessageType.APPEND_RESPONSE
