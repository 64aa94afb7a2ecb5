"""Watches the other nodes, for health checks: which ones do not respond, since when and why, and what each reports about itself.

Only for reports, and for `ClusterTime`: elections and leases have their own rules in `raft`. Loop thread only.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import msgspec

from broker.io.clock_history import ClockReport
from broker.io.cluster_time import ClusterTime
from broker.io.links import Links
from broker.io.tasks import Tasks
from broker.node.health.problems import Problem
from broker.node.parts.local_tasks import TaskState
from broker.shares.retention.held import Held
from raft.api import Clock

METHOD_REPORT = "node.report"
CALL_TIMEOUT_MS = 1_000
PEERS_PER_INTERVAL, INTERVALS_MAX = 2, 5
"""In a larger cluster, nodes that have nothing to report are asked less often. The calls would grow with the square of its size."""
REPORT_VALID_MS = 8_000
"""After the next report was due."""


class Follower(msgspec.Struct, frozen=True):
    """A member of `__meta`, as its leader sees it. `lag_ms`: time since it last held everything."""

    node_id: int
    voter: bool
    match_index: int
    lag_entries: int
    lag_ms: int


class NodeReport(msgspec.Struct, frozen=True):
    """What a node reports about itself. Only from the leader of `__meta`: `followers`, and `task_notes`, what running tasks are doing.

    `incarnation`, `flushed_number`: its process and the last flush of its journal, see `node.witness`.
    """

    version: str
    wall_ms: int
    disk_free_bytes: int
    problems: tuple[Problem, ...] = ()
    followers: tuple[Follower, ...] = ()
    task_notes: dict[int, str] = {}
    incarnation: int = 0
    flushed_number: int = 0
    tasks: tuple[TaskState, ...] = ()
    bound_kafka_port: int = 0  # `__meta` has only the advertised one
    restores: dict[int, tuple[int, str]] = {}  # only from the leader of `__meta`: see `TopicRestores.standings`
    held: tuple[Held, ...] = ()
    notices: tuple[Problem, ...] = ()
    topic_bytes: int | None = None  # of its replicas; None while unknown
    clock: ClockReport | None = None


@dataclass(frozen=True, slots=True)
class Received:
    """`clock_ahead_ms`: how much the other node's clock is ahead of ours; half the round trip is its error."""

    report: NodeReport
    at_ms: int
    round_trip_ms: int
    clock_ahead_ms: int


@dataclass(frozen=True, slots=True)
class Absence:
    """A node that does not respond. `since_ms`: wall-clock time when it was last seen. `why` "" = not known yet."""

    since_ms: int
    why: str = ""


_decoder = msgspec.msgpack.Decoder(NodeReport)


class Neighbours:
    """`alive()`: this node and the peers that respond. `own()`: the report of this node."""

    def __init__(
        self,
        links: Links,
        tasks: Tasks,
        clock: Clock,
        time: ClusterTime,
        alive: Callable[[], frozenset[int]],
        own: Callable[[], NodeReport],
        every_ms: int,
    ) -> None:
        self._every_ms = every_ms
        self._links = links
        self._tasks = tasks
        self._clock = clock
        self._time = time
        self._alive = alive
        self._own = own
        self._seen_ms: dict[int, int] = {}
        self._missed: dict[int, Absence] = {}
        self._asked_ms: dict[int, int] = {}
        self._received: dict[int, Received] = {}
        self.absent: Mapping[int, Absence] = {}

    def serve(self) -> None:
        async def report(_sender: int, _payload: bytes) -> bytes:
            return msgspec.msgpack.encode(self._own())

        self._links.serve(METHOD_REPORT, report)

    def reports(self) -> dict[int, Received]:
        """The newest reports of the nodes that respond."""
        oldest = self._clock.now_ms() - self._interval_ms() - REPORT_VALID_MS
        return {node: found for node, found in self._received.items() if found.at_ms >= oldest and node not in self.absent}

    def last_report(self, node: int) -> NodeReport | None:
        """Also of a node that has stopped."""
        received = self._received.get(node)
        return received.report if received is not None else None

    def run(self, now_ms: int, leader: int = -1) -> None:
        """Called about twice a second. A node counts as absent when it is missing in two calls in a row. `leader`: that of `__meta`."""
        alive, wall_ms, known = self._alive(), self._time.now_ms(), self._links.peers
        missed: dict[int, Absence] = {}
        for node, address in known.items():
            if node in alive:
                self._seen_ms[node] = wall_ms
            else:
                missed[node] = self._missed.get(node) or Absence(self._seen_ms.get(node, wall_ms))
            interval_ms = self._interval_ms() if node in alive and node != leader and self._is_quiet(node) else self._every_ms
            if node not in self._asked_ms or now_ms >= self._asked_ms[node] + interval_ms:
                self._asked_ms[node] = now_ms
                self._tasks.spawn(self._ask_why(node, address) if node in missed else self._ask(node))
        self.absent = {node: absence for node, absence in missed.items() if node in self._missed}
        self._missed = missed
        for table in (self._received, self._asked_ms, self._seen_ms):
            for node in table.keys() - known.keys():
                del table[node]

    def _interval_ms(self) -> int:
        return int(self._every_ms * min(max(len(self._links.peers) / PEERS_PER_INTERVAL, 1), INTERVALS_MAX))

    def _is_quiet(self, node: int) -> bool:
        """Whether it has answered the last call, and had neither problems nor tasks."""
        received = self._received.get(node)
        return received is not None and received.at_ms >= self._asked_ms.get(node, 0) and not (received.report.problems or received.report.tasks)

    async def _ask(self, node: int) -> None:
        sent_ms = self._clock.now_ms()
        try:
            report = _decoder.decode(await self._links.call(node, METHOD_REPORT, b"", CALL_TIMEOUT_MS))
        except OSError, msgspec.MsgspecError:
            return  # it is stopping, or has another version; its last report expires
        now_ms = self._clock.now_ms()
        ahead_ms = report.wall_ms - (self._time.own_ms() - (now_ms - sent_ms) // 2)
        self._time.note(node, report.wall_ms, sent_ms, report.clock)
        self._received[node] = Received(report, now_ms, now_ms - sent_ms, ahead_ms)

    async def _ask_why(self, node: int, address: str) -> None:
        why = await self._links.why_silent(address)
        if node in self._missed:
            self._missed[node] = replace(self._missed[node], why=why)
            if node in self.absent:
                self.absent = {**self.absent, node: self._missed[node]}
