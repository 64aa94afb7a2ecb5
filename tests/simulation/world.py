"""The simulated world of a driver: clocks, network and disk threads, all decided by the scheduler's seed.

A connection delivers in order, like TCP. Each side notices a broken connection at a different time, and still receives earlier messages until then.
The faults are loss, delay, duplication (of appends and votes), and cuts. After a short cut, the delayed messages arrive in order. A longer one breaks
the connection.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import TYPE_CHECKING, Any

from chronik._base.errors import check
from raft.api import Lane
from raft.core.message import Message, MessageType
from raft.wire import Batch, NodeIdentity, WireError, decode_batch, encode_batch
from tests.simulation.files import PowerCut, SimFileSystem
from tests.support.memory_filesystem import Keep
from wal.entry import GroupId

if TYPE_CHECKING:
    from tests.simulation.node import SimNode
    from tests.simulation.scheduler import Scheduler

CLUSTER_ID = b"simulated-cluste"
RECONNECT_US = 50_000
CONNECT_TIMEOUT_US = 500_000
VOTES = frozenset((MessageType.VOTE, MessageType.VOTE_RESPONSE, MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESPONSE))
DEAD_SESSION_US = 2_000_000
RETRANSMIT_US = 200_000
QUEUE_BYTES = 64 << 10
"""Limit of unsent bytes in one direction of a session. Above it, sending is refused."""


class SimClock:
    """One process's clock, with its own start value. While the process is paused (SIGSTOP), time passes, but timers do not fire."""

    def __init__(self, scheduler: Scheduler, origin_ms: int = 0) -> None:
        self._scheduler = scheduler
        self._origin_ms = origin_ms
        self.alive = True
        self.stopped = False
        self._waiting: list[Callable[[], object]] = []

    def now_ms(self) -> int:
        return self._origin_ms + self._scheduler.now_us // 1000

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self._scheduler.at(delay_ms * 1000, lambda: self.run(callback))

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._scheduler.at(self._scheduler.random.randrange(1, 60), lambda: self.run(callback))

    def run(self, callback: Callable[[], object]) -> None:
        """Run `callback` on this process's loop: now, or when the pause ends."""
        if not self.alive:
            return
        if self.stopped:
            self._waiting.append(callback)
        else:
            callback()

    def resume(self) -> None:
        self.stopped = False
        waiting, self._waiting = self._waiting, []
        for callback in waiting:
            self._scheduler.at(1, lambda c=callback: self.run(c))  # type: ignore[misc]


