from random import Random

import pytest

from chronik._base.errors import DiskFullError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import SMALL, add, flush, new_store, open_store, settle
from wal.api import Job
from wal.entry import group_id
from wal.logs.group_log import GroupLog
from wal.logs.jobs import WriteBehindJob
from wal.logs.store import WalStore
from wal.logs.write_behind import JOB_GROUPS
from wal.settings import WalSettings


def committed(log: GroupLog, store: WalStore) -> None:
    """Flush and commit all entries, so that they can be written behind."""
    while store.has_staged():
        flush(store)
    log.advance_commit(log.last_index)


def background(store: WalStore) -> Job | None:
    job = store.next_background()
    if job is not None:
        job.run()
        job.complete()
    return job


def test_one_job_writes_one_piece_per_group_within_its_limits():
    fs = MemoryFileSystem(Random(1))
    store = open_store(fs, WalSettings(journal_file_bytes=4 << 20, segment_piece_bytes=4096, reserve_bytes=0))
    logs = [store.create_group(group_id(bytes([9] * 16), at), f"t{at}", b"") for at in range(JOB_GROUPS + 5)]
    for log in logs:
        add(log, 5, 1000)
    while store.has_staged():
        flush(store)
    for log in logs:
        log.advance_commit(5)
    assert store.memory_bytes == 5000 * len(logs)
    background(store)
    assert [log.durable.segments.written_index for log in logs] == [5] * JOB_GROUPS + [0] * 5
    assert store.memory_bytes == 5000 * 5
    background(store)
    assert all(log.durable.segments.written_index == 5 for log in logs) and store.memory_bytes == 0
    assert store.next_background() is None


def test_entries_smaller_than_a_piece_are_not_written_yet():
    _, store, log = new_store()
    add(log, 3, 1000)
    committed(log, store)
    settle(store)
    assert log.durable.segments.written_index == 0
    add(log, 2, 1000)
    committed(log, store)
    assert background(store) is not None and log.durable.segments.written_index == 5


def many_groups(count: int, settings: WalSettings) -> tuple[WalStore, list[GroupLog]]:
    store = open_store(MemoryFileSystem(Random(1)), settings)
    return store, [store.create_group(group_id(bytes([9] * 16), at), f"t{at}", b"") for at in range(count)]


def test_short_memory_writes_incomplete_pieces():
    store, logs = many_groups(5, WalSettings(journal_file_bytes=4 << 20, segment_piece_bytes=1 << 20, memory_limit_bytes=100_000, reserve_bytes=0))
    for count, log in enumerate(logs):
        add(log, 1 + 6 * count, 1000)
        committed(log, store)
    assert store.memory_bytes == 65_000
    assert store.next_background() is None, "three quarters of the limit are not reached"
    add(logs[0], 15, 1000)
    committed(logs[0], store)
    assert background(store) is not None and store.memory_bytes < 75_000
    assert all(log.durable.segments.written_index == log.last_index for log in logs), "one job contains all groups"
    assert store.next_background() is None


def test_short_memory_writes_the_largest_groups_first():
    count = JOB_GROUPS + 6
    settings = WalSettings(journal_file_bytes=4 << 20, segment_piece_bytes=1 << 20, memory_limit_bytes=count * 1500, reserve_bytes=0)
    store, logs = many_groups(count, settings)
    small = logs[10:16]
    for log in logs:
        add(log, 1 if log in small else 2, 1000)
    for log in logs:
        committed(log, store)
    assert background(store) is not None
    assert [log for log in logs if not log.durable.segments.written_index] == small


def test_short_memory_does_not_write_uncommitted_entries():
    settings = WalSettings(journal_file_bytes=4 << 20, segment_piece_bytes=1 << 20, memory_limit_bytes=10_000, reserve_bytes=0)
    store, (log, other) = many_groups(2, settings)
    add(log, 9, 1000)
    while store.has_staged():
        flush(store)
    assert store.memory_is_short() and store.next_background() is None
    add(other, 1, 100)
    committed(other, store)
    assert background(store) is not None and other.durable.segments.written_index == 1, "even a small piece"
    assert store.next_background() is None
    log.advance_commit(9)
    assert background(store) is not None and log.durable.segments.written_index == 9
    assert not store.memory_is_short()


