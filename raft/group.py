"""One Raft group on one node: its core, its log, its state machine, and the driver's state for it.

Implements `raft.api.Group` for state machines and request handlers. Applies committed entries to the state machine, in order. Loop thread only.
`raft.elections` reacts to a new leader.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence, Set
from typing import Protocol

from chronik._base.errors import DamageError, check
from raft.api import Leases, ReplicaStatus, StateMachine
from raft.context import Context
from raft.core.core import RaftCore, Role
from raft.core.membership import superseded, voter_nodes
from raft.core.replica_id import node_of
from raft.peer import NEVER, Peer
from raft.throttling import RateLimit
from raft.timers import TimerKind
from wal.api import GroupLog, ReadJob
from wal.entry import Entry, GroupId

log = logging.getLogger("chronik_raft")

READ_RETRY_MS = 500


class GroupOwner(Protocol):
    """Callbacks to the part of the node that opened the group. Called on the loop thread."""

    def on_leader(self, group: RaftGroup) -> None:
        """The known leader, the term, or `serving` has changed."""

    def on_snapshot_needed(self, group: RaftGroup, replica: int, index: int, term: int) -> None:
        """A follower needs entries that are trimmed: send a snapshot, then call `group.core.report_snapshot(replica, ok)` and `group.touch()`."""

    def on_snapshot_received(self, group: RaftGroup, index: int, term: int, path: str) -> None:
        """A complete, fsynced snapshot file is at `path`: read it on a disk thread, then call `group.install_snapshot` or `group.refuse_snapshot`."""


Reached = tuple[int, int, int]
"""When a member held all entries of its leader: (index, since_ms, at_end_ms). A plain tuple, because each acknowledgement makes one.

