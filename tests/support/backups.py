"""Real logs, rounds and collections around a bucket in memory, without nodes and in virtual time."""

import asyncio
import random
from types import SimpleNamespace

from crc32c import crc32c

from broker.backup.archive import Archive
from broker.backup.checking import Checker
from broker.backup.collecting import Collector
from broker.backup.keeping import collection_pause_ms
from broker.backup.rounds import RoundContext, Rounds
from broker.backup.source import Source
from broker.coordinator.transactions.gate import CommitGate
from broker.io.ages import Ages
from broker.metadata.builder import topic_image
from broker.metadata.image import MetadataImage
from broker.metadata.records import PartitionSpec, TopicCreated
from broker.partition.partition import Partition, PartitionContext, TopicConfig
from broker.partition.state import LogStart, encode_command
from broker.remote.limits import DEFAULT_LIMITS
from broker.remote.pins import Pins
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from raft.core.membership import encode, simple
from tests.support.buckets import MemoryBucket, requests_to, store_of
from tests.support.memory_filesystem import MemoryFileSystem
from tests.support.restored import SMALL, restored
from wal.entry import Entry, EntryKind
from wal.logs.store import WalStore

DAY_MS = 86_400_000
KEPT_MS = DEFAULT_LIMITS.backup.kept_ms


class Leader:
    """A partition that always says that it leads."""

    def __init__(self, log, segment_bytes):
        self.partition = Partition("t", log.partition, log.group_id[:16], PartitionContext(None, lambda: 1, lambda: False))
        self.configure(TopicConfig.parse({}, None, segment_bytes))
        self.attach(SimpleNamespace(log=log, term=1, applied_index=0, read=lambda job, done: done(job.run())))
        log.capture_state = self.capture

    def __getattr__(self, name):
        return getattr(self.partition, name)

    def leadership(self):
        return True, True


class World:
    """Replicas with different segment sizes. `model`: the values of each partition by offset."""

    def __init__(self, partitions, nodes=1, limits=DEFAULT_LIMITS, keep_ms=KEPT_MS, segment_bytes=8192):
        self.limits = limits
        self.keep_ms = keep_ms
        self.in_use = set()
        self.collect_ms = 0
        self.clock = SimpleNamespace(now_ms=lambda: self.now_ms, call_later=lambda *_: None)
        self.pins = Pins(None, self.clock)
        topic = topic_image(TopicCreated("t", b"t" * 16, (PartitionSpec((1,)),) * partitions))
        self.image = MetadataImage(1, "ab" * 16, topics={"t": topic})
        self.bucket, self.now_ms, self.random = MemoryBucket(), 0, random.Random(0)
        self.archive, self.term = Archive(self.bucket), 1
        self.groups = [one.group_id for one in topic.partitions]
        self.model = {group: {} for group in self.groups}
        self.stores = [WalStore.open(MemoryFileSystem(self.random), "data", SMALL, wall_ms=lambda: 1) for _ in range(nodes)]
        self.replicas = [
            {group: Leader(store.create_group(group, "t", encode(simple([1]))), segment_bytes << node) for group in self.groups}
            for node, store in enumerate(self.stores)
        ]
        self.sources = [self.source(replicas, self.bucket) for replicas in self.replicas]
        self.rounds = [self.elect(node) for node in range(nodes)]

    def new_id(self):
        return self.random.randbytes(16)

    def source(self, replicas, bucket, owner=None):
        transactions = SimpleNamespace(gate=CommitGate(self.clock), commit_standings=dict)
        return Source(replicas, transactions, store_of(bucket, self.limits, owner), self.pins, self.clock, self.new_id)

    def elect(self, node):
        def call(broker, payload, _timeout_ms):
            return self.sources[broker].answer(0, payload)

        store = store_of(self.bucket, self.limits)
        self.collector = Collector(store, requests_to(self.bucket).download, lambda: self.in_use)
        return Rounds(RoundContext(store, lambda: self.image, lambda: [node], call, lambda: self.now_ms, self.new_id, keep_ms=self.keep_ms))

    def append(self, group, kind, payload):
        for replicas in self.replicas:
            log = replicas[group].group.log
            entry = Entry(
                self.term, log.last_index + 1, kind, (payload,), len(payload), crc32c(payload), log.next_offset, int(kind == EntryKind.DATA)
            )
            log.append([entry])
            log.advance_commit(entry.index)
            replicas[group].apply([entry])
            replicas[group].group.applied_index = entry.index

    def produce(self, group, value):
        offset = self.replicas[0][group].high_watermark
        self.append(group, EntryKind.DATA, offset.to_bytes(8) + build_batch([Record(0, 1, b"key", value)])[8:])
        self.model[group][offset] = value

    def delete(self, group, below):
        self.append(group, EntryKind.COMMAND, encode_command(LogStart(below)))
        self.model[group] = {offset: value for offset, value in self.model[group].items() if offset >= below}

    def write(self):
        for store in self.stores:
            while job := store.next_flush() or store.next_background():
                job.run()
                job.complete()

    def save(self, node=0, after_ms=1, requested=False):
        """A round, and a collection if a node would begin one."""
        self.now_ms += after_ms
        rounds = self.rounds[node]
        before = rounds.last
        asyncio.run(rounds.run(requested))
        if rounds.last is not before and self.now_ms >= self.collect_ms:
            self.collect_ms = self.now_ms + collection_pause_ms(self.keep_ms, self.limits.backup)
            asyncio.run(self.collector.collect(rounds.last, Ages(rounds.last.time_ms)))

    def checker(self, node=0):
        return Checker(store_of(self.bucket, self.limits), requests_to(self.bucket).download, self.rounds[node], bytes.hex)

    def restored(self):
        return restored(self.archive).records

    def close(self):
        for store in self.stores:
            store._close_files()


def verified(world):
    errors, after = [], ""
    while True:
        step = asyncio.run(world.rounds[0].verify(after))
        errors += step.errors
        if not (after := step.next):
            return errors
