"""Registry of open sessions, and the checks before a session is opened. Used for outgoing and incoming sessions.

Invariants: at most one session per peer, lane and direction. All sessions of a peer belong to its newest known incarnation. For each of them the
handler gets `open` and `lost` alternately. Loop thread only.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable

from chronik._base.errors import DataDirectoryError
from raft.api import Lane, NetworkHandler
from raft.core.cluster_id import is_recovery_of, shown_id
from raft.core.replica_id import NODE_ID_MAX
from raft.transport.session import Receive, Session
from raft.wire import NodeIdentity

logger = logging.getLogger("chronik_raft")

_DIRECTION = {True: "to", False: "from"}
_LEVEL = {Lane.CONTROL: logging.INFO, Lane.DATA: logging.DEBUG}  # both lanes usually open and close together: one line is enough
CUTS_LOGGED = (3, 10, 100)
"""Losses of the data lane alone at which a warning is logged; also at each multiple of the last."""


def outdated_text(node: int) -> str:
    return (
        f"the cluster lost a majority of its nodes, and was recovered without node {node} (force-membership). Its data directory is out of date and "
        "cannot be used again: move it away, and start with an empty data directory to join as a new replica"
    )


class Registry:
    """`fatal(error)` is called with errors that no peer has caused."""

    __slots__ = (
        "_cuts",
        "_incarnations",
        "_refused",
        "failures",
        "fatal",
        "handler",
        "identity",
        "incoming",
        "outgoing",
        "removed",
        "saved_bytes",
        "sessions_opened",
        "stopping",
    )

    def __init__(self, identity: NodeIdentity, fatal: Callable[[BaseException], None]) -> None:
        self.identity = identity
        self.fatal = fatal
        self.handler: NetworkHandler | None = None
        self.removed: frozenset[int] = frozenset()
        self.stopping = False
        self.failures: dict[str, str] = {}  # by address: why the last attempt to open a session or to call has failed
        self.sessions_opened: Counter[str] = Counter()  # by address: our control sessions since the start
        self.saved_bytes = 0  # by compression, in all sessions since the start
        self.outgoing: tuple[dict[int, Session], dict[int, Session]] = ({}, {})
        self.incoming: tuple[dict[int, Session], dict[int, Session]] = ({}, {})
        self._cuts: dict[tuple[int, bool], int] = {}  # by peer and direction: lost data sessions since the control session was opened
        self._incarnations: dict[int, int] = {}
        self._refused: dict[int, str] = {}

    def refusal(self, cluster_id: bytes, sender: int, target: int, incarnation: int) -> str:
        """Why a session with this peer is refused, or "". Unknown peers are accepted, because our metadata may not have them yet."""
        identity = self.identity
        if not identity.cluster_id:
            return f"node {identity.node} does not belong to a cluster yet; retry later"
        if self.is_outdated(cluster_id):
            return outdated_text(sender)
        if cluster_id != identity.cluster_id:
            return (
                f"node {identity.node} belongs to cluster {shown_id(identity.cluster_id.hex())}, not to {shown_id(cluster_id.hex()) or 'none'}; "
                "check the seed nodes and addresses"
            )
        if target != identity.node:
            return f"this is node {identity.node}, not node {target}; check the address that is configured for node {target}"
        if sender == identity.node or not 0 <= sender <= NODE_ID_MAX:
            return f"node id {sender} is invalid or belongs to this node; every node needs its own id"
        if sender in self.removed:
            return f"node {sender} was removed from the cluster; it can only join again with a new id"
        newest = self._incarnations.get(sender, 0)
        if incarnation < newest:
            return f"node {sender} has incarnation {incarnation}, but a newer process with incarnation {newest} is known; stop the older one"
        return ""

    def is_outdated(self, cluster_id: bytes) -> bool:
        """Whether a peer with this cluster id was left behind by a forced recovery of the cluster."""
        return is_recovery_of(self.identity.cluster_id, cluster_id)

    def stop_outdated(self, text: str) -> None:
        """A peer reports that the cluster was recovered without this node: end the process, because its data is out of date."""
        self.fatal(DataDirectoryError(text))

    def note_refusal(self, peer: int, text: str) -> None:
        """Log a refused session, once per peer and reason."""
        if self._refused.get(peer) != text:
            if len(self._refused) > 1000:
                self._refused.clear()
            self._refused[peer] = text
            logger.warning("session refused, node=%d: %s", peer, text)

    def incarnation_of(self, peer: int) -> int:
        """The newest known incarnation of `peer`; 0 = unknown."""
        return self._incarnations.get(peer, 0)

    def observe(self, peer: int, incarnation: int) -> None:
        """Record the incarnation of a session that is about to open, and close sessions of older ones."""
        if incarnation <= self._incarnations.get(peer, 0):
            return
        self._incarnations[peer] = incarnation
        for sessions in (*self.outgoing, *self.incoming):
            session = sessions.get(peer)
            if session is not None and session.incarnation < incarnation:
                session.end("the peer has restarted")

    def forget(self, peers: frozenset[int]) -> None:
        """Close the sessions that removed peers have opened."""
        for sessions in self.incoming:
            for peer in peers & sessions.keys():
                sessions[peer].end("the peer was removed from the cluster")

    def opened(self, session: Session) -> None:
        table = self.outgoing if session.outgoing else self.incoming
        table[session.lane][session.peer] = session
        if self.handler is not None:
            session.on_ready = self.handler.on_ready
        self._refused.pop(session.peer, None)
        if session.lane == Lane.CONTROL:
            self._cuts.pop((session.peer, session.outgoing), None)
        logger.log(
            _LEVEL[session.lane],
            "session %s node %d open, lane=%s, incarnation=%d",
            _DIRECTION[session.outgoing],
            session.peer,
            session.lane.name.lower(),
            session.incarnation,
        )
        if self.handler is not None:
            self.handler.on_session_open(session.peer, session.lane, session.outgoing, session.incarnation)

    def closed(self, session: Session) -> None:
        """Stop sending on the session. Call `lost` when it is known whether the peer refuses connections."""
        table = self.outgoing if session.outgoing else self.incoming
        if table[session.lane].get(session.peer) is session:
            del table[session.lane][session.peer]

    def lost(self, session: Session, reason: str, refused: bool) -> None:
        self.closed(session)
        if self.stopping:
            return
        suffix = "; the peer's process has ended" if refused else ""
        lane = session.lane.name.lower()
        logger.log(_LEVEL[session.lane], "session %s node %d lost, lane=%s: %s%s", _DIRECTION[session.outgoing], session.peer, lane, reason, suffix)
        if session.lane == Lane.DATA:
            self._count_cut(session, reason)
        if self.handler is not None:
            self.handler.on_session_lost(session.peer, session.lane, session.outgoing, refused)

    def _count_cut(self, session: Session, reason: str) -> None:
        """A proxy that limits the size of requests cuts only the data lane, whose single losses are not logged."""
        key = (session.peer, session.outgoing)
        cuts = self._cuts[key] = self._cuts.get(key, 0) + 1
        if cuts in CUTS_LOGGED or cuts % CUTS_LOGGED[-1] == 0:
            logger.warning(
                "the data stream %s node %d was cut %d times, while heartbeats went on; last: %s. Each cut delays replication. "
                "If there is a proxy between the nodes, remove its limits on size and time (docs/operations/install.md)",
                _DIRECTION[session.outgoing],
                session.peer,
                cuts,
                reason,
            )

    def count_saved(self, size_bytes: int) -> None:
        self.saved_bytes += size_bytes

    def receiver(self, session: Session) -> Receive:
        """The function that receives the messages of `session`."""
        if self.handler is None:
            raise RuntimeError("a session was opened before `attach`")
        return self.handler.on_answer if session.outgoing else self.handler.on_request
