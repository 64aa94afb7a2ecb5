"""State shared by the parts of one driver: clock, disk, peers, timers, and which groups need attention.

Holds group ids only, no groups. The parts mark the groups that need attention; the driver handles them in its next turn.
"""

from __future__ import annotations

from collections.abc import Callable

from chronik._base.errors import ConflictError
from raft.api import Clock, Disk, Lane
from raft.peer import NEVER, Peer, Timing
from raft.promises import Promises
from raft.slack import DELAYS_PER_TICK, Slack
from raft.timers import Timers
from wal.entry import GroupId


class Context:
    """The dicts are ordered sets of group ids.

    touched: the core has received something since the last turn.
    dirty: the state machine has something to propose.
    commit_to_send: led groups; some followers have not been sent the newest commit index.
    unsettled: led groups; a connected follower is not replicating.
    electing: partitions with a running election, and its start time; oldest first.
    active: groups of the turns since `take_active`, for periodic work outside the driver.
    uncommitted_bytes, uncommitted_entries: the sum of `RaftGroup.uncommitted` over all groups. uncommitted_groups: those that have any.
    """

    def __init__(self, clock: Clock, disk: Disk, timing: Timing, on_turn: Callable[[], None], on_fatal: Callable[[BaseException], None]) -> None:
        """`on_turn` runs the next turn. `on_fatal(error)` is called at most once, when the node must stop."""
        self.clock = clock
        self.disk = disk
        self.timing = timing
        self.peers: dict[int, Peer] = {}  # nodes in the metadata and connected nodes: our metadata may not have the newest node yet
        self.timers = Timers()
        self.slack = Slack(DELAYS_PER_TICK)  # grows while our own ticks are late
        self.promises = Promises(disk, timing.election_timeout_min)
        self.pause_ms = 0  # length of a pause of this process that has just ended; the responses of that time may not be read yet
        self.lease_version = 0  # increases when a group may have lost its lease, or the leader that it follows, and still has its role
        self.stopped = False
        self.limping = False  # the disk of this node is much slower than those of its peers, so they should win elections
        self.short_of_cpu = False  # background work on the disk waits, unless a flush needs it
        self.turn_scheduled = False
        self.touched: dict[GroupId, None] = {}
        self.dirty: list[GroupId] = []
        self.commit_to_send: dict[GroupId, None] = {}
        self.unsettled: dict[GroupId, None] = {}
        self.electing: dict[GroupId, int] = {}
        self.active: dict[GroupId, None] = {}
        self.beats_wanted: dict[int, None] = {}  # nodes that get a heartbeat in the next turn
        self.uncommitted_bytes = 0
        self.uncommitted_entries = 0
        self.uncommitted_groups = 0
        self.on_conflict: Callable[[GroupId, ConflictError], None] | None = None  # must quarantine the group; without it the node stops
        self.on_peer_flushed: Callable[[], None] | None = None  # called when a `Peer.flushed_number` has increased
        self._on_turn = on_turn
        self._on_fatal = on_fatal

    def timeout_for(self, peer: Peer) -> int:
        """The election timeout, extended while this node or the peer is overloaded. Never for a lease."""
        return self.timing.election_timeout_min + max(self.slack.ms, peer.slack.ms)

    def responds(self, peer: Peer) -> bool:
        """Whether the peer has responded to a heartbeat of the last election timeout. False after a pause of this process."""
        return peer.responded_ms != NEVER and self.clock.now_ms() - peer.responded_ms <= self.timeout_for(peer)

    def slack_ms(self) -> int:
        """The largest slack of this node and the connected peers; 0 unless one of them is overloaded."""
        most = self.slack.ms
        for peer in self.peers.values():
            if peer.slack.ms > most and peer.out[Lane.CONTROL]:
                most = peer.slack.ms
        return most

    def schedule_turn(self) -> None:
        if not self.turn_scheduled and not self.stopped:
            self.turn_scheduled = True
            self.clock.call_soon(self._on_turn)

    def touch(self, group: GroupId) -> None:
        """Check the group in the next turn, because its core has received something."""
        self.touched[group] = None
        if not self.turn_scheduled:
            self.schedule_turn()

    def take_active(self) -> dict[GroupId, None]:
        """Return the groups that were in a turn since the last call."""
        active, self.active = self.active, {}
        return active

    def not_leading(self, group: GroupId) -> None:
        """Remove the group from the tables of led groups."""
        self.commit_to_send.pop(group, None)
        self.unsettled.pop(group, None)

    def forget(self, group: GroupId) -> None:
        """Remove a closed group."""
        self.touched.pop(group, None)
        self.active.pop(group, None)
        self.not_leading(group)

    def fatal(self, error: BaseException) -> None:
        """Stop the node after an unexpected error: nothing more is acknowledged."""
        if not self.stopped:
            self.stopped = True
            self._on_fatal(error)
