"""A leader whose compacted log is on a simulated disk."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from broker.io.ages import Ages
from broker.io.helper import Channel
from broker.partition.cleaning.helper import Helper
from broker.partition.cleaning.last_markers import LastMarkers
from broker.partition.config import TopicConfig
from broker.replicas.cleaning import RETRY_MS, Cleaning
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import markers_of
from chronik._kafka.records.reader import Record, max_timestamp, read_batches
from raft.api import Proposal, ReplicaStatus
from tests.support.clock import ManualClock
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.partition.fakes import TOPIC_ID, FakeGroup, Replica
from tests.unit.wal.helpers import SMALL, settle
from wal.entry import Entry, EntryKind, GroupId, group_id
from wal.filesystem import FileSystem
from wal.logs.group_log import GroupLog
from wal.logs.store import WalStore
from wal.segments.rewriting import WORK_DIRECTORY

GROUP = group_id(TOPIC_ID, 0)


class Group(FakeGroup):
    """A group with a log on a disk. Reads run at once, unless `held` collects them."""

    log: GroupLog  # type: ignore[assignment]

    def replicas(self) -> list[ReplicaStatus]:
        return [ReplicaStatus(node, True, 0, 0, 0) for node in self.voters]

    def read(self, job, done) -> None:  # type: ignore[no-untyped-def]
        try:
            job.run()
        except Exception as error:  # noqa: BLE001 - passed on, as by a disk thread
            done(error)
        else:
            done(None)


class Inside:
    """The helper process, as an object."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._helper = Helper(fs, lambda: None)
        self._fs = fs
        self._directory = directory
        self._answers: list[bytes] = []

    def send(self, message: bytes) -> None:
        self._answers.append(self._helper.answer(message))

    def poll(self) -> bytes | None:
        return self._answers.pop(0) if self._answers else None

    def close(self) -> None:
        assert not self._answers
        for name in self._fs.list(self._directory):
            self._fs.remove(f"{self._directory}/{name}")


class Node(Replica):
    """A leader whose log is on a disk, with its `Cleaning`."""

    start_helper: Callable[[FileSystem, str], Channel] | None = None
    """Set by tests that compact in another process. Called with the directory for its files."""

    def __init__(self, fs: MemoryFileSystem | None = None, voters: tuple[int, ...] = (1,), directory: str = "/d", **config: object) -> None:
        super().__init__(voters=voters)
        self.wall_ms = 1_700_000_000_000
        self.fs = fs or MemoryFileSystem(Random(1))
        if fs is None:
            self.fs.mkdir("/")
        self.store = WalStore.open(self.fs, directory, SMALL, max_timestamp, lambda: self.wall_ms)
        self.group = Group(voters)
        self.group.log = self.store.groups.get(GROUP) or self.store.create_group(GROUP, "topic", b"voters")  # type: ignore[assignment]
        self.verify = lambda question, done: done(ErrorCode.NONE, "")
        self.partition = self.make_partition()
        log = self.group.log
        log.capture_state = self.partition.capture
        self.group.applied_index = self.partition.restore(log.applied_state)
        self.partition.configure(TopicConfig(compacted=True, **config))  # type: ignore[arg-type]
        self.settings: dict[str, object] = {"log.cleaner.dedupe.buffer.size": 1 << 20}
        self.timers = ManualClock()
        self.removable: dict[GroupId, int] = {}
        start = None if self.start_helper is None else lambda: type(self).start_helper(self.fs, f"{directory}/{WORK_DIRECTORY}")  # type: ignore[misc]
        self.holders = frozenset(voters)
        self.last_markers: dict[GroupId, LastMarkers] = {}
        self.cleaning = Cleaning(
            self.timers, lambda: Ages(self.wall_ms), self.settings, self.removable, lambda _: self.holders, start, last_markers=self.last_markers
        )
        log.advance_commit(log.last_index)
        self.commit()
        self.lead(term=log.last_term + 1)

    def lead(self, term: int = 1) -> None:
        self.group.term, self.group.leader = term, 1
        self.add(Proposal(0, (), 0, 0, 0))
        self.group.serving = True
        self.partition.on_leadership(True)

    def add(self, proposal: Proposal) -> None:
        log = self.group.log
        kind, chunks, size, crc, count = proposal
        log.append([Entry(self.group.term, log.last_index + 1, kind, chunks, size, crc, log.next_offset, count)])
        settle(self.store)
        log.advance_commit(log.last_index)
        self.commit()
        settle(self.store)

    def commit(self, index: int | None = None) -> None:
        log, low = self.group.log, self.group.applied_index + 1
        while low <= log.last_index:
            job = log.read_job(low, 1 << 20)
            job.run()
            self.partition.apply(job.entries)
            low = job.entries[-1].index + 1
        self.group.applied_index = log.last_index

    def produce(self, *content: tuple[bytes, bytes | None]) -> None:  # type: ignore[override]
        self.partition.append(memoryview(build_batch([Record(0, self.wall_ms, key, value) for key, value in content])), 1, lambda result: None)
        self.add_pending()

    def add_pending(self) -> None:
        proposal = self.partition.collect(1 << 20)
        assert proposal is not None
        self.add(proposal)

    def markers(self) -> set[int]:
        """Offsets of the transaction markers in the log."""
        found: set[int] = set()
        low = self.group.log.first_index
        while low <= self.group.log.last_index:
            job = self.group.log.read_job(low, 1 << 20)
            job.run()
            found |= {offset for entry in job.entries if entry.kind == EntryKind.DATA for offset in markers_of(entry.chunks)}
            low = job.entries[-1].index + 1
        return found

    def roll(self) -> None:
        """Begin a new segment."""
        state = self.partition.capture()
        assert state is not None and self.group.log.start_segment(state)
        settle(self.store)

    def clean(self) -> int:
        """Run the scheduler until it finds nothing to do. Returns the number of passes."""
        before = self.cleaning.passes
        idle = 0
        while idle < 3:
            passes = self.cleaning.passes
            self.cleaning.run(self.timers.now, {GROUP: self.partition})
            self.timers.advance(RETRY_MS)
            settle(self.store)
            idle = 0 if self.cleaning.passes > passes else idle + 1
        return self.cleaning.passes - before

    def contents(self) -> list[tuple[int, bytes | None, bytes | None]]:
        found: list[tuple[int, bytes | None, bytes | None]] = []
        offset = 0
        while offset < self.partition.high_watermark:
            result = self.read(offset)
            assert result.size, offset
            data = b"".join(result.chunks)
            found += [(record.offset, record.key, record.value) for record in read_batches(data) if record.offset >= offset]
            at = 0
            while at < len(data):
                offset = int.from_bytes(data[at : at + 8], "big") + int.from_bytes(data[at + 23 : at + 27], "big") + 1
                at += 12 + int.from_bytes(data[at + 8 : at + 12], "big")
        return found


def filled(**options: object) -> Node:
    """Offsets 0 to 59 in three sealed segments, 60 to 61 in the active one. Keys a to e."""
    node = Node(**options)  # type: ignore[arg-type]
    for _ in range(3):
        for _ in range(4):
            node.produce(*((bytes((key,)), b"v") for key in b"abcde"))
        node.roll()
    node.produce((b"a", b"new"), (b"f", b"new"))
    return node