@pytest.mark.slow
@pytest.mark.parametrize("groups", [3, 20, 70, 200])
def test_write_behind_frees_memory_for_waiting_producers(groups: int):
    """1,000 partitions with a few records each fill the memory, and none has enough for a piece."""
    settings = WalSettings(journal_file_bytes=256 << 10, segment_piece_bytes=128 << 10, buffer_bytes=64 << 10, reserve_bytes=0)
    store, logs = many_groups(groups, settings)
    source = Random(groups)
    stopped = 0
    for _ in range(300):
        while store.memory_bytes <= settings.memory_limit and source.random() < 0.99:
            add(source.choice(logs), 1, source.randrange(4, 4000))
        short = store.memory_bytes > settings.memory_limit
        stopped += short
        settle(store)
        while any(log.committed_index < log.flushed_index for log in logs):
            for log in logs:
                log.advance_commit(log.flushed_index)
            settle(store)
        assert not store.memory_is_short() and not store.has_staged()
    assert stopped > 10


def test_a_piece_without_space_is_retried():
    fs, store, log = new_store()
    settle(store)
    add(log, 5, 1000)
    committed(log, store)
    fs.faults.free_bytes = 100
    job = store.next_background()
    assert isinstance(job, WriteBehindJob)
    with pytest.raises(DiskFullError, match="0 MiB are free, 1 MiB are needed before records are accepted again: free at least 1 MiB"):
        job.run()
    space = store.next_background()
    assert store.disk_full and log.durable.segments.resume is True and space is not None
    with pytest.raises(DiskFullError):
        space.run()
    fs.faults.free_bytes = None
    settle(store)
    assert log.durable.segments.written_index == 5 and not log.durable.segments.resume and not store.disk_full


@pytest.mark.parametrize(("cache_bytes", "count", "size"), [(16_000, 5, 1_000), (120_000, 50, 100)])
def test_written_entries_stay_in_memory_up_to_the_cache_size(cache_bytes: int, count: int, size: int):
    """Small entries take more memory than their payload."""
    fs = MemoryFileSystem(Random(1))
    store = open_store(
        fs, WalSettings(journal_file_bytes=1 << 20, segment_piece_bytes=SMALL.segment_piece_bytes, cache_bytes=cache_bytes, reserve_bytes=0)
    )
    log = store.create_group(group_id(bytes(16), 1), "topic", b"")
    for _ in range(3):
        add(log, count, size)
        committed(log, store)
        background(store)
    assert log.durable.segments.written_index == 3 * count
    assert log.memory_slice(2 * count, 1) is None and log.memory_slice(2 * count + 1, 1) is not None


def test_a_piece_replaced_by_a_snapshot_while_written_is_ignored():
    _, store, log = new_store()
    add(log, 5, 1000)
    committed(log, store)
    job = store.next_background()
    assert job is not None
    job.run()
    log.install_snapshot(20, 2, 40, b"voters")
    job.complete()
    assert log.durable.segments.written_index == 0 and store.memory_bytes == 0


def test_many_small_entries_are_written_before_their_payload_fills_a_piece():
    store, logs = many_groups(20, WalSettings(journal_file_bytes=4 << 20, overhead_bytes_max=50 * 2048, reserve_bytes=0))
    for count, writes in ((4, False), (2, False), (1, True)):
        for log in logs:
            add(log, count, 80)
            committed(log, store)
        assert (background(store) is not None) == writes
    assert store.memory_entries == store.overhead_bytes() == 0


def test_entries_that_cannot_be_written_count_up_to_twice_their_limit():
    store, (log,) = many_groups(1, WalSettings(journal_file_bytes=4 << 20, overhead_bytes_max=50_000, reserve_bytes=0))
    add(log, 1_000, 80)
    assert store.overhead_bytes() == 100_000
