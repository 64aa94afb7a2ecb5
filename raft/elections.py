"""Elections of all groups: which peer a group follows, when it campaigns, whether a leader still has a quorum, and what a new role changes.

The core guarantees safety; the rules here decide how soon a group has a leader. One exception: `leader_alive` (votes are refused while a leader is
alive) and the lease in `RaftGroup.lease_valid` rely on the same timeouts. Change them only together (Raft thesis 4.2.3 and 6.4.1).
Overload extends the timeouts here (`raft.slack`), and a lease only by what followers have promised (`raft.promises`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from random import Random
from typing import Final

from raft import log_messages
from raft.api import Lane
from raft.backlog import Backlog
from raft.context import Context
from raft.core.core import Role
from raft.core.election import SAYS_LEADER
from raft.core.membership import decode
from raft.core.message import Message, MessageType
from raft.core.replica_id import NO_NODE, node_of
from raft.group import RaftGroup
from raft.peer import FEW_PEERS, NEVER, Peer
from raft.post import Post
from raft.timers import TimerKind
from wal.entry import META_GROUP, GroupId

log = logging.getLogger("chronik_raft")

_BECAME: Final = "Became leader of %d more partitions"
_STEPPED_DOWN: Final = "stepped down from leadership of %d more partitions"
_LOST_QUORUM: Final = "no majority has responded for %d more partitions; stepping down"

FAST_CAMPAIGNS_MAX: Final = 10
"""Campaigns in a row that may use the short timeout. Without a quorum, more of them would only fill the log."""
BACKOFF_MAX: Final = 8
"""After n terms in a row without a leader, election timeouts are n - 1 times as long, up to this factor. An election takes two fsyncs, one after the
other; with slow disks or overloaded nodes, each one would otherwise be given up before its votes arrive."""
MS_PER_ELECTION = 1
"""Each group that waits for a leader makes the election timeouts longer, so that two replicas of a group seldom campaign at the same time."""
OPEN_ELECTIONS_MAX: Final = 100
"""Elections of partitions that run at the same time. The next one starts when one ends, so thousands of groups do not overload a slow node."""
CONGESTED_ELECTIONS_MAX: Final = 10
"""The same while a peer is congested."""
STILL_BUSY_MS: Final = 3_000
"""When the timers of a node have fired, other nodes may still be electing, and all clients come back."""


class Elections:
    """Election timers and followers of one driver.

    Invariants: a group that follows a peer (`RaftGroup.followed`) has no armed election timer. A group that may campaign and neither follows nor
    leads has one, gets one from the backlog, or is in `_waiting` until another peer responds.
    """

    def __init__(
        self,
        context: Context,
        groups: dict[GroupId, RaftGroup],
        random: Random,
        post: Post,
        backlog: Backlog,
        on_peer_silent: Callable[[int, bool], None],
    ) -> None:
        """`on_peer_silent(node, silent)`: a connected peer has stopped or resumed sending heartbeats."""
        self._context = context
        self._groups = groups
        self._random = random
        self._post = post
        self._backlog = backlog
        self._on_peer_silent = on_peer_silent
        self._timers = context.timers
        self._timing = context.timing
        self._repeated = log_messages.Repeated()
        self._crowd_ms = 0  # the most that an armed timer may be longer because of other groups
        self.busy = False  # work that is not urgent should wait: many groups wait for an election, or did so a moment ago
        self._crowded_ms = NEVER  # when a tick last saw that
        self._resumed_ms = 0  # when the last pause of this process ended
        self._faded_ms = 0
        self._waiting: dict[GroupId, None] = {}  # groups whose campaign could not win, because no majority responds

    # Following

    def follow(self, group: RaftGroup, peer: Peer) -> None:
        """Follow the peer as the group's leader: its heartbeats replace the election timer."""
        group.followed = peer
        group.promised_until_ms = NEVER
        group.campaigns = 0
        peer.following.add(group.group_id)
        self._clear_orphan(group)
        self._timers.disarm(group.group_id, TimerKind.ELECTION)

    def unfollow(self, group: RaftGroup) -> None:
        peer = group.followed
        if peer is not None:
            peer.following.discard(group.group_id)
            group.followed = None
            self._context.lease_version += 1

    def leader_resigned(self, group: RaftGroup, term: int) -> None:
        """The followed peer no longer leads the group. A newer term has a candidate already, which gets a whole timeout.

        Otherwise the timeout counts from the leader's last message for this group: one that hears nobody has sent heartbeats for a timeout in vain.
        """
        self.unfollow(group)
        quiet_ms = self._context.clock.now_ms() - group.contact_ms if term == group.core.term else 0
        self.arm(group, min(quiet_ms, self._timing.election_timeout_min))

    def _clear_orphan(self, group: RaftGroup) -> None:
        if group.orphaned_by is not None:
            group.orphaned_by.orphans.discard(group.group_id)
            group.orphaned_by = None

    def release_followers(self, peer: Peer) -> None:
        """The peer's heartbeats no longer count: arm the election timers of all groups that follow it."""
        self._backlog.add("timeout", peer.node, self._orphan_followers(peer, False), self._arm_orphan)

    def _orphan_followers(self, peer: Peer, notify: bool) -> list[GroupId]:
        """Stop following the peer, in all groups at once. Returns these groups; the caller arms their timers.

        `notify`: the session continues. Notify the peer, or it would count our responses to late heartbeats as confirmations.
        """
        released, peer.following = sorted(peer.following), set()
        self._context.lease_version += 1
        for group_id in released:
            group = self._groups.get(group_id)
            if group is not None:
                group.followed = None
                group.contact_ms = max(group.contact_ms, peer.heard_ms)
                group.promised_until_ms = peer.promised_until_ms
                self._clear_orphan(group)
                group.orphaned_by = peer
                peer.orphans.add(group_id)
                if notify:
                    self._notify_unfollowed(group, peer)
        return released

    def _arm_orphan(self, group: RaftGroup) -> None:
        if group.orphaned_by is not None:  # otherwise it has a leader again
            self.arm(group)

    def _notify_unfollowed(self, group: RaftGroup, peer: Peer) -> None:
        """Notify the peer before we respond to its next heartbeat, so that the response does not count for this group."""
        if peer.into[Lane.CONTROL]:
            core = group.core
            notice = Message(MessageType.HEARTBEAT_RESPONSE, core.replica, group.followed_replica, core.term, reject=True)
            peer.answers[Lane.CONTROL].append((group.group_id, notice))

    def peer_refused(self, peer: Peer) -> None:
        """The peer's port is closed: groups that it led campaign after a short timeout, although their leases may still run.

        Usually its process has ended. If a firewall has closed the port, `raft.confirmations` keeps the peer from giving stale answers.
        """
        peer.refused = True
        peer.slack.ms = 0
        self._orphan_followers(peer, True)
        orphans = sorted(peer.orphans)
        for group_id in orphans:
            group = self._groups.get(group_id)
            if group is not None and group.core.role != Role.LEADER:
                group.contact_ms = group.promised_until_ms = NEVER
        self._backlog.add("timeout", peer.node, orphans, self._arm_orphan)

    def heard(self, peer: Peer) -> None:
        """A heartbeat from the peer has arrived."""
        context = self._context
        now = peer.heard_ms = context.clock.now_ms()
        peer.promise_ms = context.promises.give(peer.node, peer.slack.ms, now) if peer.slack.ms else 0
        if peer.promise_ms:
            peer.promised_until_ms = max(peer.promised_until_ms, now + self._timing.election_timeout_min + peer.promise_ms)
        if peer.suspected:
            peer.suspected = False
            self._on_peer_silent(peer.node, False)

    def check_peer(self, peer: Peer, now: int) -> None:
        """Check whether the peer still sends heartbeats and responds to ours. Called in each heartbeat round."""
        timeout = self._context.timeout_for(peer)
        peer.check_congestion(now, self._timing)
        peer.check_stall(now, timeout)
        if peer.into[Lane.CONTROL]:
            silence = now - peer.heard_ms
            delay = 0 if peer.following or len(self._context.peers) <= FEW_PEERS else self._timing.rare_beat_delay
            delay += timeout - self._timing.election_timeout_min
            if silence > self._timing.suspect_after + delay and not peer.suspected:
                peer.suspected = True
                self._on_peer_silent(peer.node, True)
            if silence > timeout and peer.following:
                self.peer_fell_silent(peer, now)
        if not peer.silent and (peer.acked_ms == NEVER or now - peer.acked_ms > timeout + self._context.pause_ms):
            peer.silent = True
            self.watch_led_with(peer)

    def peer_fell_silent(self, peer: Peer, now: int) -> None:
        """The peer is connected, but has sent no heartbeat for an election timeout. The groups that follow it campaign after a random delay only."""
        log.info("no heartbeat from node %d for %d ms", peer.node, now - peer.heard_ms)
        self._backlog.add("campaign", peer.node, self._orphan_followers(peer, True), self._campaign_soon)

    def _campaign_soon(self, group: RaftGroup) -> None:
        self._arm_orphan(group)
        if group.orphaned_by is not None and self._timers.is_armed(group.group_id, TimerKind.ELECTION):
            spread = max(1, self._timing.election_timeout_max - self._timing.election_timeout_min)
            from_ms = self._context.clock.now_ms() + (spread if self._context.limping else 0)
            self._timers.arm(group.group_id, TimerKind.ELECTION, from_ms + self._random.randrange(spread))

    def _follow_or_wait(self, group: RaftGroup) -> None:
        """The term, role or leader of a group that we do not lead has changed: stop following the former leader, and arm the election timer."""
        if group.core.role == Role.FOLLOWER:
            self._context.electing.pop(group.group_id, None)
        self.give_up_former_leader(group)
        if group.followed is None and not self._timers.is_armed(group.group_id, TimerKind.ELECTION):
            self.arm(group)

    def give_up_former_leader(self, group: RaftGroup) -> None:
        if group.followed is not None and node_of(group.core.leader) != group.followed.node:
            self.give_up_leader(group)

    def give_up_leader(self, group: RaftGroup) -> None:
        """Stop following the leader and notify it, so that our responses to its heartbeats no longer count for this group."""
        peer = group.followed
        if peer is not None:
            self.unfollow(group)
            self._notify_unfollowed(group, peer)

    def leader_alive(self, group: RaftGroup) -> bool:
        """Whether this replica has a live leader and therefore refuses to vote."""
        if group.core.role == Role.LEADER:
            return group.lease_valid() or (self._context.slack_ms() > 0 and not group.core.transferee)  # its lease may have gaps
        heard, peer = group.contact_ms, group.followed
        if peer is not None and peer.heard_ms > heard:
            heard = peer.heard_ms
        now = self._context.clock.now_ms()
        if now < (group.promised_until_ms if peer is None else peer.promised_until_ms):
            return True
        if heard == NEVER:
            return False
        leader = self._context.peers.get(node_of(group.core.leader))
        timeout = self._timing.election_timeout_min if leader is None else self._context.timeout_for(leader)
        return now - heard < timeout

    def withholds_vote(self, group: RaftGroup) -> bool:
        """Whether a leader may still have a lease that the former process of this node has confirmed."""
        return self._context.clock.now_ms() < group.votes_from_ms or self._is_bound(group)

    def goes_first(self, group: RaftGroup, request: Message) -> bool:
        """Whether to ignore a pre-vote request that has crossed our own. The newer log goes first, then the higher replica id.

        Under overload, round trips are longer than the random part of a timeout. Both would win their pre-votes and split the votes, again and again.
        """
        core, rival = group.core, request.sender
        if core.role != Role.PRE_CANDIDATE or request.term != core.term + 1 or rival in core.votes or not self._context.slack_ms():
            return False
        ahead = (group.log.last_term, group.log.last_index, core.replica) > (request.log_term, request.index, rival)
        return ahead and rival in self._responding_voters(group)

    def _is_bound(self, group: RaftGroup) -> bool:
        return self._context.promises.is_bound(self._context.clock.now_ms()) and len(group.core.membership.members) > 1

    # Election timer

    def arm(self, group: RaftGroup, waited_ms: int = 0) -> None:
        """Restart the election timer with a random timeout (Raft 5.2), if the replica may campaign. `waited_ms` of it are over already."""
        core = group.core
        if core.role == Role.LEADER or not core.may_campaign() or group.log.quarantined:
            self._timers.disarm(group.group_id, TimerKind.ELECTION)
            return
        timing, orphaned_by = self._timing, group.orphaned_by
        low, high = timing.election_timeout_min, timing.election_timeout_max
        if len(core.membership.electorate) == 1:
            low, high = 5, 15  # the only voter need not wait
        elif group.campaigns < FAST_CAMPAIGNS_MAX and ((group.fresh and group.preferred) or (orphaned_by is not None and orphaned_by.refused)):
            low, high = timing.refused_timeout_min, timing.refused_timeout_max
        elif group.campaigns or core.vote != core.replica:
            crowd = self._timers.elections * MS_PER_ELECTION
            if group.contact_ms == NEVER and core.vote:
                low += min(crowd, high - low)  # after a restart, the leader of the last term campaigns first: it has voted for itself
            high += crowd
            self._crowd_ms = max(self._crowd_ms, crowd)
        if self._context.limping and len(core.membership.electorate) > 1 and not (group.preferred and not group.log.last_index):
            low, high = high, 2 * high - low  # replicas with sound disks go first
        backoff, now = min(max(1, group.leaderless_terms - 1), BACKOFF_MAX), self._context.clock.now_ms() - waited_ms
        group.armed_ms, group.campaign_from_ms = now, now + backoff * low
        self._timers.arm(group.group_id, TimerKind.ELECTION, now + backoff * self._random.randrange(low, high))
        self.busy |= self._crowded

    def _shorten_timers(self, now: int) -> None:
        """Shorten election timers that were extended while many more groups had no leader."""
        self._crowd_ms = self._timers.elections * MS_PER_ELECTION
        spread = max(1, self._timing.election_timeout_max - self._timing.election_timeout_min) + self._crowd_ms

        def shorten(group: RaftGroup) -> None:
            if self._timers.is_armed(group.group_id, TimerKind.ELECTION) and group.leaderless_terms <= 2:  # not if it backs off
                from_ms = max(self._context.clock.now_ms(), group.campaign_from_ms)
                self._timers.arm(group.group_id, TimerKind.ELECTION, from_ms + self._random.randrange(spread))

        self._backlog.add("shorten", NO_NODE, self._timers.elections_after(now + spread), shorten)

    def prefer(self, group: RaftGroup) -> None:
        """This replica is the preferred first leader of a new group: campaign at once."""
        group.preferred = True
        if group.fresh and group.core.leader == 0:
            self._timers.arm(group.group_id, TimerKind.ELECTION, self._context.clock.now_ms() + self._random.randrange(10, 30))

    def require_term(self, group: RaftGroup, term: int) -> None:
        """Lead the group only in `term` or a later one. A leader of an earlier term has itself elected again."""
        group.term_required = max(group.term_required, term)
        group.core.term_min = max(group.core.term_min, term)
        if group.core.role == Role.LEADER and group.core.term < term:
            self._timers.arm(group.group_id, TimerKind.CHECK_QUORUM, self._context.clock.now_ms())
            self._context.schedule_turn()

    def after_pause(self, now: int, pause_ms: int) -> None:
        """The process was paused or overloaded: do not count that time as silence of the peers.

        Election timers are not restarted; otherwise a node that is too slow for its groups would never elect a leader. If a leader is alive, the
        pre-vote fails.
        """
        for peer in self._context.peers.values():
            if peer.into[Lane.CONTROL]:
                peer.heard_ms = now
        self._context.pause_ms, self._resumed_ms = pause_ms, now

    def fade_slack(self, now: int) -> None:
        """Return step by step to the configured timeouts. Called in each heartbeat round; the time by which that is late does not count."""
        context = self._context
        passed, self._faded_ms = min(now - self._faded_ms, 2 * self._timing.beat_interval), now
        if now - self._resumed_ms > self._timing.election_timeout_min:
            context.pause_ms = 0
        if context.slack.ms:
            context.slack.fade(passed)
        for peer in context.peers.values():
            if peer.slack.ms:
                peer.slack.fade(passed)

    @property
    def has_timers(self) -> bool:
        return self._timers.any_armed()

    def expire(self, now: int) -> None:
        """Fire the timers that are due. Elections of partitions start only up to OPEN_ELECTIONS_MAX."""
        self._repeated.close(now)
        if self._crowded:
            self._crowded_ms = now
        self.busy = self._crowded_ms != NEVER and now - self._crowded_ms < STILL_BUSY_MS
        if self._crowd_ms > OPEN_ELECTIONS_MAX * MS_PER_ELECTION and self._crowd_ms > 2 * self._timers.elections * MS_PER_ELECTION:
            self._shorten_timers(now)
        for group_id, kind in self._timers.take_due(now):
            self._fire(group_id, kind)
        opened = self._context.electing
        while opened and now - next(iter(opened.values())) > self._timing.election_timeout_min // 2:
            del opened[next(iter(opened))]  # no result yet, perhaps because its voters have not opened the group: free the place
        most = CONGESTED_ELECTIONS_MAX if self._is_congested() else OPEN_ELECTIONS_MAX
        for _ in range(most):
            if len(opened) >= most:
                return
            due = self._timers.take_election(now)
            if due is None:
                return
            self._fire(due, TimerKind.ELECTION)

    def _is_congested(self) -> bool:
        """Whether a peer is congested. Silent ones do not count: they may be frozen, and their groups need new leaders."""
        return any(peer.congested and not peer.silent for peer in self._context.peers.values())

    @property
    def _crowded(self) -> bool:
        """Whether more groups wait for an election than may run one at the same time."""
        return self._timers.elections > OPEN_ELECTIONS_MAX

    def forget(self, group: RaftGroup) -> None:
        """Remove a closed group."""
        if group.known_role == Role.LEADER:
            self._release_members(group)
        self.unfollow(group)
        self._timers.forget(group.group_id)
        self._context.electing.pop(group.group_id, None)
        self._waiting.pop(group.group_id, None)

    def _fire(self, group_id: GroupId, kind: TimerKind) -> None:
        group = self._groups.get(group_id)
        if group is None:
            return
        if kind == TimerKind.ELECTION:
            self._campaign(group)
        elif kind == TimerKind.CHECK_QUORUM:
            self._check_quorum(group)
        elif group.core.role == Role.LEADER:
            group.core.abort_transfer()
            if group.has_new_role():
                self.role_changed(group)  # at once, because its lease would count again until then
            group.mark_dirty()
            group.touch()

    def _campaign(self, group: RaftGroup) -> None:
        core = group.core
        if group.followed is not None or core.role == Role.LEADER or not core.may_campaign() or group.log.quarantined:
            return
        if self.leader_alive(group):  # a short timer from the backlog may be late; the leader's lease counts on our vote
            self.arm(group)
            return
        if self._is_bound(group) or self._awaits_election(group):
            delay_ms = self._random.randrange(self._timing.refused_timeout_min, self._timing.refused_timeout_max + self._context.slack_ms() // 4)
            self._timers.arm(group.group_id, TimerKind.ELECTION, self._context.clock.now_ms() + delay_ms)
            return
        if not self._can_be_won(group):
            if group.campaigns or (self._crowded and not core.leader):  # a first campaign forgets the former leader
                self._waiting[group.group_id] = None
                return
        elif group.group_id != META_GROUP:
            self._context.electing.pop(group.group_id, None)
            self._context.electing[group.group_id] = self._context.clock.now_ms()
        log_messages.election_timeout(group)
        group.campaigns += 1
        core.campaign()
        self.arm(group)
        group.touch()

    def _awaits_election(self, group: RaftGroup) -> bool:
        """Whether an election is under way that a campaign would only spoil or repeat. It gets a whole timeout, even if the timer was short."""
        core, slack = group.core, self._context.slack_ms()
        if self._context.clock.now_ms() - group.armed_ms >= self._timing.election_timeout_min + slack:
            return False
        voters = self._responding_voters(group)
        if core.role == Role.CANDIDATE:
            return not core.is_settled() or any(voter not in core.votes for voter in voters)
        if core.role == Role.PRE_CANDIDATE:  # a node that has responded to a later heartbeat has dropped the request
            return slack > 0 and any(voter not in core.votes and peer.acked_ms < group.armed_ms for voter, peer in voters.items())
        if group.leaderless_terms:
            return core.vote in voters
        return bool(voters) and not core.term and not group.preferred  # the preferred replica goes first

    def _responding_voters(self, group: RaftGroup) -> dict[int, Peer]:
        """The other voters whose nodes are connected and respond to our heartbeats."""
        found = {}
        for replica in group.core.membership.electorate:
            peer = self._context.peers.get(node_of(replica))
            if peer is not None and not peer.silent and peer.acked_ms != NEVER:
                found[replica] = peer
        return found

    def _can_be_won(self, group: RaftGroup) -> bool:
        """Whether this replica and the peers that respond to our heartbeats form a quorum."""
        core, peers = group.core, self._context.peers
        near = []
        for replica in core.membership.electorate:
            peer = peers.get(node_of(replica))
            if replica == core.replica or (peer is not None and not peer.silent):
                near.append(replica)
        return core.is_quorum(near)

    def answered(self, peer: Peer, beat: int, promise_ms: int) -> None:
        """The peer has responded to a heartbeat. If it does so in time, for the first time or again, retry elections that had too few voters."""
        now = self._context.clock.now_ms()
        delay_ms = peer.delay_ms(now)
        if delay_ms > self._timing.congested_after:
            peer.slack.grow(now, delay_ms, self._timing.election_timeout_min)
        peer.beat_answered(beat, now, promise_ms)
        if peer.congested:
            peer.check_congestion(now, self._timing)
        if peer.silent and peer.acked_ms != NEVER and now - peer.acked_ms <= self._context.timeout_for(peer):
            peer.silent = False
            waiting, self._waiting = self._waiting, {}
            self._backlog.add("retry", peer.node, list(waiting), self._retry)

    def _retry(self, group: RaftGroup) -> None:
        if group.followed is not None or group.core.role == Role.LEADER:
            return
        restarted = group.contact_ms == NEVER and group.orphaned_by is None
        if restarted and self._crowded and group.core.vote != group.core.replica and group.group_id != META_GROUP:
            self.arm(group)  # the leader of the last term campaigns first
        else:
            delay_ms = self._random.randrange(self._timing.refused_timeout_max)
            self._timers.arm(group.group_id, TimerKind.ELECTION, self._context.clock.now_ms() + delay_ms)

    # Roles

    def role_changed(self, group: RaftGroup) -> None:
        """The role, term or leader of a group has changed: notify its state machine and its owner, and arm the timers of the new role."""
        core = group.core
        role, term, leader = core.role, core.term, core.leader
        was_leader, previous_term = group.known_role == Role.LEADER, group.known_term
        if role != Role.LEADER and not was_leader:
            # It may have won and lost its leadership since the last call. No notice would follow its announcements.
            core.messages = [message for message in core.messages if message.type not in SAYS_LEADER]
        self._post.route_all(group)  # messages from before the change are sent before the notice of it
        term_changed = term != previous_term
        leader_changed = leader != group.known_leader or term_changed
        outvoted = group.known_role == Role.CANDIDATE and role == Role.FOLLOWER and not leader and not term_changed
        group.known_role, group.known_term, group.known_leader = role, term, leader
        group.leaderless_terms = 0 if leader else group.leaderless_terms + term_changed
        if was_leader and (role != Role.LEADER or term_changed):
            self._lost_leadership(group, previous_term)
        if role == Role.LEADER and (not was_leader or term_changed):
            self._became_leader(group)
        elif role == Role.CANDIDATE:
            group.armed_ms = self._context.clock.now_ms()
            log_messages.election_started(group)
        elif role == Role.FOLLOWER and leader and leader_changed:
            log.debug("%s term %d: following node %d", group.name, term, node_of(leader))
        if leader_changed:
            group.machine.on_leader_change(node_of(leader), term)
            group.owner.on_leader(group)
        if role != Role.LEADER:
            self._follow_or_wait(group)
        if outvoted and group.leaderless_terms == 1:
            self._retry_after_split(group)

    def _retry_after_split(self, group: RaftGroup) -> None:
        """A majority has refused its vote, so perhaps nobody has won: campaign again before a whole timeout. A winner has time to announce itself."""
        if self._timers.is_armed(group.group_id, TimerKind.ELECTION):
            timeout, now = self._timing.election_timeout_min, self._context.clock.now_ms()
            group.campaign_from_ms = now + timeout // 5
            self._timers.arm(group.group_id, TimerKind.ELECTION, group.campaign_from_ms + self._random.randrange(1 + timeout // 4))

    def quarantine(self, group: RaftGroup, error: BaseException) -> None:
        """Exclude a replica with damaged files from leading and voting until it is restored from its peers."""
        if group.closed or self._context.stopped:
            return
        if not group.log.quarantined:
            log.error(
                "%s is quarantined; it neither votes nor serves until it is restored from other replicas: %s",
                group.name,
                error,
            )
            group.log.quarantine(str(error))
        group.core.resign()
        self.give_up_leader(group)
        self.arm(group)
        if group.serving:
            self.role_changed(group)
        group.touch()

    # Leading

    def _became_leader(self, group: RaftGroup) -> None:
        now = self._context.clock.now_ms()
        self._repeated.write(now, logging.INFO, _BECAME, group.group_id, "%s: Became leader for term %d", group.name, group.term)
        group.at_end.clear()
        self._context.unsettled[group.group_id] = None
        self.unfollow(group)
        self._clear_orphan(group)
        group.campaigns = 0
        group.fresh = False
        group.contact_ms = group.promised_until_ms = NEVER
        self._timers.disarm(group.group_id, TimerKind.ELECTION)
        for peer in self._context.peers.values():
            peer.agreed.pop(group.group_id, None)
        group.watch_quorum()

    def _lost_leadership(self, group: RaftGroup, previous_term: int) -> None:
        """Tell the other nodes that we no longer lead this group, and stop serving requests."""
        core, group_id = group.core, group.group_id
        now, text = self._context.clock.now_ms(), "%s: stepped down from leadership of term %d (now term %d)"
        self._repeated.write(now, logging.INFO, _STEPPED_DOWN, group_id, text, group.name, previous_term, core.term)
        self._post.withdraw(group_id, previous_term)
        self._timers.disarm(group.group_id, TimerKind.CHECK_QUORUM)
        self._timers.disarm(group.group_id, TimerKind.TRANSFER)
        self._release_members(group)
        group.stop_leading()

    def _release_members(self, group: RaftGroup) -> None:
        """Notify the followers before the next heartbeat. They would take it as a sign of life of their leader, and never campaign or vote."""
        core, group_id = group.core, group.group_id
        for peer in self._context.peers.values():
            peer.agreed.pop(group_id, None)
        # Also members that have not confirmed our term, whose response may be lost, and those whose removal may not be committed.
        members = core.membership.members.union(*(decode(payload).members for _, payload in group.log.configurations[-2:-1]))
        for replica in sorted(members):
            receiver = self._context.peers.get(node_of(replica))
            if receiver is not None and receiver.out[Lane.CONTROL]:
                notice = Message(MessageType.HEARTBEAT_RESPONSE, core.replica, replica, core.term, reject=True)
                receiver.requests[Lane.CONTROL].append((group_id, notice))

    def watch_led_with(self, peer: Peer) -> None:
        """The peer may be lost: check the quorum of every group that we lead and that has a replica there."""
        confirmed_ms = peer.responded_ms  # `acked_ms` ends with the session

        def watch(group: RaftGroup) -> None:
            if group.core.role == Role.LEADER and any(node_of(replica) == peer.node for replica in group.core.progress):
                group.watch_quorum(confirmed_ms)

        self._backlog.add("quorum", peer.node, self.led(), watch)

    def skip_to(self, group: RaftGroup, term: int) -> None:
        """Campaign for `term` or a later one; 0 takes that back. What `require_term` demands stays. Raise it only before the driver starts."""
        group.core.term_min = max(group.term_required, term)

    def led(self) -> list[GroupId]:
        """The groups that we lead."""
        return [group_id for group_id, group in self._groups.items() if group.core.role == Role.LEADER]

    def _check_quorum(self, group: RaftGroup) -> None:
        core, context = group.core, self._context
        if core.role != Role.LEADER:
            return
        if core.term < core.term_min:
            core.resign()
            core.campaign()
            self.role_changed(group)
            group.touch()
            return
        now, timeout = context.clock.now_ms(), self._timing.election_timeout_min
        contact = group.quorum_contact_ms(now)
        if contact != NEVER and now - contact < timeout:
            return
        waited_ms = now - max(contact, group.confirmed_ms)
        left_ms = timeout + context.slack_ms() + context.pause_ms - waited_ms
        if left_ms <= 0:
            text = "%s term %d: no majority has responded for %d ms; stepping down"
            self._repeated.write(now, logging.WARNING, _LOST_QUORUM, group.group_id, text, group.name, group.term, waited_ms)
            core.quorum_lost()
            group.touch()
        elif not core.is_quorum([core.replica, *[voter for voter in self._responding_voters(group) if group.answered_ms(voter) != NEVER]]):
            self._timers.arm(group.group_id, TimerKind.CHECK_QUORUM, now + min(left_ms, timeout))
