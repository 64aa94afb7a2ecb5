"""Queues in topics with large batches: the memory that they take, and how often they read a batch."""

from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from broker.partition.partition import Partition
from broker.shares.base.large_reads import LargeReads
from broker.shares.delivery.sessions import IN_TURN_EVERY_MS
from broker.shares.reading import loader
from chronik._kafka.errors import ErrorCode, KafkaError
from tests.unit.shares.bench import Bench

BATCH_BYTES = 50_000
RECORDS = 10
PARTITIONS = 12
EXACT = 1
GZIP = 1


@pytest.fixture
def bench(monkeypatch):
    """One batch in each partition, on the disk. The limits are scaled down, so that it counts as large."""
    monkeypatch.setattr(loader, "LARGE_BYTES", BATCH_BYTES // 2)
    monkeypatch.setattr(loader, "WINDOWS_BYTES", BATCH_BYTES)
    bench = Bench(partitions=PARTITIONS)
    for index in range(PARTITIONS):
        bench.produce(RECORDS, value=Random(index).randbytes(BATCH_BYTES // RECORDS), index=index)
    bench.restart()
    return bench


def drain(members, after_each=lambda: None):
    """How often each record is delivered, to members that ask for two at a time."""
    delivered = Counter()
    for turn in range(PARTITIONS * RECORDS):
        member = members[turn % len(members)]
        member.fetch(partitions=range(PARTITIONS), max_records=2, share_acquire_mode=EXACT, max_wait_ms=100)
        for part in member.parts:
            for run in part.acquired_records:
                delivered.update((part.partition_index, offset) for offset in range(run.first_offset, run.last_offset + 1))
        after_each()
    return delivered


def test_few_batches_are_in_memory_and_each_record_is_delivered_once(bench):
    windows = bench.process.member.shares.context.windows
    held = []
    delivered = drain([bench.join(name) for name in "abc"], lambda: held.append(windows.used_bytes))
    assert delivered == {(index, offset): 1 for index in range(PARTITIONS) for offset in range(RECORDS)}
    assert max(held) < 5 * BATCH_BYTES


@pytest.mark.interpreted("replaces a method of Partition")
def test_small_fetches_use_a_batch_up_before_they_read_the_next(bench, monkeypatch):
    reads = Counter()
    read = Partition.read

    def counted(partition, *arguments):
        reads[partition.topic] += 1
        read(partition, *arguments)

    monkeypatch.setattr(Partition, "read", counted)
    assert len(drain([bench.join()])) == PARTITIONS * RECORDS
    assert reads["jobs"] == PARTITIONS


def test_a_slow_member_serves_its_other_partitions_before_a_large_batch_is_used_up(bench):
    member = bench.join()
    served = Counter()
    for _ in range(RECORDS):
        member.fetch(partitions=(0, 1), max_records=1, share_acquire_mode=EXACT, max_wait_ms=100)
        served.update(part.partition_index for part in member.parts if part.acquired_records)
        bench.wait(IN_TURN_EVERY_MS // 2)
    assert served[0] >= 2
    assert served[1] >= 2


@pytest.mark.interpreted("replaces a function of the loader")
def test_a_search_that_must_wait_gives_up_its_turn(bench, monkeypatch):
    refused = []

    def refuse(codec, records):
        refused.append(codec)
        raise KafkaError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, "no decompression now")

    first, second = bench.join("a"), bench.join("b")
    assert len(first.fetch(max_wait_ms=100)) == RECORDS
    bench.produce(1, value=Random(0).randbytes(BATCH_BYTES), codec=GZIP)
    monkeypatch.setattr(loader, "_expander", lambda context: refuse)
    assert not first.fetch(max_wait_ms=20)
    assert refused
    assert len(second.fetch(partitions=(1,), max_wait_ms=100)) == RECORDS


@pytest.mark.parametrize("seed", range(20))
def test_reads_take_turns_in_their_order_whoever_leaves(seed):
    random = Random(seed)
    due = []
    turns = LargeReads(SimpleNamespace(call_soon=due.append))
    waiting, running = [], []

    def start(reader):
        assert not running
        assert waiting.pop(0) == reader
        running.append(reader)

    for _ in range(200):
        reader = random.randrange(6)
        if reader in waiting or reader in running:
            (waiting if reader in waiting else running).remove(reader)
            turns.remove(reader)
        else:
            waiting.append(reader)
            turns.add(reader, lambda reader=reader: start(reader))
        if random.random() < 0.5:
            while due:
                due.pop(0)()
            assert running or not waiting
