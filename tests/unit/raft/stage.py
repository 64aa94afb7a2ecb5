"""A driver with a real log on a disk in memory. The test controls the clock, the flushes, and the messages of the peers 2 and 3."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from crc32c import crc32c

from chronik._base.errors import WalError
from raft.api import Lane, Proposal
from raft.core.core import Role
from raft.core.membership import encode, simple
from raft.core.message import CONTROL_TYPES, Message, MessageType
from raft.driver import Driver, DriverSettings, World
from raft.group import RaftGroup
from raft.peer import Timing
from raft.wire import Batch, NodeIdentity, decode_batch, encode_batch
from tests.support.clock import ManualClock
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.raft.core.cluster import show
from tests.unit.wal.helpers import SMALL
from wal.api import AppliedState
from wal.entry import Buffer, Entry, EntryKind, GroupId, group_id
from wal.logs.store import WalStore
from wal.settings import WalSettings

CLUSTER = b"c" * 16
GROUP = group_id(b"t" * 16, 0)
DEPOSED = Message(MessageType.VOTE, 3, 1, 9, 100, 9, transfer=True)
"""A vote request of a newer term, from a candidate with a longer log."""
TIMING = Timing()


class Disk:
    """A flush waits for `Stage.flush`; other jobs run in the next turn."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock
        self.flushes: list[tuple[Any, Callable[[BaseException | None], None]]] = []

    def submit_flush(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        self.flushes.append((job, done))

    def submit_background(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        def run() -> None:
            try:
                job.run()
            except (OSError, WalError) as error:
                done(error)
            else:
                done(None)

        self._clock.call_soon(run)

    submit_read = submit_catch_up = submit_background


class Network:
    """Records the sent messages by peer, and the sessions that were ended."""

    def __init__(self) -> None:
        self.sent: dict[int, list[Batch]] = {}
        self.ended: list[tuple[int, Lane]] = []

    def send_request(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        self.sent.setdefault(peer, []).append(decode_batch(memoryview(b"".join(parts)))[1])
        return True

    def send_answer(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        return self.send_request(peer, lane, parts)

    def ready(self, peer: int, lane: Lane, outgoing: bool) -> bool:
        return True

    def end_incoming(self, peer: int, lane: Lane) -> None:
        self.ended.append((peer, lane))

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        raise AssertionError("not needed here")


class Machine:
    """A state machine of strings. Each item of `waiting` is proposed as a separate entry."""

    apply_bytes_max = 8 << 20

    def __init__(self) -> None:
        self.waiting: list[bytes] = []
        self.applied: list[bytes] = []
        self.leads = False

    def collect(self, max_bytes: int) -> Proposal | None:
        if not self.waiting:
            return None
        payload = self.waiting.pop(0)
        return Proposal(EntryKind.DATA, (payload,), len(payload), crc32c(payload), 1)

    def apply(self, entries: Sequence[Entry]) -> None:
        self.applied += [entry.payload() for entry in entries if entry.kind == EntryKind.DATA]

    def on_leadership(self, leader: bool) -> None:
        self.leads = leader

    def on_leader_change(self, leader_node: int, term: int) -> None: ...

    def on_flushed(self) -> None: ...

    def on_progress(self) -> None: ...

    def restore(self, state: AppliedState | None) -> int:
        return 0

    def capture(self) -> AppliedState | None:
        return None


class Events:
    def __init__(self) -> None:
        self.fatals: list[BaseException] = []
        self.snapshots_needed: list[int] = []
        self.silence: list[tuple[int, bool]] = []

    def on_fatal(self, error: BaseException) -> None:
        self.fatals.append(error)

    def on_snapshot_needed(self, group: object, replica: int, index: int, term: int) -> None:
        self.snapshots_needed.append(replica)

    def on_peer_silent(self, peer: int, silent: bool) -> None:
        self.silence.append((peer, silent))

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *_: None


class Stage:
    """Node 1 of the voters 1, 2, 3, connected to both peers on both lanes."""

    def __init__(self, settings: DriverSettings | None = None, wal: WalSettings = SMALL) -> None:
        self.clock, self.network, self.machine, self.events = ManualClock(), Network(), Machine(), Events()
        self.disk = Disk(self.clock)
        fs = MemoryFileSystem(Random(1))
        fs.mkdir("/")
        self.store = WalStore.open(fs, "/d", wal)
        world = World(self.clock, self.disk, self.network, Random(1))
        self.driver = Driver(NodeIdentity(CLUSTER, 1, 1), self.store, world, settings or DriverSettings(), self.events)
        self.driver.set_peers({1, 2, 3})
        self.owner = self.events
        self.log = self.store.create_group(GROUP, "t", encode(simple((1, 2, 3))))
        self.group = self.driver.open_group(self.log, self.machine, 1, self.owner)
        self.core = self.group.core
        self.driver.start()
        for peer in (2, 3):
            for lane in Lane:
                for outgoing in (True, False):
                    self.driver.on_session_open(peer, lane, outgoing, 1)
        self.settle()

    def open(self, number: int, voters: Sequence[int] = (1, 2, 3)) -> RaftGroup:
        """Open another group, with its own state machine."""
        log = self.store.create_group(group_id(b"t" * 16, number), "t", encode(simple(voters)))
        return self.driver.open_group(log, Machine(), 1, self.owner)

    # Messages, flushes and time

    def turn(self) -> None:
        """Run all callbacks that are due."""
        self.clock.turn()
        assert not self.events.fatals, self.events.fatals

    def flush(self) -> None:
        """Finish the running flush, then run a turn."""
        (job, done), *self.disk.flushes = self.disk.flushes
        job.run()
        done(None)
        self.turn()

    def settle(self) -> None:
        self.turn()
        while self.disk.flushes:
            self.flush()

    def advance(self, milliseconds: int) -> None:
        self.clock.advance(milliseconds)
        assert not self.events.fatals, self.events.fatals

    def clock_until(self, reached: Callable[[], bool], milliseconds: int) -> None:
        """Let time pass until `reached()`, at most `milliseconds`."""
        end = self.clock.now + milliseconds
        while not reached() and self.clock.now < end:
            self.advance(10)

    def answer_beats(self, milliseconds: int, *peers: int) -> None:
        """Let time pass, while these peers respond to each heartbeat."""
        for _ in range(milliseconds // 20):
            self.advance(20)
            for peer in peers:
                self.respond(peer, beat=self.driver.peers[peer].beat)
            self.turn()

    def receive(self, peer: int, *messages: Message, beat: int = 0, number: int = 0) -> None:
        """Receive messages on the sessions that the peer opened. `number`: number of the data message."""
        for lane, data in self._lanes(peer, messages, beat, number):
            self.driver.on_request(peer, lane, data)

    def respond(self, peer: int, *messages: Message, beat: int = 0, group: GroupId = GROUP) -> None:
        """Receive responses on our sessions. The peer has flushed all data that it got."""
        for lane, data in self._lanes(peer, messages, beat, self.driver.peers[peer].data_sent, group):
            self.driver.on_answer(peer, lane, data)

    def _lanes(self, peer: int, messages: Sequence[Message], beat: int, flushed: int, group: GroupId = GROUP) -> list[tuple[Lane, memoryview]]:
        found = []
        for lane, number in ((Lane.CONTROL, beat), (Lane.DATA, flushed)):
            some = [(group, message) for message in messages if (message.type in CONTROL_TYPES) == (lane == Lane.CONTROL)]
            if some or (lane == Lane.CONTROL and beat):
                found.append((lane, memoryview(b"".join(encode_batch(NodeIdentity(CLUSTER, peer, 1), Batch(some, number, []))))))
        return found

    def beat(self, peer: int, number: int) -> None:
        """Receive a heartbeat of the peer, then run turns and flushes."""
        self.driver.on_request(peer, Lane.CONTROL, memoryview(b"".join(encode_batch(NodeIdentity(CLUSTER, peer, 1), Batch([], number)))))
        self.settle()

    def batches(self, peer: int) -> list[Batch]:
        """The messages sent to the peer since the last call."""
        return self.network.sent.pop(peer, [])

    def sent_to(self, peer: int) -> list[str]:
        """The same as text, one line per message."""
        return [show(message) for batch in self.batches(peer) for _, message in batch.messages]

    # Shortcuts

    def lead(self, group: RaftGroup | None = None) -> None:
        """Win an election in the next term with the vote of 2, and serve. 3 has not responded."""
        group = group or self.group
        core, group_id = group.core, group.group_id
        core.campaign()
        group.touch()
        self.turn()
        term = core.term + 1
        self.respond(2, Message(MessageType.PRE_VOTE_RESPONSE, 2, 1, term), group=group_id)
        self.settle()
        self.respond(2, Message(MessageType.VOTE_RESPONSE, 2, 1, term), group=group_id)
        self.settle()
        self.respond(2, Message(MessageType.HEARTBEAT_RESPONSE, 2, 1, term), beat=self.driver.peers[2].beat, group=group_id)
        self.respond(2, Message(MessageType.APPEND_RESPONSE, 2, 1, term, group.log.last_index, term), group=group_id)
        self.settle()
        assert core.role == Role.LEADER and group.serving
        self.network.sent.clear()

    def acknowledge(self, peer: int, index: int = 0) -> None:
        """The peer acknowledges all entries (or those up to `index`)."""
        index = index or self.log.last_index
        self.respond(peer, Message(MessageType.APPEND_RESPONSE, peer, 1, self.core.term, index, self.core.term))
        self.settle()

    def propose(self, *payloads: bytes) -> None:
        for payload in payloads:
            self.machine.waiting.append(payload)
            self.group.mark_dirty()
            self.turn()


def follow(stage: Stage, milliseconds: int) -> None:
    stage.receive(2, Message(MessageType.HEARTBEAT, 2, 1, 1), beat=1)
    for elapsed_ms in range(milliseconds):
        if elapsed_ms % TIMING.beat_interval == 0:
            stage.respond(3, beat=stage.driver.peers[3].beat)
            stage.beat(2, 2 + elapsed_ms)
        stage.advance(1)
