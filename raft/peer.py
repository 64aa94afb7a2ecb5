"""State of one other node: sessions, outboxes, heartbeats, and the terms that both nodes have agreed on.

One heartbeat per peer counts for every group whose term both nodes have agreed on in the current session. An idle group therefore sends nothing and
has no timer. No I/O; times are ms of the driver's clock.

Invariants: for a group in `Peer.following`, `RaftGroup.followed` is that peer and no election timer is armed. This ends with the session, with a new
term or leader, or when the peer stops sending heartbeats.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from raft.api import Lane
from raft.core.message import Message
from raft.slack import DELAYS_PER_RESPONSE, Slack
from raft.wire import Call, LeaderNews
from wal.entry import GroupId

NEVER: Final = -1
BEATS_REMEMBERED: Final = 256
BEATS_PER_DELAY: Final = 3
"""A congested peer gets about this many heartbeats in the time that it needs to respond to one."""
FEW_PEERS: Final = 2
"""With more, only those that follow one of our groups get every heartbeat."""


class Timing(NamedTuple):
    """Times in ms. Each election timeout is random in [min, max). `refused_timeout_*`: the same after the leader's port refused a connection."""

    beat_interval: int = 80
    election_timeout_min: int = 1000
    election_timeout_max: int = 1500
    refused_timeout_min: int = 50
    refused_timeout_max: int = 150
    tick_interval: int = 20
    lease_margin: int = 100

    @property
    def suspect_after(self) -> int:
        """Time without heartbeats after which clients are no longer directed to a node. Elections do not depend on it."""
        return min(6 * self.beat_interval, self.election_timeout_min // 2)

    @property
    def congested_after(self) -> int:
        """Delay of a heartbeat's response from which a node sends less to that peer (docs/adr/0062)."""
        return self.election_timeout_min // 5

    @property
    def late_after(self) -> int:
        """Delay of a tick from which this node counts as overloaded."""
        return self.election_timeout_min // 20

    @property
    def rare_beat_delay(self) -> int:
        """How much later than usual a peer that follows none of our groups may get a heartbeat (docs/adr/0061)."""
        return max(self.suspect_after // 2 - self.beat_interval, 0)

    @property
    def lease(self) -> int:
        """Duration of a leader's lease, from the sending time of the confirmed heartbeat. Shorter than any election timeout."""
        margin = min(self.lease_margin, self.election_timeout_min // 2)  # the shortest timeouts must leave a lease, too
        return self.election_timeout_min - margin


class Peer:
    """One peer.

    Our control session is for groups that we lead. `agreed`: group -> term that the peer has confirmed; `acked_ms`: *sending* time of the newest
    heartbeat that it has responded to. The peer's control session is for groups that it leads. `following`: our groups that follow it.
    """

    __slots__ = (
        "_checked_data",
        "_storing_ms",
        "acked_beat",
        "acked_ms",
        "agreed",
        "answers",
        "beat",
        "beat_ms",
        "beat_to_answer",
        "beats",
        "call_responses",
        "calls",
        "carried",
        "closed_ms",
        "congested",
        "control_session",
        "data_acked",
        "data_echoed",
        "data_flushed",
        "data_seen",
        "data_sent",
        "data_sent_ms",
        "fastest_ms",
        "flushed_number",
        "following",
        "heard_ms",
        "incarnation",
        "into",
        "large_number",
        "lease_extra_ms",
        "news",
        "node",
        "open_call_bytes",
        "orphans",
        "out",
        "promise_ms",
        "promised_until_ms",
        "reading_bytes",
        "refused",
        "requests",
        "responded_ms",
        "silent",
        "slack",
        "stalled",
        "suspected",
        "waiting_bytes",
    )

    def __init__(self, node: int) -> None:
        self.node = node
        self.incarnation = 0
        self.flushed_number = 0  # the last flush of that process, from its heartbeats; 0 = unknown
        self.closed_ms = NEVER  # when a control session ended while the peer responded; see `has_ended`
        self.out = [False, False]  # by lane: whether our session is open
        self.into = [False, False]  # by lane: whether the peer's session is open
        self.requests: list[list[tuple[GroupId, Message]]] = [[], []]
        self.answers: list[list[tuple[GroupId, Message]]] = [[], []]
        self.waiting_bytes = 0  # entries of the appends in `requests`
        self.reading_bytes = 0  # upper limit of the entries that are being read from disk for this peer
        self.news: dict[GroupId, LeaderNews] = {}
        self.calls: dict[int, Call] = {}  # our calls that are not sent yet, by number (`raft.calls`)
        self.open_call_bytes = 0  # our calls that have no reply yet
        self.call_responses: list[Call] = []
        self.control_session = 0  # changes when the peer's control session begins or ends
        self.beat = 0  # number of the last heartbeat to it
        self.beat_ms = NEVER  # when that was sent
        self.beats: deque[tuple[int, int]] = deque(maxlen=BEATS_REMEMBERED)
        self.beat_to_answer = 0
        self.acked_beat = NEVER  # number of the newest heartbeat that it has responded to
        self.acked_ms = NEVER
        self.lease_extra_ms = 0  # what the peer has promised with that response (`raft.promises`)
        self.promise_ms = 0  # what we promise with the response to `beat_to_answer`
        self.promised_until_ms = NEVER  # end of all our promises to the peer
        self.responded_ms = NEVER  # the same over all sessions; for reports and timers, never for a lease
        self.fastest_ms = NEVER  # shortest round trip of a heartbeat in this session
        self.congested = False  # see `check_congestion`
        self.agreed: dict[GroupId, int] = {}
        self.heard_ms = NEVER
        self.following: set[GroupId] = set()
        self.orphans: set[GroupId] = set()  # groups that followed this peer when it was lost
        self.refused = False
        self.data_sent = 0  # number of the last data message that we sent in this session
        self.data_acked = 0  # highest one that the peer has flushed
        self.data_seen = 0  # the same for data messages of the peer: received,
        self.data_flushed = 0  # flushed here,
        self.data_echoed = 0  # and acknowledged to the peer
        self.data_sent_ms = NEVER  # Our last data message was sent at this time.
        self.large_number = 0  # This is the number of our last large data message.
        self.stalled = False  # see `check_stall`
        self._checked_data = 0  # `data_acked` at the last check
        self._storing_ms = 0  # when a check last found progress, or nothing to store
        self.carried = False  # responses to the peer's appends were sent on our data session
        self.silent = True  # no response to our heartbeats within the election timeout
        self.slack = Slack(DELAYS_PER_RESPONSE)  # grows while its responses to heartbeats are late
        self.suspected = False  # connected, but no heartbeat for a while

    def needs_every_beat(self) -> bool:
        """Whether the peer follows one of our groups, has to hear something, or has not responded lately."""
        return bool(self.agreed or self.news or self.calls or self.requests[Lane.CONTROL]) or self.silent or self.acked_ms == NEVER

    def has_ended(self) -> bool:
        """Whether the peer's process was seen to its end: it responded until its sessions were closed. A silent one may still run."""
        is_connected = self.out[Lane.CONTROL] or self.into[Lane.CONTROL]
        return not is_connected and self.closed_ms != NEVER and self.closed_ms >= self.responded_ms

    def delay_ms(self, now_ms: int) -> int:
        """How much longer than the network needs the oldest heartbeat has waited for its response."""
        return now_ms - self.beats[0][1] - max(self.fastest_ms, 0) if self.beats else 0

    def has_room_for_beat(self, now_ms: int) -> bool:
        """An event loop moves at most one message of a session per turn. If heartbeats were sent faster, their queue would grow without end."""
        return BEATS_PER_DELAY * (now_ms - self.beat_ms) >= self.delay_ms(now_ms)

    def promises_after(self, sent_ms: int) -> bool:
        """Whether its last response upholds a lease for longer than one to a heartbeat of `sent_ms` would."""
        return self.acked_ms != NEVER and self.acked_ms + self.lease_extra_ms > sent_ms

    def beat_sent(self, number: int, now_ms: int) -> None:
        self.beat = number
        self.beat_ms = now_ms
        self.beats.append((number, now_ms))

    def beat_answered(self, number: int, now_ms: int, promise_ms: int = 0) -> None:
        """The peer has responded to heartbeat `number`: record when it was sent. Numbers of earlier sessions are ignored."""
        beats = self.beats
        while beats and beats[0][0] <= number:
            found, sent_ms = beats.popleft()
            if found == number:
                self.acked_beat = number
            if found == number and sent_ms > self.acked_ms:
                self.acked_ms = self.responded_ms = sent_ms
                self.lease_extra_ms = promise_ms
                if self.fastest_ms == NEVER or now_ms - sent_ms < self.fastest_ms:
                    self.fastest_ms = now_ms - sent_ms

    def check_congestion(self, now_ms: int, timing: Timing) -> None:
        """The peer is congested while a heartbeat has waited for much longer than the network needs: one of the two nodes has more messages than
        it can handle. They wait in buffers that neither node sees. If more were sent, heartbeats would be late and all leaders would step down."""
        self.congested = self.delay_ms(now_ms) > timing.congested_after

    def check_stall(self, now_ms: int, timeout_ms: int) -> None:
        """The peer is stalled if it has not stored any of our entries for an election timeout. Its disk may hang while it responds to heartbeats."""
        if self.out[Lane.DATA] and (self.data_acked == self.data_sent or self.data_acked != self._checked_data):
            self._checked_data, self._storing_ms = self.data_acked, now_ms
        self.stalled = now_ms - self._storing_ms >= timeout_ms

    def outgoing_reset(self, lane: Lane) -> None:
        """Reset the state of our own session of `lane`."""
        self.requests[lane].clear()
        if lane == Lane.DATA:
            self.waiting_bytes = 0
            self.data_sent = self.data_acked = self.large_number = 0
        else:
            self.agreed.clear()
            self.beats.clear()
            self.acked_ms = self.fastest_ms = NEVER
            self.congested = False

    def incoming_reset(self, lane: Lane) -> None:
        """Reset the state of the peer's session of `lane`."""
        self.answers[lane].clear()
        if lane == Lane.DATA:
            self.data_seen = self.data_flushed = self.data_echoed = 0
            self.carried = False
        else:
            self.beat_to_answer = 0
            self.call_responses = []
            self.control_session += 1
