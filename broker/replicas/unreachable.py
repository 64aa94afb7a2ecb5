"""Learns the leaders on unreachable nodes from other nodes.

When only the link between two nodes fails, a leader continues with its majority, and clients can reach it. This node must then still return that
leader in metadata. While a peer is unreachable, the other peers are asked which groups it leads; only peers that can reach it respond.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from struct import Struct

from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.leaders import LeaderTable
from wal.entry import GroupId

METHOD_LED_BY = "leaders.led_by"
CALL_TIMEOUT_MS = 500
ASK_AGAIN_MS = 1_000

_NODE = Struct(">I")
_LED = Struct(">20sq")
_HEARD = b"\x01"


class UnreachableLeaders:
    """One per node. `alive()`: this node and its reachable peers. `known()`: all peers."""

    __slots__ = ("_alive", "_asked", "_asking", "_known", "_leaders", "_links", "_missing", "_next_ms", "_reported")

    def __init__(
        self, leaders: LeaderTable, alive: Callable[[], frozenset[int]], known: Callable[[], frozenset[int]], links: Links, tasks: Tasks
    ) -> None:
        self._leaders = leaders
        self._alive = alive
        self._known = known
        self._links = links
        self._asking = OneAtATime(tasks.spawn)
        self._missing: frozenset[int] = frozenset()
        self._asked: frozenset[int] = frozenset()
        self._reported: set[int] = set()  # nodes whose leaderships others were asked for, until they respond again
        self._next_ms = 0
        links.serve(METHOD_LED_BY, self.serve)

    def run(self, now_ms: int) -> None:
        """Ask about peers that were unreachable in the previous call too: others may not have noticed a recent crash yet. Called regularly."""
        before, self._missing = self._missing, self._known() - self._alive()
        for node in self._reported - self._missing:
            self._reported.discard(node)
            self._leaders.node_responds(node)
        missing = before & self._missing
        if not missing:
            self._asked = missing
        if missing and not self._asking.is_running() and len(self._known()) > 1 and (missing != self._asked or now_ms >= self._next_ms):
            self._asked, self._next_ms = missing, now_ms + ASK_AGAIN_MS
            self._asking.maybe_start(partial(self._ask, missing))

    async def _ask(self, missing: frozenset[int]) -> None:
        for node in sorted(missing):
            led = await self._ask_for(node)
            if node not in self._alive():  # else it reports its leaderships itself again
                self._leaders.report(node, led)
                self._reported.add(node)

    async def _ask_for(self, node: int) -> dict[GroupId, int]:
        """Groups that `node` leads, with their terms, from the first peer that can reach it."""
        for peer in sorted(self._known() & self._alive()):
            try:
                answer = await self._links.call(peer, METHOD_LED_BY, _NODE.pack(node), CALL_TIMEOUT_MS)
            except OSError:
                continue  # try the next peer; all are asked again soon
            if answer[:1] == _HEARD:
                return {GroupId(group): term for group, term in _LED.iter_unpack(answer[1:])}
        return {}

    async def serve(self, _sender: int, payload: bytes) -> bytes:
        """Serves METHOD_LED_BY: the groups that a node leads. Empty if that node is unreachable from here too."""
        (node,) = _NODE.unpack(payload)
        if node not in self._alive():
            return b""
        return _HEARD + b"".join(_LED.pack(group, term) for group, term in self._leaders.led_by(node).items())
