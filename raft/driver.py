"""All Raft groups of one node: one tick, one flush, and one message per peer, lane and turn.

Connects the parts of the driver and defines the order of a turn: collect proposals, send, flush, apply. Does not use asyncio or gRPC: clock, network
and disk are passed in (`raft.api`), so the simulator runs the same code. Everything runs on the loop thread. An unexpected error stops the node
(`fatal`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from itertools import islice
from random import Random
from typing import Final, NamedTuple

from raft import log_messages
from raft.api import Clock, Disk, DriverEvents, Lane, Network, StateMachine
from raft.backlog import Backlog
from raft.calls import Calls
from raft.catching_up import CatchingUp
from raft.closed_machine import ClosedMachine
from raft.confirmations import Confirmations
from raft.context import Context
from raft.core.core import CoreLimits, RaftCore, Role
from raft.declining import Declining
from raft.elections import Elections
from raft.flushing import Flushing
from raft.group import GroupOwner, RaftGroup
from raft.peer import FEW_PEERS, Timing
from raft.post import Post
from raft.receiving import Receiving
from raft.sessions import Sessions
from raft.wire import NodeIdentity
from wal.api import GroupLog, WalStore
from wal.entry import META_GROUP, Entry, GroupId
from wal.journal.recovery import VOTE_UNKNOWN

log = logging.getLogger("chronik_raft")

GROUPS_PER_TURN: Final = 250
"""Groups per turn and per heartbeat round; the others follow in the next. Thousands of groups must not delay heartbeats."""
PRODUCING_BYTES: Final = 64 << 10
"""With so many uncommitted bytes, producers will soon need room in the journal: it is emptied although elections have just run."""
FIRST_COMMITS_WHILE_BUSY: Final = 25
"""During many elections: groups per heartbeat round whose followers learn that the no-op of the new leader is committed. No client waits for this,
and it takes a fifth of an election's messages."""


class World(NamedTuple):
    """Clock, disk, network and random source: everything that is not deterministic."""

    clock: Clock
    disk: Disk
    network: Network
    random: Random


class DriverSettings(NamedTuple):
    timing: Timing = Timing()
    limits: CoreLimits = CoreLimits(max_message_bytes=4 << 20, max_in_flight_messages=1000, max_in_flight_bytes=64 << 20, max_message_entries=1000)
    max_proposal_bytes: int = 16 << 20
    max_message_bytes: int = 4 << 20
    max_uncommitted_bytes: int = 16 << 20
    """Over all groups that this node leads. Uncommitted entries cannot leave the journals, and several leaders together must not fill them."""
    max_waiting_bytes: int = 32 << 20
    """Entries that wait to be sent to one peer, over all groups. Larger than max_uncommitted_bytes, so that this limit never delays a commit."""
    max_catch_up_bytes: int = 64 << 20
    """Entries in memory for followers, over all peers: being read from disk or waiting to be sent. Above it no more old entries are read."""
    max_uncommitted_entries: int = 100_000
    crowded_groups: int = 32
    """While so many groups have uncommitted entries, records wait for a commit of their group. Fewer and larger entries cost less CPU time."""
    groups_per_step: int = 500
    """See `raft.backlog`."""
    waited_ms: int = 0
    """How long the node has run before its driver was created. This shortens the first election timeout of the groups that it has recovered."""
    gather_ms: int = 20
    """Records that arrive during a flush wait for its end and become one entry. After this time they are sent anyway: other disks may be faster."""
    essential_topics: frozenset[str] = frozenset()
    """A follower with a full disk keeps room for the records of these topics. See `raft.declining`."""