`at_end_ms`: the last time that is proven, NEVER if none. `index`: the end of the log at `since_ms`. A member that reaches it held everything at that
time. A busy log always has newer entries on their way.
"""


class RaftGroup:
    """Invariants: applied_index ≤ commit_index, and it never falls; serving ⇒ role leader and applied_index ≥ core.term_start_index."""

    __slots__ = (
        "_context",
        "_leases",
        "_on_damage",
        "applied_index",
        "armed_ms",
        "at_end",
        "campaign_from_ms",
        "campaigns",
        "closed",
        "confirmed_ms",
        "conflict_term",
        "contact_ms",
        "core",
        "dirty",
        "dirty_after_commit",
        "eager_commit",
        "followed",
        "followed_replica",
        "fresh",
        "group_id",
        "known_leader",
        "known_role",
        "known_term",
        "leaderless_terms",
        "log",
        "machine",
        "membership_done",
        "name",
        "orphaned_by",
        "owner",
        "preferred",
        "progress_moved",
        "promised_until_ms",
        "reading",
        "serving",
        "term_required",
        "throttled",
        "uncommitted",
        "votes_from_ms",
    )

    def __init__(
        self,
        context: Context,
        leases: Leases,
        log_: GroupLog,
        core: RaftCore,
        machine: StateMachine,
        owner: GroupOwner,
        applied_index: int,
        on_damage: Callable[[RaftGroup, DamageError], None],
    ) -> None:
        """`on_damage` is called when reading finds damaged files."""
        self._context = context
        self._leases = leases
        self._on_damage = on_damage
        self.owner = owner
        self.group_id: GroupId = log_.group_id
        self.log = log_
        self.core = core
        self.machine = machine
        self.name = f"{log_.topic}-{log_.partition}"
        self.applied_index = applied_index
        self.serving = False
        self.closed = False
        self.dirty = False
        self.dirty_after_commit = False  # see `DriverSettings.crowded_groups`
        self.eager_commit = False  # send a new commit index to followers at once, not with the next heartbeat
        self.armed_ms = 0  # when the current election timeout began
        self.confirmed_ms = 0  # when the current timeout of check-quorum began
        self.campaign_from_ms = 0  # lower bound of the current election timeout
        self.campaigns = 0  # elections started since a leader was known
        self.leaderless_terms = 0  # terms that have begun since a leader was known
        self.preferred = False  # new group, and this replica is its preferred leader: campaign without waiting
        self.fresh = log_.last_index == 0 and log_.hard_state.term == 0
        self.followed: Peer | None = None  # its heartbeats replace the election timer
        self.followed_replica = 0  # the leader on that peer; our configuration may not name it yet
        self.orphaned_by: Peer | None = None
        self.uncommitted: list[tuple[int, int]] = []  # (index, bytes) of our proposals that are not known to be committed
        self.contact_ms = NEVER  # when the last message of the current leader arrived
        self.promised_until_ms = NEVER  # end of our promises to the leader that this replica has stopped following
        self.votes_from_ms = 0  # until then, a leader may have a lease that the former process of this node has confirmed
        self.reading = False  # entries to apply are being read from disk
        self.term_required = 0  # see `Elections.require_term`
        self.conflict_term = 0  # the newest term whose leader was logged as outdated
        self.progress_moved = False
        self.at_end: dict[int, Reached] = {}  # by replica
        self.throttled: Mapping[int, Sequence[RateLimit]] = {}  # see `throttle`
        self.known_role = core.role  # role, term and leader as last reported to state machine and owner
        self.known_term = core.term
        self.known_leader = core.leader
        self.membership_done: tuple[int, Callable[[bool], None]] | None = None  # (index of the change, callback)

    # -- raft.api.Group ---------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.core.term

    @property
    def leader(self) -> int:
        return node_of(self.core.leader)

    @property
    def commit_index(self) -> int:
        return self.core.commit_index

    def mark_dirty(self) -> None:
        if not self.dirty:
            self.dirty = True
            context = self._context
            context.dirty.append(self.group_id)
            if not context.turn_scheduled:
                context.schedule_turn()

    def touch(self) -> None:
        """Check the group in the next turn, because its core has received something."""
        self._context.touch(self.group_id)

    def quorum_contact_ms(self, now_ms: int, promised: bool = False) -> int:
        """Latest time T such that a majority has confirmed our leadership in response to messages sent at T or later; NEVER if none.

        A peer counts only if it has agreed on our current term in the current session (Raft thesis 6.4). `promised`: add to each time
        what the peer has promised with its response.
        """
        core, peers, group_id = self.core, self._context.peers, self.group_id
        term = core.term
        worst = now_ms
        for voters in voter_nodes(core.membership):
            times = []
            for replica, node in voters:
                if replica == core.replica:
                    times.append(now_ms)
                    continue
                peer = peers.get(node)
                if peer is None or peer.agreed.get(group_id) != term or peer.acked_ms == NEVER:
                    times.append(NEVER)
                else:
                    times.append(peer.acked_ms + peer.lease_extra_ms if promised else peer.acked_ms)
            if times:
                times.sort()
                worst = min(worst, times[(len(times) - 1) // 2])
        return worst

    def lease_valid(self) -> bool:
        core = self.core
        if not self.serving or core.role != Role.LEADER or core.transferee:
            return False  # the target of a transfer may be elected while our lease still runs (Raft thesis 6.4.1)
        now = self._context.clock.now_ms()
        contact = self.quorum_contact_ms(now, True)
        return contact != NEVER and contact + self._context.timing.lease > now

    def watch_quorum(self, confirmed_ms: int = NEVER) -> None:
        """Check-quorum: arm a timer that steps down if no majority has confirmed our leadership for an election timeout.

        Called when a member may be lost: it disconnects, falls silent or stops following. Call it before the member's last confirmation is deleted,
        or pass its time as `confirmed_ms`. Because every such event starts a check, a check that finds a majority does not have to be repeated.
        """
        context = self._context
        if not context.timers.is_armed(self.group_id, TimerKind.CHECK_QUORUM):
            now = context.clock.now_ms()
            contact = max(self.quorum_contact_ms(now), confirmed_ms)
            self.confirmed_ms = now if contact == NEVER else contact
            context.timers.arm(self.group_id, TimerKind.CHECK_QUORUM, self.confirmed_ms + context.timing.election_timeout_min)

    def read_index(self, done: Callable[[int], None]) -> None:
        """ReadIndex (Raft section 8, thesis 6.4): return the current commit index after a majority has responded to a new heartbeat."""
        if not self.serving:
            done(-1)
            return
        term, index = self.core.term, self.core.commit_index

        def confirmed() -> None:
            still_leads = self.core.term == term and self.lease_valid()
            done(index if still_leads else -1)

        self._leases.confirm(self._leases.mark(), confirmed)

    def is_replicated(self, gone: Set[int]) -> bool:
        """Leader: whether every member holds all entries, except those on the nodes `gone`."""
        last = self.log.last_index
        return all(progress.match_index >= last or node_of(progress.replica) in gone for progress in self.core.peers)

    def answered_ms(self, replica: int) -> int:
        """Leader: when the newest message was sent that the member has responded to as a follower of this term; NEVER if none."""
        peer = self._context.peers.get(node_of(replica))
        if peer is None or peer.agreed.get(self.group_id) != self.core.term or replica in superseded(self.core.membership):
            return NEVER
        return peer.acked_ms

    def answers(self, replica: int) -> bool:
        """Leader: whether the member has responded within the last election timeout, and its node stores the entries that it gets."""
        context = self._context
        peer = context.peers.get(node_of(replica))
        return peer is not None and not peer.stalled and self.answered_ms(replica) >= max(0, context.clock.now_ms() - context.timeout_for(peer))

    def follows_leader(self) -> bool:
        return self.followed is not None and not self.closed and not self.log.quarantined

    def current_followers(self) -> list[int]:
        return [node_of(one.replica) for one in self.core.peers if self.answers(one.replica) and self.is_caught_up(one.replica)]

    def hasten_commits(self, eager: bool) -> None:
        if eager and not self.eager_commit:
            self.core.broadcast_commit()
            self.touch()
        self.eager_commit = eager

    def majority(self) -> int:
        membership = self.core.membership
        return max(len(membership.voters), len(membership.voters_outgoing)) // 2 + 1

    def replicas(self) -> list[ReplicaStatus]:
        core, context = self.core, self._context
        now, membership = context.clock.now_ms(), core.membership
        silent_since = now - 2 * context.timing.election_timeout_min - context.slack_ms()
        last, dead = self.log.last_index, superseded(membership)
        found = []
        for replica in sorted(membership.voters | membership.voters_outgoing | membership.learners):
            voter = replica in membership.voters or replica in membership.voters_outgoing
            if replica == core.replica:
                found.append(ReplicaStatus(node_of(replica), voter, self.log.flushed_index, now, now))
                continue
            progress = core.progress.get(replica)
            match = progress.match_index if progress is not None else 0
            peer = context.peers.get(node_of(replica))
            contact = peer.responded_ms if peer is not None and replica not in dead else NEVER
            reached = self.at_end.get(replica)
            at_end = reached[2] if reached is not None else NEVER
            if replica in dead:
                at_end = NEVER
            elif progress is not None and match >= last:
                # After its session is lost, it held everything when its node responded last.
                answered = contact if peer is not None and peer.acked_ms == NEVER else self.answered_ms(replica)
                if answered > at_end:
                    at_end = answered
                    self.at_end[replica] = last, at_end, at_end
            found.append(ReplicaStatus(node_of(replica), voter, match, contact, at_end, contact == NEVER or contact >= silent_since))
        return found

    def read(self, job: ReadJob, done: Callable[[BaseException | None], None], *, for_follower: bool = False) -> None:
        """See `raft.api.Group.read`. If the job finds damage, the replica is quarantined before `done` is called."""

        def finished(error: BaseException | None) -> None:
            if error is None and (path := self.log.lost_segment()):
                error = DamageError(f"{path}: position 0: the file is missing")
            if isinstance(error, DamageError):
                self._on_damage(self, error)
            done(error)

        if for_follower:
            self._context.disk.submit_catch_up(job, finished)
        else:
            self._context.disk.submit_read(job, finished)

    def is_caught_up(self, replica: int, slack_ms: int = 0) -> bool:
        """Leader: whether the member held everything within the last election timeout, and `slack_ms` more."""
        if self.core.progress[replica].match_index >= self.log.last_index:
            return True
        reached = self.at_end.get(replica)
        return reached is not None and reached[2] >= max(0, self._context.clock.now_ms() - self._context.timing.election_timeout_min - slack_ms)

    def dispensable(self, since_ms: int) -> list[int]:
        """Leader: the members that have not held all entries since `since_ms`. If the group cannot commit without the voters among them, only the
        learners."""
        core, last = self.core, self.log.last_index
        lagging, ready = [], [core.replica]
        for progress in core.peers:
            reached = self.at_end.get(progress.replica)
            if progress.match_index < last and (reached is None or reached[2] < max(0, since_ms)):
                lagging.append(progress.replica)
            elif self.answers(progress.replica):
                ready.append(progress.replica)
        return lagging if core.is_quorum(ready) else [replica for replica in lagging if replica in core.membership.learners]

    def throttle(self, replicas: Mapping[int, Sequence[RateLimit]]) -> None:
        """Leader: these replicas get entries only as fast as all of their limits allow, and no others are limited. A replica that has caught up is
        released at once. Lasts until the leadership ends."""
        if replicas or self.throttled:
            self.throttled = replicas
            self.core.throttle(replicas.keys())

    def transfer_leadership(self, target_node: int) -> None:
        target = max((r for r in self.core.membership.voters if node_of(r) == target_node), default=0)
        if target:
            self.transfer(target)

    def transfer(self, target: int) -> str:
        """Start a leadership transfer to the replica `target`; returns "" or why not. Aborted after an election timeout (thesis 3.10)."""
        repeated = self.core.transferee == target  # it gets no more time: records wait meanwhile
        refusal = self.core.transfer_leadership(target)
        if not refusal:
            context = self._context
            context.lease_version += 1
            if not repeated:
                timeout = context.timing.election_timeout_min + context.slack_ms()
                context.timers.arm(self.group_id, TimerKind.TRANSFER, context.clock.now_ms() + timeout)
            self.touch()
        return refusal

    def change_membership(self, voters: Sequence[int], learners: Sequence[int], done: Callable[[bool], None]) -> None:
        refusal = self.core.propose_configuration(frozenset(voters), frozenset(learners))
        if refusal:
            log.info("%s term %d: membership change refused: %s", self.name, self.term, refusal)
            done(False)
            return
        self.abandon_membership_change()
        self.membership_done = (self.log.last_index, done)
        self._context.unsettled[self.group_id] = None  # the node of a new member may not have opened the group yet, so the first append may be lost
        self.watch_quorum()  # the new configuration is in force
        self.touch()

    @property
    def changing_membership(self) -> bool:
        """Whether a membership change is running: its last configuration is not committed, or its outcome is not reported yet."""
        return self.membership_done is not None or self.core.configuration_index > self.core.commit_index

    def abandon_membership_change(self) -> None:
        if self.membership_done is not None:
            _, done = self.membership_done
            self.membership_done = None
            done(False)

    # -- snapshots ------------------------------------------------------------------------------------------------

    def install_snapshot(self, index: int, term: int, configuration: bytes, next_offset: int, data: bytes) -> bool:
        """Install a snapshot that was received, read and checked. Returns whether it replaced the log and the state.

        If the log already holds all entries of the snapshot, it stays and the state follows by applying them. The leader gets the response when the
        new log is durable.
        """
        replaced = index > self.applied_index and self.core.restore(index, term, configuration, next_offset)
        if replaced:
            self.machine.install(index, data)
            self.applied_index = index
            log.info("%s term %d: snapshot installed: index=%d", self.name, self.term, index)
        elif index <= self.applied_index:
            if index < self.log.first_index:
                log.info("%s: cannot install snapshot: index %d < first log index %d; it is not needed", self.name, index, self.log.first_index)
            self.core.restore(index, term, configuration, next_offset)  # reports to the leader that the log already holds all of it
        self.touch()
        return replaced

    def refuse_snapshot(self, index: int) -> None:
        """Report to the leader that the received snapshot is damaged; it sends another one."""
        self.core.refuse_snapshot(index)
        self.touch()

    # -- committed entries ----------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Note the progress of the followers, and apply committed entries."""
        if self.progress_moved:
            self.note_progress()
        if self.applied_index < self.core.commit_index or not self.serving:
            self.apply_committed()

    def apply_committed(self) -> None:
        """Apply committed entries, as many as the state machine takes in one turn. Those that are no longer in memory are read from disk first."""
        commit = self.core.commit_index
        if self.applied_index < commit and not self.reading and not self.log.quarantined:
            entries = self.log.memory_slice(self.applied_index + 1, self.machine.apply_bytes_max)
            if entries is None:
                self._read_committed()
                return
            if not entries:
                check(False, f"{self.name}: committed entry {self.applied_index + 1} is missing (commit {commit}, last {self.log.last_index})")
            if entries[0].index <= commit:  # a range waits until its end is known to be committed
                self._apply(entries)
                if self.applied_index < commit:
                    self.touch()
        core = self.core
        if core.role == Role.LEADER and not self.serving and self.applied_index >= core.term_start_index:
            self._start_serving()
        pending = self.membership_done
        if pending is not None and self.applied_index >= pending[0]:
            self.membership_done = None
            pending[1](True)

    def _apply(self, entries: Sequence[Entry]) -> None:
        commit = self.core.commit_index
        if entries[-1].index > commit:
            entries = [entry for entry in entries if entry.index <= commit]
        if not entries[0].index - entries[0].merged <= self.applied_index + 1 <= entries[0].index:
            check(False, f"{self.name}: entries to apply do not follow index {self.applied_index}")
        self.machine.apply(entries)
        self.applied_index = entries[-1].index

    def _start_serving(self) -> None:
        """The no-op of our term is applied: a new leader serves requests from now on."""
        self.serving = True
        self._context.electing.pop(self.group_id, None)
        self.machine.on_leadership(True)
        self.owner.on_leader(self)
        self.touch()

    def _read_committed(self) -> None:
        """Read committed entries from disk, on a disk thread."""
        self.reading = True
        low = self.applied_index + 1
        job = self.log.read_job(low, self.machine.apply_bytes_max)

        def done(error: BaseException | None) -> None:
            if isinstance(error, OSError):  # a passing error, such as too many open files, and no damage
                log.error("%s: reading committed entries from %d failed; retrying: %s", self.name, low, error)
                self._context.clock.call_later(READ_RETRY_MS, again)
                return
            self.reading = False
            if self.closed or self._context.stopped:
                return
            if self.applied_index + 1 == low:  # otherwise a snapshot was installed meanwhile, and the result of the read does not matter
                if error is None and not job.entries:
                    error = DamageError(f"{self.name}: the file with committed entry {low} is missing")
                if isinstance(error, DamageError):
                    self._on_damage(self, error)
                    return
                if error is not None:
                    self._context.fatal(error)
                    return
                try:
                    self._apply(job.entries)
                except BaseException as unexpected:  # noqa: BLE001 - any unexpected error stops the node and is logged
                    self._context.fatal(unexpected)
                    return
            self.touch()

        def again() -> None:
            self.reading = False
            if not self.closed and not self._context.stopped:
                self.touch()

        self._context.disk.submit_catch_up(job, done)

    def note_progress(self) -> None:
        """Leader: record which followers hold all entries (for the ISR), and notify the state machine."""
        self.progress_moved = False
        core = self.core
        if core.role != Role.LEADER:
            return
        last, now = self.log.last_index, self._context.clock.now_ms()
        for replica, progress in core.progress.items():
            if replica != core.replica:
                reached = self.at_end.get(replica)
                if progress.match_index >= last:
                    self.at_end[replica] = last, now, now
                elif reached is None:
                    self.at_end[replica] = last, now, NEVER
                elif progress.match_index >= reached[0]:
                    self.at_end[replica] = last, now, reached[1]
                if replica in self.throttled and self.is_caught_up(replica):
                    self.throttle({other: limits for other, limits in self.throttled.items() if other != replica})
        self.machine.on_progress()

    def forget_uncommitted(self, index: int) -> None:
        """Stop counting entries up to `index` as uncommitted, because they are committed."""
        uncommitted = self.uncommitted
        while uncommitted and uncommitted[0][0] <= index:
            self._context.uncommitted_bytes -= uncommitted.pop(0)[1]
            self._context.uncommitted_entries -= 1
            self._context.uncommitted_groups -= not uncommitted
        if self.dirty_after_commit:
            self.dirty_after_commit = False
            self.mark_dirty()

    # -- roles ----------------------------------------------------------------------------------------------------

    def has_new_role(self) -> bool:
        """Whether role, term or leader have changed since `Elections.role_changed` last reported them."""
        core = self.core
        return core.role != self.known_role or core.term != self.known_term or core.leader != self.known_leader

    def stop_leading(self) -> None:
        """This replica no longer leads, or the group is closed: serve no requests, and fail those that wait."""
        was_serving, self.serving = self.serving, False
        self.throttled = {}
        self._context.not_leading(self.group_id)
        self._context.uncommitted_bytes -= sum([size for _, size in self.uncommitted])
        self._context.uncommitted_entries -= len(self.uncommitted)
        self._context.uncommitted_groups -= bool(self.uncommitted)
        self.uncommitted.clear()  # the next leader decides their outcome
        if was_serving:
            self.machine.on_leadership(False)
        self.abandon_membership_change()

    def is_voter(self) -> bool:
        membership = self.core.membership
        return self.core.replica in membership.voters or self.core.replica in membership.voters_outgoing