class SimDisk:
    """Disk threads: a job runs completely after a random delay. A paused process runs no jobs."""

    def __init__(self, scheduler: Scheduler, clock: SimClock, files: SimFileSystem, counts: Counter[str]) -> None:
        self._files = files
        self._counts = counts
        self._scheduler = scheduler
        self._clock = clock
        self.slow_us = 0  # fault: added to every flush
        self.hung = False  # fault: no job runs
        self.out: dict[str, Any] = {}  # kind -> running job, which a crash may interrupt
        self.writing_reads: dict[type, str] = {}  # kinds of the read jobs that also write

    def submit_flush(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        check("flush" not in self.out, "two flushes at a time")
        self._submit("flush", job, done, self._scheduler.random.randrange(100, 3000) + self.slow_us)

    def submit_background(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        check("background" not in self.out, "two background jobs at a time")
        self._submit("background", job, done, self._scheduler.random.randrange(200, 8000) + self.slow_us // 4)

    def submit_read(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        self._submit(self.writing_reads.get(type(job), ""), job, done, self._scheduler.random.randrange(100, 2000))

    def submit_catch_up(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        self.submit_read(job, done)

    def lose_power(self, random: Random, keep: Keep) -> None:
        """The process ends, and any part of what was not fsynced may be lost. Running jobs may have done some of their writes."""
        for kind, job in self.out.items():
            if random.random() < 0.5:
                self._files.fuse = random.randrange(0, 6)
                try:
                    job.run()
                except PowerCut:
                    self._counts[f"torn_{kind}"] += 1
                except Exception:  # noqa: BLE001 - any error of the job is lost with its process
                    self._counts["failed_at_crash"] += 1
                self._files.fuse = None
        self.out.clear()
        self._files.crash(random, keep)

    def _submit(self, kind: str, job: Any, done: Callable[[BaseException | None], None], delay_us: int) -> None:
        if kind:
            self.out[kind] = job

        def work() -> None:
            if self.hung:
                self._scheduler.at(50_000, lambda: self._clock.run(work))
                return
            error: BaseException | None = None
            try:
                job.run()
            except Exception as caught:  # noqa: BLE001 - handed to the driver, as a thread would
                error = caught
            self.out.pop(kind, None)
            self._scheduler.at(self._scheduler.random.randrange(1, 100), lambda: self._clock.run(lambda: done(error)))

        self._scheduler.at(delay_us, lambda: self._clock.run(work))


class End:
    """One end of a session: its process, and whether that process considers the session open."""

    __slots__ = ("busy_until_us", "clock", "driver", "last_us", "node", "open", "queued", "stuck", "stuck_since", "wanted")

    def __init__(self, node: SimNode) -> None:
        self.node = node.id
        self.clock = node.clock
        self.driver = node.driver
        self.open = True
        self.busy_until_us = 0  # when the message that this end is sending has left
        self.wanted = False  # `ready` has returned False; call `on_ready` later
        self.queued = 0  # bytes on their way to this end
        self.last_us = 0  # when the last of them arrives
        self.stuck: list[bytes] = []  # delayed by a cut
        self.stuck_since = 0


class Session:
    """One connection for one lane: `ends[0]` dialled, `ends[1]` accepted."""

    __slots__ = ("broken", "ends", "lane")

    def __init__(self, dialler: SimNode, acceptor: SimNode, lane: Lane) -> None:
        self.ends = (End(dialler), End(acceptor))
        self.lane = lane
        self.broken = False  # delivers nothing; each end notices it later

    @property
    def key(self) -> tuple[int, int, Lane]:
        return self.ends[0].node, self.ends[1].node, self.lane


class SimNetwork:
    """All connections of the cluster. Each node sees it through a `Port`."""

    def __init__(self, scheduler: Scheduler, counts: Counter[str]) -> None:
        self.scheduler = scheduler
        self.counts = counts
        self.nodes: dict[int, SimNode] = {}
        self.sessions: dict[tuple[int, int, Lane], Session] = {}  # by dialling node
        self.accepted: dict[tuple[int, int, Lane], Session] = {}  # by accepting node
        self.cuts: Counter[tuple[int, int]] = Counter()  # (from, to): bytes in this direction do not arrive
        self.rejections: set[tuple[int, int]] = set()  # (from, to): the cut also answers with TCP resets
        self.delay_us = (100, 1500)
        self.answer_delay_us = 0
        self.loss = 0.0
        self.duplication = 0.0

    # Connections

    def dial(self, dialler: SimNode, peer: int, lane: Lane) -> None:
        """Keep one session to `peer` while both processes live."""
        clock, driver = dialler.clock, dialler.driver

        def refused() -> None:
            clock.run(lambda: driver.on_session_lost(peer, lane, True, True))
            self.scheduler.at(self.scheduler.random.randrange(RECONNECT_US, 6 * RECONNECT_US), attempt)

        def attempt() -> None:
            if not clock.alive or (dialler.id, peer, lane) in self.sessions or not self.wants(dialler, peer):
                return
            if clock.stopped:
                clock.run(attempt)
                return
            target = self.nodes[peer]
            if (dialler.id, peer) in self.rejections:
                refused()
            elif self.cuts[dialler.id, peer] or self.cuts[peer, dialler.id] or target.clock.stopped:
                self.scheduler.at(CONNECT_TIMEOUT_US, attempt)
            elif self.declines(dialler, target):
                self.scheduler.at(RECONNECT_US, attempt)
            elif not target.up:
                refused()
            else:
                self._connect(dialler, target, lane)

        self.scheduler.at(self.scheduler.random.randrange(100, 2000), attempt)

    def wants(self, dialler: SimNode, peer: int) -> bool:
        """Whether the dialler still knows this peer."""
        return True

    def declines(self, dialler: SimNode, target: SimNode) -> bool:
        """Whether the target runs, but refuses sessions of the dialler now."""
        return False

    def _connect(self, dialler: SimNode, target: SimNode, lane: Lane) -> None:
        session = Session(dialler, target, lane)
        near, far = session.ends
        earlier = self.accepted.get(session.key)
        if earlier is not None:
            self._tell(earlier, 1)  # the handler is notified of a loss before the next session opens
        self.sessions[session.key] = self.accepted[session.key] = session
        far.clock.run(lambda: far.driver.on_session_open(near.node, lane, False, dialler.incarnation))
        incarnation = target.incarnation
        near.last_us = self.scheduler.now_us + self._delay()

        def opened() -> None:
            if near.open:
                near.driver.on_session_open(far.node, lane, True, incarnation)

        self.scheduler.at(near.last_us - self.scheduler.now_us, lambda: near.clock.run(opened))

    def close(self, session: Session, reason: str) -> None:
        """Break the session. Each end notices it after its own delay, and the dialler connects again."""
        if session.broken:
            return
        session.broken = True
        self.counts[f"session_{reason}"] += 1
        for side in (0, 1):
            self.scheduler.at(self._delay(), lambda side=side: session.ends[side].clock.run(lambda: self._tell(session, side)))  # type: ignore[misc]

    def _tell(self, session: Session, side: int) -> None:
        end, other = session.ends[side], session.ends[1 - side]
        if not end.open:
            return
        end.open = False
        table = self.accepted if side else self.sessions
        if table.get(session.key) is session:
            del table[session.key]
        if end.clock.alive:
            end.clock.run(lambda: end.driver.on_session_lost(other.node, session.lane, side == 0, False))
            node = self.nodes[end.node]
            if side == 0 and node.clock is end.clock:
                self.dial(node, other.node, session.lane)

    def reject(self, sender: int, receiver: int) -> None:
        """A firewall answers the sender's packets with TCP resets. The sender finds the port closed, and the receiver hears only silence."""
        self.cuts[sender, receiver] += 1
        self.counts["port_closed"] += 1
        self.rejections.add((sender, receiver))
        for table, side in ((self.sessions, 0), (self.accepted, 1)):
            for session in list(table.values()):
                if (session.ends[side].node, session.ends[1 - side].node) == (sender, receiver):
                    session.broken = True
                    self._tell(session, side)

    def stop_rejecting(self, sender: int, receiver: int) -> None:
        """The receiver now finds out that its sessions are gone."""
        self.cuts[sender, receiver] -= 1
        self.rejections.remove((sender, receiver))
        for table, side in ((self.sessions, 0), (self.accepted, 1)):
            for session in list(table.values()):
                if session.broken and session.ends[side].node == receiver:
                    self._tell(session, side)

    def node_died(self, node: int) -> None:
        """kill -9: the system closes the connections at once."""
        for table, side in ((self.sessions, 0), (self.accepted, 1)):
            for key, session in list(table.items()):
                if session.ends[side].node == node and not session.ends[side].clock.alive:
                    session.ends[side].open = False
                    del table[key]
                    self.close(session, "reset")

    def deliver_again(self, sender: SimNode, receiver: SimNode, group: GroupId, message: Message) -> None:
        """Deliver an old response again."""
        envelope = NodeIdentity(CLUSTER_ID, sender.id, sender.incarnation)
        data = b"".join(encode_batch(envelope, Batch([(group, message)], 0, [])))
        session = self.sessions.get((receiver.id, sender.id, Lane.CONTROL))
        if session is not None and not session.broken:
            self.counts["vote_delivered_again"] += 1
            near = session.ends[0]
            self.scheduler.at(self.scheduler.random.randrange(1, 500), lambda: near.clock.run(lambda: self._receive(session, 1, data, False)))

    # Messages

    def _delay(self) -> int:
        return self.scheduler.random.randrange(*self.delay_us)

    def carry(self, session: Session, side: int, data: bytes) -> bool:
        """Send `data` from the end `side`. False when its queue is full."""
        near, far = session.ends[side], session.ends[1 - side]
        waits = self.scheduler.now_us < near.busy_until_us or bool(far.stuck)
        if waits and far.queued + len(data) > QUEUE_BYTES:
            self.counts["queue_full"] += 1
            return False
        if session.broken:
            self.counts["message_lost"] += 1
            return True
        if self.loss and self.scheduler.random.random() < self.loss:
            # TCP delivers in order or not at all.
            self.counts["message_lost"] += 1
            self.close(session, "lost")
            return True
        far.queued += len(data)
        if self.scheduler.random.random() < 0.2:
            near.busy_until_us = self.scheduler.now_us + self.scheduler.random.randrange(50, 3000)
        if self.cuts[near.node, far.node] or far.stuck:
            if not far.stuck:
                far.stuck_since = self.scheduler.now_us
                self.scheduler.at(RETRANSMIT_US, lambda: self._retransmit(session, side))
            far.stuck.append(data)
            self.counts["message_held_back"] += 1
            return True
        self._send(session, side, data)
        return True

    def _send(self, session: Session, side: int, data: bytes) -> None:
        far = session.ends[1 - side]
        now = self.scheduler.now_us
        extra = self.scheduler.random.randrange(self.answer_delay_us) if side == 1 and self.answer_delay_us else 0
        far.last_us = max(now + self._delay() + extra, far.last_us + 1)
        self.scheduler.at(far.last_us - now, lambda: far.clock.run(lambda: self._receive(session, side, data, True)))
        if self.duplication and self.scheduler.random.random() < self.duplication:
            later = self._delay() * 3
            if session.lane == Lane.CONTROL:
                if not only_votes(data):
                    return
                later = self.scheduler.random.randrange(50_000, 3_000_000)
                self.counts["vote_duplicated"] += 1
            self.counts["message_duplicated"] += 1
            self.scheduler.at(far.last_us - now + later, lambda: far.clock.run(lambda: self._receive(session, side, data, False)))

    def ready(self, session: Session, side: int) -> bool:
        """Whether a message of the end `side` would be sent at once. If not, `on_ready` is called later."""
        near, far = session.ends[side], session.ends[1 - side]
        if self.scheduler.now_us >= near.busy_until_us and not far.stuck:
            return True
        if not near.wanted:
            near.wanted = True
            self.counts["not_ready"] += 1
            self._when_ready(session, side)
        return False

    def _when_ready(self, session: Session, side: int) -> None:
        near, far = session.ends[side], session.ends[1 - side]

        def look() -> None:
            if not near.open or not near.wanted:
                return
            if far.stuck and not session.broken:
                self._when_ready(session, side)
            else:
                near.wanted = False
                near.clock.run(near.driver.on_ready)

        self.scheduler.at(max(near.busy_until_us - self.scheduler.now_us, 1) + (RETRANSMIT_US // 4 if far.stuck else 0), look)

    def _retransmit(self, session: Session, side: int) -> None:
        near, far = session.ends[side], session.ends[1 - side]
        if session.broken:
            return
        if self.cuts[near.node, far.node]:
            if self.scheduler.now_us - far.stuck_since > DEAD_SESSION_US:
                self.counts["message_lost"] += len(far.stuck)
                self.close(session, "timed_out")
            else:
                self.scheduler.at(RETRANSMIT_US, lambda: self._retransmit(session, side))
            return
        stuck, far.stuck = far.stuck, []
        for data in stuck:
            self._send(session, side, data)

    def _receive(self, session: Session, side: int, data: bytes, first: bool) -> None:
        near, far = session.ends[side], session.ends[1 - side]
        if first:
            far.queued -= len(data)
        if not far.open:
            self.counts["message_lost"] += first
            return
        try:
            if side == 0:
                far.driver.on_request(near.node, session.lane, memoryview(data))
            else:
                far.driver.on_answer(near.node, session.lane, memoryview(data))
        except WireError as error:
            raise AssertionError(f"a message between nodes does not decode: {error}") from error


def only_votes(data: bytes) -> bool:
    """Whether a message contains only votes, which may arrive late or twice. Heartbeats depend on the order of their session."""
    batch = decode_batch(memoryview(data))[1]
    return not batch.beat and not batch.news and all(message.type in VOTES for _, message in batch.messages)


class Port:
    """One node's view of the network: `raft.api.Network`. Snapshots are sent in another way (`tests.simulation.snapshots`)."""

    def __init__(self, network: SimNetwork, node: int) -> None:
        self._network = network
        self._node = node

    def send_request(self, peer: int, lane: Lane, parts: Sequence[Any]) -> bool:
        session = self._network.sessions.get((self._node, peer, lane))
        return session is not None and self._network.carry(session, 0, b"".join(parts))

    def send_answer(self, peer: int, lane: Lane, parts: Sequence[Any]) -> bool:
        session = self._network.accepted.get((peer, self._node, lane))
        return session is not None and self._network.carry(session, 1, b"".join(parts))

    def end_incoming(self, peer: int, lane: Lane) -> None:
        session = self._network.accepted.get((peer, self._node, lane))
        if session is not None:
            self._network.close(session, "ended")

    def ready(self, peer: int, lane: Lane, outgoing: bool) -> bool:
        network = self._network
        if outgoing:
            session = network.sessions.get((self._node, peer, lane))
            return session is None or network.ready(session, 0)
        session = network.accepted.get((peer, self._node, lane))
        return session is None or network.ready(session, 1)

    def send_snapshot(self, peer: int, group: Any, index: int, term: int, done: Callable[[bool], None]) -> None:
        done(False)