class Driver:
    """Runs all groups of one node. Implements `raft.api.NetworkHandler`."""

    def __init__(self, identity: NodeIdentity, store: WalStore, world: World, settings: DriverSettings, events: DriverEvents) -> None:
        self.identity = identity
        self.clock = world.clock
        self.started_ms = self.clock.now_ms()
        self.groups: dict[GroupId, RaftGroup] = {}
        self._settings = settings
        self._timing = settings.timing
        self._next_beat_ms = 0
        self._last_tick_ms = 0
        self._tick_due_ms = 0
        self._timer = 0  # number of the timer that counts
        self._sleeping = False
        self._promising: list[int] = []  # the peers whose promises still ran at the last call of `lease_version`
        self._first_commits: dict[GroupId, None] = {}  # groups whose followers wait only for the commit of a new leader's no-op
        self._waited_ms = min(settings.waited_ms, settings.timing.election_timeout_min * 3 // 4)  # the rest is for live leaders to connect
        self._old_leases_end_ms = self.clock.now_ms() - settings.waited_ms + settings.timing.lease
        context = self.context = Context(world.clock, world.disk, settings.timing, self._turn, events.on_fatal)
        self.peers = context.peers
        self.catching_up = CatchingUp(context, self.groups, settings.max_waiting_bytes, settings.max_catch_up_bytes)
        dropped = self.catching_up.append_dropped
        self.post = Post(context, identity, world.network, store, settings.max_message_bytes, settings.max_waiting_bytes, dropped)
        self._backlog = Backlog(context, self.groups, settings.groups_per_step)
        self.elections = Elections(context, self.groups, world.random, self.post, self._backlog, events.on_peer_silent)
        self.flushing = Flushing(context, self.groups, store, self.post, events.on_flush, settings.gather_ms)
        self._sessions = Sessions(context, self.groups, self.post, self.elections, self._backlog, world.network, events)
        declining = Declining(context, self.groups, store, self.post, settings.essential_topics)
        self.calls = Calls(context)
        self.confirmations = Confirmations(context, self.groups, self.post)
        receiving = Receiving(
            context, identity.cluster_id, self.groups, self.post, self.elections, events, store, declining, self.calls, self.confirmations
        )
        self.ask = receiving.ask
        # Methods of `raft.api.NetworkHandler`, bound directly to save a call per message.
        self.on_request: Callable[[int, Lane, memoryview], None] = receiving.on_request
        self.on_answer: Callable[[int, Lane, memoryview], None] = receiving.on_answer

    # Start and stop

    def start(self) -> None:
        """Start the timer. Groups may be opened before or after."""
        self._waited_ms = 0
        self._last_tick_ms = self._next_beat_ms = self.clock.now_ms()
        self._set_timer(self._last_tick_ms)

    def stop(self) -> None:
        """Stop: no message, flush or callback after this call."""
        self.context.stopped = True

    @property
    def stopped(self) -> bool:
        return self.context.stopped

    def fatal(self, error: BaseException) -> None:
        """Stop the node after an unexpected error: nothing more is acknowledged. Reported once."""
        self.context.fatal(error)

    def set_peers(self, nodes: set[int]) -> None:
        """Set the nodes of the cluster. The network knows their addresses."""
        self._sessions.set_peers(frozenset(nodes - {self.identity.node}))

    def open_group(self, group_log: GroupLog, machine: StateMachine, replica: int, owner: GroupOwner) -> RaftGroup:
        """Start a group whose log is open, after recovery or just created. `replica`: the id of this node's replica."""
        if group_log.last_term > group_log.hard_state.term:
            reason = f"the log ends in term {group_log.last_term}, the last stored term is {group_log.hard_state.term}"
            group_log.quarantine(f"{VOTE_UNKNOWN}: {reason}")
            group_log.save_hard_state(group_log.last_term, 0)
        applied = machine.restore(group_log.applied_state)
        core = RaftCore(replica, group_log, self._settings.limits, applied)
        group = RaftGroup(self.context, self.confirmations, group_log, core, machine, owner, applied, self.elections.quarantine)
        self.groups[group.group_id] = group
        group_log.capture_state = machine.capture
        if not group.fresh:
            group.votes_from_ms = self._old_leases_end_ms
        self.elections.arm(group, self._waited_ms)
        group.touch()
        return group

    def close_group(self, group_id: GroupId) -> None:
        """Stop a group. The caller deletes its log."""
        group = self.groups.pop(group_id, None)
        if group is None:
            return
        group.closed = True
        self.elections.forget(group)
        self.context.forget(group_id)
        self.post.forget_group(group_id)
        for peer in self.peers.values():
            peer.agreed.pop(group_id, None)
            peer.orphans.discard(group_id)
        group.stop_leading()
        group.machine = ClosedMachine()

    def is_open(self, group: RaftGroup) -> bool:
        return not self.context.stopped and not group.closed

    def is_writing(self) -> bool:
        """Whether entries were written in the last moments. Not during many elections: most flushes are theirs, and no client waits for these."""
        return not self.flushing.at_rest and not self.elections.busy

    def lease_version(self) -> int:
        """Return a number that stays the same only while each lease holds that was valid at the last call, or its group reports a new role.

        A lease rests on the promises of peers, which all groups share. So one call replaces a check of each group.
        """
        oldest_ms = self.clock.now_ms() - self._timing.lease
        promising = [node for node, peer in self.peers.items() if peer.promises_after(oldest_ms)]
        if promising != self._promising:
            self._promising = promising
            self.context.lease_version += 1
        return self.context.lease_version

    def schedule_turn(self) -> None:
        self.context.schedule_turn()

    # One turn of the event loop

    def _turn(self) -> None:
        """Propose new entries, send messages, start a flush, and apply committed entries."""
        context, groups = self.context, self.groups
        context.turn_scheduled = False
        if context.stopped:
            return
        try:
            if self._backlog.waiting:
                self._backlog.step()
            if context.dirty and not self.flushing.busy:
                self._propose()
            due, context.touched = context.touched, {}
            if len(due) > GROUPS_PER_TURN:
                due = self._first_of(due)
            context.active.update(due)
            touched = [groups[group_id] for group_id in due if group_id in groups]
            for group in touched:
                self._process(group)
            if context.beats_wanted:
                self._send_wanted_beats()
            self.post.send()
            self.flushing.start()
            for group in touched:
                if not group.closed:
                    group.advance()
            if self._sleeping and not self._is_idle():
                self._set_timer(self.clock.now_ms())
            self.flushing.start_background(self.elections.busy and self.context.uncommitted_bytes < PRODUCING_BYTES)
        except BaseException as error:  # noqa: BLE001 - any unexpected error stops the node and is logged
            self.fatal(error)

    def _first_of(self, touched: dict[GroupId, None]) -> dict[GroupId, None]:
        """Select the groups of this turn; the others follow in the next. `__meta` never waits."""
        first = {META_GROUP: None} if META_GROUP in touched else {}
        first.update(islice(touched.items(), GROUPS_PER_TURN))
        for group_id in first:
            del touched[group_id]
        self.context.touched = touched
        self.context.schedule_turn()
        return first

    def _propose(self) -> None:
        """Append what the state machines of led groups have collected since the last flush, as one entry per group."""
        context, settings = self.context, self._settings
        dirty, context.dirty = context.dirty, []
        if META_GROUP in dirty:  # It waits only for its own entries: those of partitions may wait for a deletion.
            dirty.remove(META_GROUP)
            dirty.insert(0, META_GROUP)
        for position, group_id in enumerate(dirty):
            group = self.groups.get(group_id)
            full = context.uncommitted_bytes >= settings.max_uncommitted_bytes or context.uncommitted_entries >= settings.max_uncommitted_entries
            if full and (group_id != META_GROUP or group is None or group.uncommitted):
                context.dirty = dirty[position:] + context.dirty  # continues when something is committed
                return
            if position == GROUPS_PER_TURN:
                context.dirty = dirty[position:] + context.dirty
                context.schedule_turn()
                return
            if group is None:
                continue
            group.dirty = False
            if not group.serving or group.core.transferee:
                continue  # nothing is proposed during a leadership transfer; if it fails, the group is marked dirty again
            if group.uncommitted and context.uncommitted_groups >= settings.crowded_groups and group_id != META_GROUP:
                group.dirty_after_commit = True
                continue
            proposal = group.machine.collect(settings.max_proposal_bytes)
            if proposal is not None:
                kind, chunks, size, payload_crc, record_count = proposal
                if group.core.propose((Entry(0, 0, kind, chunks, size, payload_crc, 0, record_count),)):
                    context.uncommitted_groups += not group.uncommitted
                    group.uncommitted.append((group.log.last_index, size))
                    context.uncommitted_bytes += size
                    context.uncommitted_entries += 1
                    context.touched[group_id] = None

    def _process(self, group: RaftGroup) -> None:
        """Process what the group's core has produced: a new role, a new commit index, messages, reads and snapshots for followers."""
        core = group.core
        if core.changed:
            core.changed = False
            if group.has_new_role():
                self.elections.role_changed(group)
            if group.log.committed_index < core.commit_index:
                group.log.advance_commit(core.commit_index)
                if group.uncommitted:
                    group.forget_uncommitted(core.commit_index)
                if log.isEnabledFor(logging.DEBUG):
                    log_messages.committed(group)
                if core.role == Role.LEADER:
                    self._announce_commit(group)
        if core.messages:
            self.post.route_all(group)
        if core.messages_after_flush:
            self.flushing.promise(group, core.take_messages_after_flush())
        if core.reads:
            self.catching_up.read_for_followers(group)
        if core.snapshots:
            wanted, core.snapshots = core.snapshots, []
            self.context.unsettled[group.group_id] = None  # retries until the follower replicates again
            for request in wanted:
                group.owner.on_snapshot_needed(group, request.peer, request.index, request.term)

    def _announce_commit(self, group: RaftGroup) -> None:
        """Leader: send the new commit index to followers, at once or with the next heartbeat. Proposals that waited for room may continue."""
        context = self.context
        context.commit_to_send[group.group_id] = None
        if group.eager_commit:
            group.core.broadcast_commit()
        if context.dirty and not context.turn_scheduled:
            context.schedule_turn()

    def _send_wanted_beats(self) -> None:
        """Send extra heartbeats for reads that wait for a confirmation of leadership."""
        wanted, self.context.beats_wanted = self.context.beats_wanted, {}
        for node in wanted:
            peer = self.peers.get(node)
            if peer is not None and peer.out[Lane.CONTROL] and not peer.congested:
                self.post.beat(peer)

    # Timer

    def _tick(self, timer: int) -> None:
        context = self.context
        if context.stopped or timer != self._timer:
            return
        try:
            now, timing = self.clock.now_ms(), self._timing
            if now - self._last_tick_ms > timing.election_timeout_min // 2:
                log.warning("no tick for %d ms: the process was stopped or is overloaded", now - self._last_tick_ms)
                self.elections.after_pause(now, now - self._last_tick_ms)
            if now - self._tick_due_ms > timing.late_after:
                context.slack.grow(now, now - self._tick_due_ms, timing.election_timeout_min)
            self._last_tick_ms = now
            if now >= self._next_beat_ms:
                due_ms = now if self._sleeping else self._next_beat_ms
                self._next_beat_ms = max(due_ms + timing.beat_interval, now + timing.beat_interval // 2)
                self._on_beat(now)
            self.elections.expire(now)
            self.flushing.maybe_seal(now)
            if context.touched or (context.dirty and self.flushing.out):
                context.schedule_turn()
            self.flushing.start_background(self.elections.busy and self.context.uncommitted_bytes < PRODUCING_BYTES)
        except BaseException as error:  # noqa: BLE001 - any unexpected error stops the node and is logged
            self.fatal(error)
            return
        self._set_timer(now)

    def _is_idle(self) -> bool:
        return self.flushing.at_rest and not self.context.touched and not self.elections.has_timers

    def _set_timer(self, now: int) -> None:
        """Replace the timer of the next tick. An idle driver sleeps until a turn has work, or for two heartbeat intervals."""
        timing, woken = self._timing, self._sleeping
        self._timer += 1
        self._sleeping = self._is_idle()
        delay_ms = timing.tick_interval
        if self._sleeping:
            delay_ms = self._next_beat_ms + timing.beat_interval - now
        elif woken:  # followers wake up together when their leader dies; if they ticked together, they would often split the votes
            delay_ms -= (now - self._last_tick_ms) % timing.tick_interval
        self._tick_due_ms = min(self._tick_due_ms, now + delay_ms) if woken and now > self._last_tick_ms else now + delay_ms
        self.clock.call_later(delay_ms, partial(self._tick, self._timer))

    def _on_beat(self, now: int) -> None:
        self.elections.fade_slack(now)
        self.context.promises.maybe_save(now)
        self._send_commits()
        for group in self.catching_up.retry():
            if not group.closed:
                self._process_now(group)
        few, recent_ms = len(self.peers) <= FEW_PEERS, now - self._timing.rare_beat_delay - self._timing.beat_interval // 2
        for peer in list(self.peers.values()):
            backed_up = (peer.slack.ms > 0 or self.context.slack.ms > 0) and not peer.has_room_for_beat(now)
            if peer.out[Lane.CONTROL] and (few or peer.beat_ms <= recent_ms or peer.needs_every_beat()) and not backed_up:
                self.post.beat(peer)
            self.elections.check_peer(peer, now)

    def _send_commits(self) -> None:
        """Send new commit indexes with the heartbeats. Those of no-ops have a queue of their own, so that they never delay those of records."""
        # `_process` reports leaders, and listeners may open or close groups, which changes these tables: iterate over copies.
        waiting, first_commits = self.context.commit_to_send, self._first_commits
        for group_id in list(islice(waiting, GROUPS_PER_TURN)):
            waiting.pop(group_id, None)
            group = self.groups.get(group_id)
            if group is not None and group.core.commit_index <= group.core.term_start_index:
                first_commits[group_id] = None
            else:
                self._send_commit(group)
        for group_id in list(islice(first_commits, FIRST_COMMITS_WHILE_BUSY if self.elections.busy else GROUPS_PER_TURN)):
            del first_commits[group_id]
            self._send_commit(self.groups.get(group_id))

    def _send_commit(self, group: RaftGroup | None) -> None:
        if group is not None:
            group.core.broadcast_commit()
            self._process_now(group)

    def _process_now(self, group: RaftGroup) -> None:
        """Collect the group's messages now, so that they are sent with the heartbeat."""
        self._process(group)
        group.touch()

    # raft.api.NetworkHandler

    def on_session_open(self, peer: int, lane: Lane, outgoing: bool, incarnation: int) -> None:
        if not self.context.stopped:
            self._sessions.opened(peer, lane, outgoing, incarnation)

    def on_session_lost(self, peer: int, lane: Lane, outgoing: bool, refused: bool) -> None:
        if not self.context.stopped:
            self._sessions.lost(peer, lane, outgoing, refused)
            if outgoing and lane == Lane.CONTROL:
                self.calls.on_session_lost(peer)
            self.context.schedule_turn()  # wakes an idle driver

    def on_ready(self) -> None:
        self.context.schedule_turn()

    def on_snapshot(self, peer: int, group_id: GroupId, index: int, term: int, path: str) -> None:
        """A complete snapshot file of `peer` has arrived. Any sender is fine, because a snapshot holds only committed entries."""
        group = self.groups.get(group_id)
        if group is not None and not self.context.stopped:
            log.info("%s: InstallSnapshot from node %d received: index=%d, term=%d", group.name, peer, index, term)
            group.owner.on_snapshot_received(group, index, term, path)
