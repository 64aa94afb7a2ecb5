"""Confirms the leases of a node for requests that must not get a stale answer (Raft thesis 6.4).

A lease alone does not prove that no other leader exists. Followers that find the leader's port closed elect at once, and a firewall can close the
port of a live leader. So such a request notes the number of the last heartbeat as its *mark*, and waits until each lease of the node has either
ended or rests on responses to later heartbeats. A lease that is valid then shows that the replica still led when the request arrived.
That needs no bound on clocks or delays.

Usually all peers respond within a round trip, and no group is looked at. One round of heartbeats serves all requests that wait.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from raft.api import Lane
from raft.context import Context
from raft.core.replica_id import node_of
from raft.group import RaftGroup
from raft.peer import NEVER, Peer
from raft.post import Post
from wal.entry import GroupId

STEP_MS: Final = 5
GROUPS_PER_STEP: Final = 100
"""While a peer is late, its groups are checked one by one, at this rate. Most have a majority without it."""


class Confirmations:
    """The requests of one node that wait for its leases. Implements `raft.api.Leases`.

    Invariant: each lease that is not in `_unchecked` has been confirmed after `_checked_mark`, or has ended since.
    """

    def __init__(self, context: Context, groups: dict[GroupId, RaftGroup], post: Post) -> None:
        self._context = context
        self._groups = groups
        self._post = post
        self._waiting: list[tuple[int, int, Callable[[], None]]] = []  # a heap of (mark, number of the request, done)
        self._requests = 0
        self._newest_mark = NEVER
        self._checked_mark = NEVER
        self._unchecked: list[GroupId] = []
        self._is_step_scheduled = False

    def mark(self) -> int:
        return self._post.last_beat

    def is_confirmed(self, mark: int) -> bool:
        return not self._late_peers(mark)

    def confirm(self, mark: int, done: Callable[[], None]) -> None:
        if self.is_confirmed(mark):
            done()
            return
        self._requests += 1
        heappush(self._waiting, (mark, self._requests, done))
        self._newest_mark = max(self._newest_mark, mark)
        self._go_on()

    def on_answer(self) -> None:
        """Complete the requests for which a peer's response to a heartbeat was the last one missing."""
        if not self._waiting:
            return
        while self._waiting and self.is_confirmed(self._waiting[0][0]):
            self._complete(self._waiting[0][0])
        self._go_on()

    def _late_peers(self, mark: int) -> list[Peer]:
        """Return the peers whose responses uphold a lease, and are all to heartbeats up to `mark`."""
        context = self._context
        oldest_ms = context.clock.now_ms() - context.timing.lease
        return [peer for peer in context.peers.values() if peer.acked_beat <= mark and peer.agreed and peer.promises_after(oldest_ms)]

    def _complete(self, mark: int) -> None:
        ready = []
        while self._waiting and self._waiting[0][0] <= mark:
            ready.append(heappop(self._waiting)[2])
        for done in ready:
            done()

    def _go_on(self) -> None:
        """Ask for the heartbeats that are missing. A peer gets the next one when it has responded to the last."""
        if not self._waiting:
            self._unchecked = []
            return
        context = self._context
        for peer in self._late_peers(self._newest_mark):
            if not peer.beats and peer.out[Lane.CONTROL]:
                context.beats_wanted[peer.node] = None
                context.schedule_turn()
        if not self._is_step_scheduled:
            self._is_step_scheduled = True
            context.clock.call_later(STEP_MS, self._step)

    def _step(self) -> None:
        self._is_step_scheduled = False
        if self._context.stopped or not self._waiting:
            return
        try:
            self._check_groups()
            self.on_answer()
        except BaseException as error:  # noqa: BLE001 - any unexpected error stops the node and is logged
            self._context.fatal(error)

    def _check_groups(self) -> None:
        """Check some of the groups whose leases rest on a late peer, and complete the requests when none is left."""
        is_obsolete = self._checked_mark < self._waiting[0][0]
        if is_obsolete or not self._unchecked:
            self._checked_mark = self._newest_mark
            self._unchecked = [group_id for peer in self._late_peers(self._checked_mark) for group_id in peer.agreed]
        for _ in range(min(GROUPS_PER_STEP, len(self._unchecked))):
            group = self._groups.get(self._unchecked[-1])
            if group is not None and group.lease_valid() and not self._has_majority(group):
                return
            self._unchecked.pop()
        if not self._unchecked:
            self._complete(self._checked_mark)

    def _has_majority(self, group: RaftGroup) -> bool:
        """Whether a majority has responded to a heartbeat after the checked mark, as followers of the group's term."""
        core = group.core
        confirming = [core.replica]
        for replica in core.membership.electorate:
            is_following = group.answered_ms(replica) != NEVER
            if is_following and self._context.peers[node_of(replica)].acked_beat > self._checked_mark:
                confirming.append(replica)
        return core.is_quorum(confirming)
