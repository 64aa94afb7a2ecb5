"""Reacts to sessions that open and close, and resets the state that is valid only within a session.

A session is one connection for one lane. The node that opens it sends requests on it, the other one responds.
"""

from __future__ import annotations

from raft.api import DriverEvents, Lane, Network
from raft.backlog import Backlog
from raft.context import Context
from raft.core.replica_id import node_of
from raft.elections import Elections
from raft.group import RaftGroup
from raft.peer import NEVER, Peer
from raft.post import Post
from wal.entry import GroupId


class Sessions:
    """One per driver. Keeps peers that are in the metadata or connected: our metadata may not have the newest node yet."""

    def __init__(
        self,
        context: Context,
        groups: dict[GroupId, RaftGroup],
        post: Post,
        elections: Elections,
        backlog: Backlog,
        network: Network,
        events: DriverEvents,
    ) -> None:
        self._context = context
        self._groups = groups
        self._post = post
        self._elections = elections
        self._backlog = backlog
        self._network = network
        self._events = events
        self._registered: frozenset[int] = frozenset()

    def set_peers(self, nodes: frozenset[int]) -> None:
        """Set the other nodes of the cluster, as the metadata has them."""
        peers = self._context.peers
        self._registered = nodes
        for node in sorted(nodes.difference(peers)):
            peers[node] = Peer(node)
        for node in sorted(peers.keys() - nodes):
            self._forget_stranger(peers[node])

    def _forget_stranger(self, peer: Peer) -> None:
        """Remove a peer that is not in the metadata and has no session with us."""
        if peer.node not in self._registered and not any(peer.into) and not any(peer.out):
            self._elections.release_followers(peer)
            del self._context.peers[peer.node]

    def opened(self, node: int, lane: Lane, outgoing: bool, incarnation: int) -> None:
        peer = self._context.peers.get(node)
        if peer is None:
            peer = self._context.peers[node] = Peer(node)
        if incarnation > peer.incarnation:
            if peer.incarnation:
                self._elections.release_followers(peer)  # a new process leads no group
            peer.incarnation = incarnation
            peer.flushed_number = 0
        if lane == Lane.CONTROL:
            peer.closed_ms = NEVER
        peer.refused = False
        if not outgoing:
            peer.into[lane] = True
            peer.incoming_reset(lane)
            if lane == Lane.CONTROL:
                self._elections.release_followers(peer)
                self._context.promises.reconnected(node)
                peer.heard_ms = self._context.clock.now_ms()
                peer.suspected = False  # it announces its groups again
            if peer.out[Lane.CONTROL]:
                self._post.repeat_news(peer)  # if its connection was refused, it has taken us for dead
            return
        peer.outgoing_reset(lane)
        peer.out[lane] = True
        self._context.lease_version += 1
        if lane == Lane.CONTROL:
            self._announce(peer)
            self._post.repeat_news(peer)
            self._post.beat(peer)
        else:
            self._probe(peer)

    def _announce(self, peer: Peer) -> None:
        """We have opened a control session: announce the groups that we lead."""

        def announce(group: RaftGroup) -> None:
            for replica in group.core.progress:
                if node_of(replica) == peer.node:
                    group.core.heartbeat(replica)
                    group.touch()

        self._backlog.add("announce", peer.node, self._elections.led(), announce)

    def _probe(self, peer: Peer) -> None:
        """We have opened a data session: probe where the logs match. All groups at once, because nothing may be counted from before."""
        for group_id in self._elections.led():
            group = self._groups[group_id]
            for replica in group.core.progress:
                if node_of(replica) == peer.node:
                    group.core.peer_reset(replica)
                    self._context.unsettled[group_id] = None
                    group.touch()

    def lost(self, node: int, lane: Lane, outgoing: bool, refused: bool) -> None:
        """`refused`: the peer's port refuses connections, so its process has ended."""
        peer = self._context.peers.get(node)
        if peer is None:
            return
        is_open = peer.out[lane] if outgoing else peer.into[lane]
        if lane == Lane.CONTROL and is_open and self._context.responds(peer):
            peer.closed_ms = self._context.clock.now_ms()
        if outgoing:
            if lane == Lane.CONTROL and peer.out[lane]:
                self._elections.watch_led_with(peer)
            peer.out[lane] = False
            peer.outgoing_reset(lane)
            self._context.lease_version += 1
            if lane == Lane.DATA and peer.carried:
                # Responses to the peer's appends may be lost with our session. Close the peer's session, so that it probes again.
                peer.carried = False
                self._network.end_incoming(node, lane)
        else:
            peer.into[lane] = False
            peer.incoming_reset(lane)
            if lane == Lane.CONTROL:
                self._elections.release_followers(peer)
        if refused and not peer.refused:
            self._elections.peer_refused(peer)
            self._events.on_peer_lost(node)
        self._forget_stranger(peer)
