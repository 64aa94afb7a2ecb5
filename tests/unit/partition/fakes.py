"""A Raft group and its log in memory. The test does the steps of driver and disk one by one."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import crc32c

from broker.partition.api import AppendResult, ReadResult
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition, PartitionContext
from broker.partition.read_cache import ReadCache
from broker.partition.rolling import ENTRY_OVERHEAD_BYTES
from broker.partition.verification import Verify
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from raft.api import Proposal, ReplicaStatus
from tests.support.clock import ManualClock
from wal.api import AppliedState, SegmentSummary
from wal.entry import Entry, EntryKind, GroupId, group_id

TOPIC_ID = b"t" * 16


class FakeReadJob:
    def __init__(self, found: Sequence[Entry]) -> None:
        self._found = found
        self.entries: list[Entry] = []

    def run(self) -> None:
        for entry in self._found:
            copy = Entry(
                entry.term, entry.index, entry.kind, (entry.payload(),), entry.size, entry.payload_crc, entry.base_offset, entry.record_count
            )
            self.entries.append(copy)


def _joined(entries: Sequence[Entry]) -> Entry:
    first = entries[0]
    if len(entries) == 1:
        return first
    payload = b"".join(entry.payload() for entry in entries)
    return Entry(first.term, first.index, first.kind, (payload,), len(payload), 0, first.base_offset, sum(entry.record_count for entry in entries))


class FakeLog:
    """Entries from index 1. Those below `memory_from` are only "on disk".

    `starts`: the states with which segments begin, and when. `written_index`: no segment can begin before it.
    """

    def __init__(self, wall_time_ms: Callable[[], int] = lambda: 0) -> None:
        self._wall_time_ms = wall_time_ms
        self.created_ms = wall_time_ms()
        self.starts: list[tuple[AppliedState, int]] = []
        self.written_index = 0
        self.start_offset = 0
        self.delete_delay_ms = 0
        self.quarantined = ""
        self.group_id: GroupId = group_id(TOPIC_ID, 0)
        self.all: list[Entry] = []
        self.first_index = 1
        self.joined_together = 1  # entries that a joined read returns as one; all must be DATA
        self.memory_from = 1
        self.flushed_index = 0

    @property
    def last_index(self) -> int:
        return len(self.all)

    @property
    def next_offset(self) -> int:
        return self.all[-1].base_offset + self.all[-1].record_count if self.all else 0

    @property
    def size_bytes(self) -> int:
        return sum(entry.size for entry in self.all)

    def add(self, term: int, proposal: Proposal) -> Entry:
        kind, chunks, size, crc, count = proposal
        entry = Entry(term, self.last_index + 1, kind, tuple(chunks), size, crc, self.next_offset, count)
        self.all.append(entry)
        return entry

    def truncate(self, index: int) -> None:
        del self.all[index - 1 :]
        self.flushed_index = min(self.flushed_index, self.last_index)

    def start_segment(self, state: AppliedState) -> bool:
        last = self.starts[-1][0].index if self.starts else 0
        if state.index < max(self.written_index, last):
            return False
        if state.index > last:
            self.starts.append((state, self._wall_time_ms()))
        return True

    def segments(self) -> list[SegmentSummary]:
        found: list[SegmentSummary] = []
        begins = [(0, 0, self.created_ms), *((state.index, len(state.data), created_ms) for state, created_ms in self.starts)]
        for number, (begin, state_bytes, created_ms) in enumerate(begins):
            end = begins[number + 1][0] if number + 1 < len(begins) else self.last_index
            entries = self.all[begin:end]
            size = state_bytes + sum(entry.size + ENTRY_OVERHEAD_BYTES for entry in entries)
            newest = max((entry.max_timestamp for entry in entries), default=-1)
            first = entries[0].base_offset if entries else self.next_offset
            last = entries[-1].base_offset + entries[-1].record_count if entries else first
            found.append(SegmentSummary(number + 1, begin + 1, first, last, size, newest, created_ms, state_bytes))
        return found

    def release(self, offset: int) -> None:
        assert offset <= self.next_offset
        self.start_offset = max(self.start_offset, offset)

    def term_runs(self) -> list[tuple[int, int, int]]:
        runs: list[tuple[int, int, int]] = []
        for entry in self.all:
            if not runs or runs[-1][0] != entry.term:
                runs.append((entry.term, entry.index, entry.base_offset))
        return runs

    def _bounded(self, low: int, max_bytes: int) -> list[Entry]:
        found: list[Entry] = []
        size = 0
        for entry in self.all[low - 1 :]:
            if found and size + entry.size > max_bytes:
                break
            found.append(entry)
            size += entry.size
        return found

    def memory_slice(self, low: int, max_bytes: int) -> list[Entry] | None:
        return None if low < self.memory_from else self._bounded(low, max_bytes)

    def _holder(self, offset: int) -> int | None:
        return next((e.index for e in self.all if e.base_offset <= offset < e.base_offset + e.record_count), None)

    def index_of_offset(self, offset: int) -> int | None:
        index = self._holder(offset)
        return index if index is not None and index >= self.memory_from else None

    def read_job(self, low: int, max_bytes: int, for_client: bool = False) -> FakeReadJob:
        return FakeReadJob(self._bounded(low, max_bytes))

    def read_job_at_offset(self, offset: int, max_bytes: int, joined: bool = False) -> FakeReadJob:
        index = self._holder(offset)
        entries = self._bounded(index, max_bytes) if index is not None else []
        step = self.joined_together if joined else 1
        return FakeReadJob([_joined(entries[start : start + step]) for start in range(0, len(entries), step)])

    def read_job_at_timestamp(self, timestamp_ms: int) -> FakeReadJob:
        """An exact time index for the entries on disk, with one entry per piece."""
        on_disk = self.all[: self.memory_from - 1]
        return FakeReadJob(next(([e] for e in on_disk if e.max_timestamp >= timestamp_ms), ()))


class FakeGroup:
    """Broker 1 leads the brokers 2 and 3 by default. `refusing`: the group accepts no proposals."""

    def __init__(self, voters: Sequence[int] = (1, 2, 3), wall_time_ms: Callable[[], int] = lambda: 0) -> None:
        self.group_id = group_id(TOPIC_ID, 0)
        self.log = FakeLog(wall_time_ms)
        self.term = 0
        self.leader = 0
        self.serving = False
        self.commit_index = 0
        self.applied_index = 0
        self.lease = True
        self.hears_leader = True
        self.eager_commit = False
        self.dirty = False
        self.refusing = False
        self.has_successor = False
        self.voters = voters
        self.match: dict[int, int] = dict.fromkeys(voters, 0)
        self.at_end: dict[int, int] = dict.fromkeys(voters, -1)
        self.delayed: list[Callable[[], None]] | None = None
        self.disk_reads = 0

    def mark_dirty(self) -> None:
        self.dirty = True

    def lease_valid(self) -> bool:
        return self.serving and self.lease

    def read_index(self, done) -> None:
        done(self.log.last_index if self.lease_valid() and not self.has_successor else -1)

    def follows_leader(self) -> bool:
        return self.hears_leader and not self.serving

    def current_followers(self) -> list[int]:
        return [node for node in self.voters if node != self.leader and self.match[node] >= self.log.last_index]

    def hasten_commits(self, eager: bool) -> None:
        self.eager_commit = eager

    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    def replicas(self) -> list[ReplicaStatus]:
        return [ReplicaStatus(n, True, self.log.flushed_index if n == self.leader else self.match[n], 0, self.at_end[n]) for n in self.voters]

    def read(self, job: FakeReadJob, done: Callable[[BaseException | None], None]) -> None:
        self.disk_reads += 1

        def finish() -> None:
            job.run()
            done(None)

        if self.delayed is None:
            finish()
        else:
            self.delayed.append(finish)


class Replica:
    """A partition with its fake group, and the steps of the driver."""

    def __init__(self, config: TopicConfig | None = None, voters: Sequence[int] = (1, 2, 3)) -> None:
        self.clock = ManualClock(1_000, timers_allowed=False)
        self.wall_ms = 1_700_000_000_000
        self.full = False
        self.pending_reported = 0
        self.read_cache = ReadCache(1 << 20)
        self.group = FakeGroup(voters, lambda: self.wall_ms)
        self.checks_wanted = 0
        self.outage_number = 0
        self.partition = self.make_partition()
        self.partition.configure(config or TopicConfig())

    def make_partition(self) -> Partition:
        context = PartitionContext(
            clock=self.clock,
            wall_time_ms=lambda: self.wall_ms,
            disk_full=lambda: self.full,
            pending_bytes_changed=self._pending,
            node_id=1,
            read_cache=self.read_cache,
            verify=self.verify,
            check_retention=self._check,
            outage_number=lambda: self.outage_number,
        )
        partition = Partition("topic", 0, TOPIC_ID, context)
        partition.attach(self.group)  # type: ignore[arg-type]
        return partition

    verify: Verify | None = None
    """The coordinator of transactions; None = none is accepted."""

    def _check(self, group_id: GroupId) -> None:
        assert group_id == self.group.group_id
        self.checks_wanted += 1

    def _pending(self, delta: int) -> None:
        self.pending_reported += delta

    def lead(self, term: int = 1) -> None:
        group = self.group
        group.term, group.leader = term, 1
        group.log.add(term, Proposal(EntryKind.NOOP, (), 0, 0, 0))
        self.flush()
        self.commit()
        group.serving = True
        self.partition.on_leadership(True)

    def depose(self, term: int, leader: int = 2) -> None:
        self.group.term, self.group.leader = term, leader
        was, self.group.serving = self.group.serving, False
        if was:
            self.partition.on_leadership(False)
        self.partition.on_leader_change(leader, term)

    def collect(self, max_bytes: int = 16 << 20) -> list[Entry]:
        made: list[Entry] = []
        while self.group.dirty:
            self.group.dirty = False
            proposal = self.partition.collect(max_bytes)
            if proposal is not None and not self.group.refusing:
                assert proposal.size == sum(len(c) for c in proposal.chunks)
                assert proposal.payload_crc == crc32c.crc32c(b"".join(proposal.chunks))
                made.append(self.group.log.add(self.group.term, proposal))
        return made

    def flush(self) -> None:
        self.group.log.flushed_index = self.group.log.last_index
        self.partition.on_flushed()

    def commit(self, index: int | None = None) -> None:
        group = self.group
        index = group.log.last_index if index is None else index
        group.commit_index = max(group.commit_index, index)
        entries = group.log.all[group.applied_index : index]
        if entries:
            self.partition.apply(entries)
            group.applied_index = index

    def follow(self, entries: Sequence[Entry]) -> None:
        """Apply entries as a follower: the same bytes, in one chunk, as they arrive over the network."""
        for e in entries:
            self.group.log.all.append(Entry(e.term, e.index, e.kind, (e.payload(),), e.size, e.payload_crc, e.base_offset, e.record_count))

    def append(self, records: bytes | bytearray, acks: int = -1, connection: str = "", is_first: bool = False) -> list[AppendResult]:
        answers: list[AppendResult] = []
        self.partition.append(memoryview(bytearray(records)), acks, answers.append, connection, is_first)
        return answers

    def produce(self, records: bytes | bytearray) -> AppendResult:
        """Append, replicate and commit."""
        answers = self.append(records)
        self.collect()
        self.flush()
        self.commit()
        assert len(answers) == 1
        return answers[0]

    def read(self, offset: int, max_bytes: int = 1 << 20, epoch: int = -1, min_one: bool = True) -> ReadResult:
        answers: list[ReadResult] = []
        self.partition.read(offset, max_bytes, epoch, False, min_one, answers.append)
        assert len(answers) == 1
        return answers[0]

    def list_offset(self, timestamp: int, epoch: int = -1) -> tuple[ErrorCode, int, int, int]:
        answers: list[tuple[ErrorCode, int, int, int]] = []
        self.partition.list_offset(timestamp, epoch, False, lambda *found: answers.append(found))
        assert len(answers) == 1
        return answers[0]


def batch(
    count: int = 1, timestamp: int = 1_700_000_000_000, codec: int = 0, producer: tuple[int, int, int] = (-1, -1, -1), size: int = 10
) -> bytearray:
    """Build a batch as a client sends it. Record i has timestamp + i."""
    return build_batch([Record(0, timestamp + i, b"k", b"v" * size) for i in range(count)], codec, producer)


def idempotent(sequence: int, count: int = 1, producer_id: int = 7, epoch: int = 0) -> bytearray:
    return batch(count, producer=(producer_id, epoch, sequence))
