"""Consumers share what was read from disk: the read cache, and reads that are still running."""

import random

import pytest

from broker.partition.disk_reads import RUNNING_MAX, SHARERS_MAX
from broker.partition.read_cache import ENTRY_OVERHEAD_BYTES, IDLE_MS, RESTING_BYTES, ReadCache
from chronik._base.errors import DamageError
from chronik._kafka.errors import ErrorCode
from tests.support.clock import ManualClock
from tests.support.examples import examples
from tests.unit.partition.fakes import FakeLog, Replica, batch
from wal.entry import Entry, EntryKind

GROUP = FakeLog().group_id
MIB = bytes(1 << 20)


def entry(offset, payload=MIB, records=1):
    return Entry(1, offset + 1, EntryKind.DATA, (payload,), len(payload), 0, offset, records)


def scan(cache, entries):
    """Returns the number of reads from disk."""
    misses = 0
    for offset in range(entries):
        if not cache.find(GROUP, offset, 1):
            cache.put(GROUP, [entry(offset)])
            misses += 1
    return misses


def test_cache_grows_only_for_repeated_reads_and_shrinks_when_idle():
    clock, changes = ManualClock(), []
    cache = ReadCache(2 * RESTING_BYTES, changes.append, clock)
    assert scan(cache, 100) == 100 and cache.size_bytes <= RESTING_BYTES
    assert scan(cache, 100) < 40
    for _ in range(3):
        clock.advance(IDLE_MS)
        assert scan(cache, 100) == 0
    scan(cache, 300)
    scan(cache, 300)
    assert RESTING_BYTES < cache.size_bytes <= cache.max_bytes
    clock.advance(IDLE_MS)
    clock.advance(IDLE_MS)
    assert sum(changes) == cache.size_bytes <= RESTING_BYTES


def test_a_shared_buffer_is_counted_once_and_in_full():
    cache = ReadCache()
    cache.put(GROUP, [entry(offset, memoryview(MIB)[:40]) for offset in range(3)])
    assert cache.size_bytes == len(MIB) + 3 * ENTRY_OVERHEAD_BYTES


def test_an_entry_larger_than_the_cache_evicts_nothing():
    cache = ReadCache(len(MIB))
    cache.put(GROUP, [entry(0, b"a")])
    cache.put(GROUP, [entry(1)])
    assert len(cache.find(GROUP, 0, 100)) == 1


def test_the_entry_of_a_slow_consumer_stays_beside_a_fast_one():
    cache = ReadCache(4 << 20)
    cache.put(GROUP, [entry(0, records=5)])
    for offset in range(10, 30):
        cache.put(GROUP, [entry(offset)])
        assert cache.find(GROUP, 2, 100)


@pytest.mark.parametrize("joined_together", [1, 3])
@pytest.mark.parametrize("seed", range(examples(5)))
def test_any_sequence_of_reads_returns_the_bytes_of_the_log(seed, joined_together):
    chance, replica = random.Random(seed), Replica()
    replica.lead()
    for _ in range(40):
        for _ in range(chance.randint(1, 4)):
            replica.append(batch(chance.randint(1, 3), size=chance.choice([10, 20_000])))
        replica.collect()
        replica.commit()
    expected = [replica.read(offset, 1 << 30).chunks for offset in range(replica.partition.high_watermark)]
    replica.group.log.memory_from = replica.group.log.last_index - 2
    replica.group.log.joined_together = joined_together
    for _ in range(200):
        offset, max_bytes = chance.randrange(len(expected)), chance.choice([70_000, 200_000, 600_000])
        found = b"".join(replica.read(offset, max_bytes).chunks)
        assert 0 < len(found) <= max_bytes and b"".join(expected[offset]).startswith(found)
        assert replica.read_cache.size_bytes <= replica.read_cache.max_bytes
    replica.partition.on_compacted(())
    assert replica.read_cache.size_bytes == 0


def test_joined_entries_that_overlap_in_the_cache_repeat_no_batch():
    replica = Replica()
    replica.lead()
    for _ in range(6):
        replica.produce(batch())
    expected = b"".join(replica.read(0, 1 << 20).chunks)
    replica.group.log.memory_from = replica.group.log.last_index + 1
    replica.group.log.joined_together = 4
    replica.read(2, 4 * len(batch()))
    replica.read(0, 4 * len(batch()))
    assert [(found.base_offset, found.record_count) for found in replica.read_cache.find(GROUP, 0, 1 << 20)] == [(0, 4), (2, 4)]
    assert b"".join(replica.read(0, 1 << 20).chunks) == expected


@pytest.fixture
def replica():
    replica = Replica()
    replica.lead()
    replica.produce(batch())
    replica.group.log.memory_from = replica.group.log.last_index + 1
    replica.group.delayed = []
    return replica


def start(replica, count):
    results = []
    for _ in range(count):
        replica.partition.read(0, 1000, -1, False, True, results.append)
    return results


def test_consumers_share_a_running_read_and_its_result(replica):
    replica.clock._timers_allowed = True
    results = start(replica, 5 * SHARERS_MAX)
    for finish in replica.group.delayed:
        finish()
    assert len(results) < 5 * SHARERS_MAX, "not all in one turn of the event loop"
    replica.clock.turn()
    assert [result.size for result in results + start(replica, 1)] == [len(batch())] * (5 * SHARERS_MAX + 1)
    assert replica.group.disk_reads == RUNNING_MAX


def test_an_error_of_one_consumer_leaves_no_other_waiting(replica):
    replica.partition.read(0, 1000, -1, False, True, lambda result: 1 / 0)
    results = start(replica, 1)
    with pytest.raises(ZeroDivisionError):
        replica.group.delayed[0]()
    assert results[0].size


def test_damage_fails_all_consumers_and_is_not_cached(replica):
    reads = []
    replica.group.read = lambda *read: reads.append(read)
    results = start(replica, 2)
    ((job, done),) = reads
    job.run()
    done(DamageError("wrong checksum"))
    assert [result.error for result in results] == [ErrorCode.KAFKA_STORAGE_ERROR] * 2
    assert replica.read_cache.size_bytes == 0


def test_a_read_that_a_compaction_overtakes_is_repeated(replica):
    results = start(replica, 1)
    replica.partition.on_compacted(())
    replica.group.delayed.pop()()
    assert not results and replica.read_cache.size_bytes == 0
    replica.group.delayed.pop()()
    assert results[0].size


def test_cached_records_below_the_log_start_are_not_served(replica):
    start(replica, 1)
    replica.group.delayed.pop()()
    replica.partition._marks.log_start_offset = 1
    assert replica.read_cache.size_bytes and replica.read(0).error == ErrorCode.OFFSET_OUT_OF_RANGE
