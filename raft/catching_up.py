"""Followers that lag: reads old entries from disk for them, and sends again what they may have missed.

Memory for this is limited per peer and per node, over all groups. Reads that exceed the limit are retried later. Requests of throttled followers
wait until their rate limits allow them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from raft import log_messages
from raft.api import Lane
from raft.context import Context
from raft.core.core import ReadRequest
from raft.core.message import Message
from raft.core.progress import REPLICATE
from raft.core.replica_id import node_of
from raft.group import RaftGroup
from raft.peer import Peer
from raft.throttling import RateLimit
from wal.entry import Entry, GroupId

log = logging.getLogger("chronik_raft")

GROUPS_PER_BEAT: Final = 1000
WAITING_APPENDS_MAX: Final = 1000
"""If more appends wait in the outbox for a peer, nothing is sent again: what it seems to miss is still in the outbox."""


def _ignore(total_bytes: int) -> None:
    """Without a memory budget."""


class CatchingUp:
    """One per driver."""

    def __init__(self, context: Context, groups: dict[GroupId, RaftGroup], max_waiting_bytes: int, max_catch_up_bytes: int) -> None:
        """`max_waiting_bytes`: entries that are being read for one peer or wait to be sent to it. `max_catch_up_bytes`: the same over all peers."""
        self._context = context
        self._groups = groups
        self._max_waiting_bytes = max_waiting_bytes
        self._max_catch_up_bytes = max_catch_up_bytes
        self.report_memory: Callable[[int], object] = _ignore
        """Called with the total over all peers at each heartbeat and each read, for the memory budget of the node."""
        self.copied_bytes: dict[tuple[GroupId, int], int] = {}
        """By group and replica: entries that were read for it. The owner of the metrics removes those that have caught up."""
        self._held: dict[tuple[GroupId, int], ReadRequest] = {}  # by group and replica; longest waiting first
        self._running: dict[tuple[GroupId, int], ReadRequest] = {}  # by group and replica: the newest request that is being read from disk

    def read_for_followers(self, group: RaftGroup) -> None:
        """Read entries for followers that are no longer in memory."""
        wanted, group.core.reads = group.core.reads, []
        now = self._context.clock.now_ms()
        for request in wanted:
            key = group.group_id, request.peer
            self._held.pop(key, None)  # the follower has started again: two requests would read everything twice from now on
            limits = group.throttled.get(request.peer, ())
            if limits:
                if not all(limit.allows(now) for limit in limits):
                    self._held[key] = request
                    continue
                request = request._replace(max_bytes=min(request.max_bytes, *[limit.step_bytes for limit in limits]))
            peer = self._context.peers.get(node_of(request.peer))
            if peer is None or not self.may_read_for(peer):
                group.core.entries_read(request.peer, [])
                self._context.unsettled[group.group_id] = None
                continue
            for limit in limits:
                limit.take(request.max_bytes)  # others must not use it while this read is running
            entries = group.log.memory_slice(request.low, request.max_bytes)
            if entries:  # they may be uncommitted, so they must not arrive after a change of the leader
                self._count(group, request, entries, limits)
                group.core.entries_read(request.peer, entries)
                group.touch()
                continue
            peer.reading_bytes += request.max_bytes
            self.report_memory(self._memory_bytes())
            self._read(group, peer, request, limits)

    def may_read_for(self, peer: Peer) -> bool:
        """Whether the memory limits allow another read for `peer`."""
        ours = peer.reading_bytes + peer.waiting_bytes
        return not ours or (ours < self._max_waiting_bytes and self._memory_bytes() < self._max_catch_up_bytes)

    def _memory_bytes(self) -> int:
        return sum([peer.reading_bytes + peer.waiting_bytes for peer in self._context.peers.values()])

    def _read(self, group: RaftGroup, peer: Peer, request: ReadRequest, limits: Sequence[RateLimit]) -> None:
        job = group.log.read_job(request.low, request.max_bytes)
        key = group.group_id, request.peer
        self._running[key] = request

        def done(error: BaseException | None) -> None:
            newest = self._running.get(key) is request
            if newest:
                del self._running[key]
            peer.reading_bytes -= request.max_bytes
            self._count(group, request, job.entries if error is None else (), limits)
            if self._context.stopped or self._groups.get(group.group_id) is not group:
                return
            if error is not None:
                log.error("%s: reading entries for node %d failed: %s", group.name, peer.node, error)
            if not newest:
                return  # the follower has started again, and a newer read is running: with both results, everything would be read twice from now on
            if error is not None or not job.entries:
                self._context.unsettled[group.group_id] = None
            try:
                group.core.entries_read(request.peer, [] if error is not None else job.entries)
            except BaseException as unexpected:  # noqa: BLE001 - any unexpected error stops the node and is logged
                self._context.fatal(unexpected)
                return
            group.touch()

        group.read(job, done, for_follower=True)

    def _count(self, group: RaftGroup, request: ReadRequest, entries: Sequence[Entry], limits: Sequence[RateLimit]) -> None:
        """`entries` were read for `request`. The limits have counted its `max_bytes` so far."""
        size_bytes = sum([entry.size for entry in entries])
        for limit in limits:
            limit.take(size_bytes - request.max_bytes)
        if entries and not group.closed:
            key = group.group_id, request.peer
            self.copied_bytes[key] = self.copied_bytes.get(key, 0) + size_bytes

    def _release_held(self) -> list[RaftGroup]:
        """Repeat the requests of throttled followers whose limits allow more. Returns their groups."""
        found, now = [], self._context.clock.now_ms()
        for key, request in list(self._held.items()):
            group = self._groups.get(key[0])
            progress = group.core.progress.get(request.peer) if group is not None else None
            if group is None or progress is None or not progress.reading or progress.next_index != request.low:
                del self._held[key]  # the group was closed, or the follower starts again
                if group is not None and progress is not None and progress.reading:  # a late acknowledgement has moved its next index
                    group.core.entries_read(request.peer, [])
                    self._context.unsettled[group.group_id] = None
            elif all(limit.allows(now) for limit in group.throttled.get(request.peer, ())):
                del self._held[key]
                group.core.reads.append(request)
                found.append(group)
        return found

    def append_dropped(self, group_id: GroupId, message: Message, same_session: bool) -> None:
        """An append was not sent. `same_session`: the connection is intact, so earlier appends still arrive."""
        group = self._groups.get(group_id)
        if group is None:
            return
        log_messages.append_dropped(group, message)
        if same_session:
            group.core.peer_unreachable(message.receiver)
        else:
            group.core.peer_reset(message.receiver)
        self._context.unsettled[group_id] = None

    def retry(self) -> list[RaftGroup]:
        """At each heartbeat: send again what connected followers may have missed. Returns the groups that have messages to send."""
        context = self._context
        self.report_memory(self._memory_bytes())
        connected = [peer for peer in context.peers.values() if peer.out[Lane.DATA]]
        room = self._max_waiting_bytes // 2
        idle = frozenset([p.node for p in connected if len(p.requests[Lane.DATA]) < WAITING_APPENDS_MAX and p.waiting_bytes < room])
        found = self._release_held()
        for group_id in list(islice(context.unsettled, GROUPS_PER_BEAT)):
            del context.unsettled[group_id]
            group = self._groups.get(group_id)
            if group is not None and (group.core.retry_unsettled(idle) | self._announce_again(group) or len(idle) < len(connected)):
                context.unsettled[group_id] = None  # at the end, behind the groups that were not checked in this round
                if group.core.messages or group.core.reads or group.core.snapshots:
                    found.append(group)
        return found

    def _announce_again(self, group: RaftGroup) -> bool:
        """Announce our leadership again to members that accept our entries but have not agreed on our term. Returns whether there are any.

        Their node may have created the replica after the first announcement. Without this agreement heartbeats do not count for the group.
        """
        core, found = group.core, False
        for progress in core.peers:
            peer = self._context.peers.get(node_of(progress.replica))
            if progress.state is REPLICATE and peer is not None and peer.out[Lane.CONTROL] and peer.agreed.get(group.group_id) != core.term:
                found = True
                core.heartbeat(progress.replica)
        return found
