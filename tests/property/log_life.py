"""A leader and a follower on disks that can lose power, with the real partition, retention, compaction and log. There is no Raft: the test
copies entries, and an entry counts as acknowledged when its flush is complete."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

from broker.io.ages import Ages
from broker.partition.api import ReadResult
from broker.partition.config import TopicConfig
from broker.replicas.retention import Retention
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record
from tests.simulation.cleaning.ledger import Ledger, batches_of, consume
from tests.simulation.files import PowerCut, SimFileSystem
from tests.support.memory_filesystem import Keep, MemoryFileSystem
from tests.unit.replicas.compacted import GROUP, Node
from tests.unit.wal.helpers import settle
from wal.api import AppliedState
from wal.entry import Entry

HOUR = 3_600_000
TRANSACTIONAL = (4, 5)
CONFIG = TopicConfig(compacted=True, retention_ms=-1, min_cleanable_ratio=0.0, delete_retention_ms=HOUR, file_delete_delay_ms=0)


class Replica(Node):
    """Can be read, whether it leads or not."""

    def __init__(self, fs: MemoryFileSystem) -> None:
        super().__init__(fs, voters=(1, 2))

    def lead(self, term: int = 1) -> None:
        self.group.term, self.group.leader, self.group.serving = 1, 1, True

    def take(self, entries: Sequence[Entry]) -> None:
        self.group.log.append(entries)
        settle(self.store)
        self.group.log.advance_commit(self.group.log.last_index)
        self.commit()
        settle(self.store)

    def entries(self, low: int) -> list[Entry]:
        job = self.group.log.read_job(low, 1000)
        job.run()
        return job.entries

    def check(self, ledger: Ledger, wall_ms: int) -> list[Record]:
        """Compare state and records with the ledger. Returns what a consumer gets."""
        assert not self.group.log.quarantined
        ledger.check_state("the replica", self.partition)
        records: list[Record] = []
        offset, end = ledger.start_offset, self.partition.last_stable_offset
        while offset < end:
            answers: list[ReadResult] = []
            self.partition.read(offset, 1000, -1, True, True, answers.append)
            assert answers[0].error is ErrorCode.NONE and answers[0].size, f"the consumer is stuck at {offset}"
            batches = list(batches_of(b"".join(answers[0].chunks)))
            records += consume(batches, answers[0].aborted_transactions)
            assert batches[-1].end_offset > offset
            offset = batches[-1].end_offset
        ledger.check_records("the replica", records, ledger.start_offset, end, wall_ms)
        return records


class Life:
    """The public methods are the steps of a history. `replicas[0]` leads. `proposed`: its newest entry. `installed`: starts that the follower got."""

    def __init__(self, disks: Sequence[SimFileSystem]) -> None:
        self.disks = disks
        self.config = CONFIG
        self.ledger = Ledger("topic-0", CONFIG)
        self.replicas = [Replica(disk) for disk in disks]
        self.replicas[0].partition.on_leadership(True)
        self.wall_ms = self.replicas[0].wall_ms
        self.proposed: Entry | None = None
        self.installed = 0

    def run(self, step: Sequence[Any], cut: tuple[int, int, Keep] | None = None) -> None:
        """`step`: name of a method, and its arguments. `cut`: (replica, changes of its disk until power fails, what the disk keeps)."""
        for replica in self.replicas:
            replica.wall_ms = self.wall_ms
            replica.partition.configure(self.config)
        if cut is not None:
            self.disks[cut[0]].fuse = cut[1]
        try:
            getattr(self, step[0])(*step[1:])
        except PowerCut:
            assert cut is not None
        if cut is not None:
            self._restart(*cut)
        self.book(self.ledger, self.replicas[0])
        for replica in self.replicas:
            replica.check(self.ledger, self.wall_ms)

    def _restart(self, at: int, seed: int, keep: Keep) -> None:
        acknowledged = self.replicas[at].group.log.flushed_index
        self.disks[at].fuse = None
        self.disks[at].crash(Random(seed), keep)
        self.replicas[at] = Replica(self.disks[at])
        assert self.replicas[at].group.log.last_index >= acknowledged
        if at == 0:
            self.replicas[0].partition.on_leadership(True)

    def book(self, ledger: Ledger, replica: Replica) -> None:
        """Add the proposed entry to `ledger`, unless a power cut has taken it."""
        if self.proposed is not None and replica.group.log.last_index > ledger.index:
            ledger.add(self.proposed, self.wall_ms)

    def _propose(self) -> None:
        leader = self.replicas[0]
        if (proposal := leader.partition.collect(1 << 20)) is not None:
            kind, chunks, size, crc, count = proposal
            self.proposed = Entry(1, leader.group.log.last_index + 1, kind, chunks, size, crc, leader.group.log.next_offset, count)
            leader.take([self.proposed])

    def produce(self, producer: int, keys: str, codec: int) -> None:
        """One record for each letter of `keys`; a capital is a tombstone."""
        last, partition = self.ledger.last.get(producer), self.replicas[0].partition
        epoch, sequence = (last.epoch, last.sequence + len(last.records)) if last is not None else (0, 0)
        records = [Record(0, self.wall_ms, key.lower().encode(), None if key.isupper() else b"%200d" % self.ledger.index) for key in keys]
        batch = build_batch(records, codec, (producer, epoch, sequence), attributes=TRANSACTIONAL_BIT * (producer in TRANSACTIONAL))
        end_offset = partition.high_watermark + len(keys)
        partition.append_transactional(memoryview(batch), -1, "writer", True, lambda result: None)
        self._propose()
        assert partition.high_watermark == end_offset

    def end(self, producer: int, commit: bool) -> None:
        if producer in self.ledger.open:
            self.replicas[0].partition.append_marker(Marker(producer, self.ledger.last[producer].epoch + 1, 0, commit), lambda result: None)
            self._propose()

    def wait(self, ms: int) -> None:
        self.wall_ms += ms

    def configure(self, name: str, value: Any) -> None:
        """What earlier settings have allowed to remove stays removed."""
        self.config = replace(self.config, **{name: value})
        shortest_ms = min(self.config.delete_retention_ms, self.ledger.config.delete_retention_ms)
        self.ledger.config = replace(self.config, compacted=True, delete_retention_ms=shortest_ms)

    def roll(self, at: int) -> None:
        replica = self.replicas[at]
        replica.group.log.start_segment(replica.partition.capture())
        settle(replica.store)

    def compact(self, at: int) -> None:
        self.roll(at)
        self.replicas[at].removable[GROUP] = min(replica.group.log.rewritten_offset for replica in self.replicas)
        self.replicas[at].clean()

    def expire(self) -> None:
        Retention(0, lambda: Ages(self.wall_ms)).run(0, {GROUP: self.replicas[0].partition})
        expected = self._expected_start()
        self._propose()
        assert self.replicas[0].partition.log_start_offset == expected

    def _expected_start(self) -> int:
        """The model of retention: drop the oldest segment while the others are large enough, then while it is too old."""
        config, start = self.config, self.ledger.start_offset
        left = [segment for segment in self.replicas[0].partition.segments() if segment.end_offset > start and config.deletes]
        while left and 0 <= config.retention_bytes <= sum(segment.size_bytes - segment.state_bytes for segment in left[1:]):
            start = left.pop(0).end_offset
        while left and config.retention_ms >= 0:
            times = [left[0].max_timestamp, *(segment.created_ms for segment in left[1:2]), self.wall_ms]
            if self.wall_ms - next(time for time in times if time >= 0) <= config.retention_ms:
                break
            start = left.pop(0).end_offset
        return start

    def catch_up(self, reads: int) -> None:
        """The follower gets the start of the leader's log if it needs it, and the entries of up to `reads` reads."""
        leader, follower = self.replicas
        log = follower.group.log
        if log.last_index + 1 < leader.group.log.first_index:
            job = leader.group.log.start_state_job()
            job.run()
            start = job.found
            assert start is not None
            log.install_snapshot(start.index, start.term, start.next_offset, start.configuration)
            follower.partition.install(start.index, start.data)
            follower.group.applied_index = start.index
            log.start_segment(AppliedState(start.index, start.data))
            self.installed += 1
        for _ in range(reads):
            if log.last_index < leader.group.log.last_index:
                follower.take(leader.entries(log.last_index + 1))
        settle(follower.store)
