"""Reads from segments: efficiency of sequential reads, and errors of the disk."""

from __future__ import annotations

from itertools import count
from random import Random

import pytest

from chronik._base.errors import DamageError
from tests.support.memory_filesystem import MemoryFile, MemoryFileSystem
from tests.unit.wal.helpers import GROUP, add, open_store, settle, write
from wal.api import READ_ENTRIES_MAX
from wal.logs.group_log import GroupLog
from wal.logs.store import WalStore
from wal.segments.read_job import UNREADABLE_PAUSE_MS, UNREADABLE_TRIES
from wal.settings import WalSettings

LARGE = WalSettings(
    journal_file_bytes=8 << 20,
    segment_bytes=16 << 20,
    segment_piece_bytes=256 << 10,
    segment_piece_bytes_max=4 << 20,
    cache_bytes=0,
    reserve_bytes=0,
)


def written_log(sizes: list[int]) -> tuple[WalStore, GroupLog, int]:
    """A store with one log in segments; entries of `sizes` bytes and two records each. Returns also the sum of the sizes."""
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs, LARGE)
    log = store.create_group(GROUP, "topic", b"voters")
    for size in sizes:
        write(store, log, 1, size)
    store = reopened(store, fs)
    return store, store.groups[GROUP], sum(sizes)


def reopened(store: WalStore, fs: MemoryFileSystem) -> WalStore:
    """Move all entries to segments and drop all caches."""
    for log in store.groups.values():
        if log.writable_bytes:
            store.queue_write_behind(log)
    settle(store)
    store.close()
    again = open_store(fs, LARGE)
    settle(again)
    return again


@pytest.mark.parametrize(
    ("sizes", "at_most"),
    [
        ([700_000] * 12, 1.05),
        ([1_200_000] * 8, 1.05),
        ([100_000] * 60, 1.15),
        ([2_000] * 1500, 1.25),
    ],
    ids=["0.7 MB", "1.2 MB", "100 KB", "2 KB"],
)
def test_sequential_reads_read_each_byte_about_once(sizes: list[int], at_most: float, monkeypatch: pytest.MonkeyPatch) -> None:
    _, log, total = written_log(sizes)
    read = 0
    pread = MemoryFile.pread

    def counted(self: MemoryFile, size: int, position: int) -> bytes:
        nonlocal read
        data = pread(self, size, position)
        read += len(data)
        return data

    monkeypatch.setattr(MemoryFile, "pread", counted)
    offset = handed_out = 0
    while offset < log.next_offset and log.index_of_offset(offset) is None:
        job = log.read_job_at_offset(offset, 1_000_000)
        job.run()
        assert job.entries[0].base_offset == offset
        offset = job.entries[-1].base_offset + job.entries[-1].record_count
        handed_out += sum(entry.size for entry in job.entries)
    assert handed_out > 0.8 * total, "most of the log is in segments"
    assert read <= at_most * handed_out


def test_a_read_ends_with_the_entry_that_crosses_its_limit() -> None:
    _, log, _ = written_log([400_000] * 8)
    job = log.read_job_at_offset(0, 1_000_000)
    job.run()
    assert [entry.size for entry in job.entries] == [400_000] * 3


def test_cached_positions_of_a_deleted_group_are_dropped() -> None:
    store, log, _ = written_log([400_000] * 8)
    job = log.read_job_at_offset(0, 500_000)
    job.run()
    assert store.access._hints
    store.delete_group(GROUP)
    settle(store)
    assert not store.access._hints


@pytest.mark.parametrize("wrong", [4096, 5000], ids=["another entry", "inside an entry"])
def test_a_wrong_cached_position_is_ignored(wrong: int) -> None:
    store, log, _ = written_log([400_000] * 8)
    job = log.read_job_at_offset(0, 500_000)
    job.run()
    ((key, _),) = store.access._hints.items()
    store.access.remember(*key, position=wrong)
    job = log.read_job_at_offset(key[2], 1)
    job.run()
    assert job.entries[0].base_offset == key[2]


def small_log(pause_ms: int = UNREADABLE_PAUSE_MS) -> tuple[MemoryFileSystem, GroupLog, str]:
    """A log of 30 entries in one segment, and the segment's path. The clock advances by `pause_ms` whenever a read fails."""
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs, LARGE)
    log = store.create_group(GROUP, "topic", b"voters")
    add(log, 30, 1000)
    settle(store)
    log.advance_commit(30)
    store = reopened(store, fs)
    store.access.now_ms = count(0, pause_ms).__next__
    return fs, store.groups[GROUP], next(path for path in fs.paths() if path.endswith(".log"))  # type: ignore[return-value]


@pytest.mark.parametrize("size", [0, 100, 4096, 4100, 4096 + 1064, 9000, 30_000])
def test_a_truncated_segment_is_damaged(size: int) -> None:
    """The read must raise DamageError: any other error would stop the node."""
    fs, log, path = small_log()
    fs.open(path, write=True).truncate(size)
    for low in (1, 30):
        for read in (log.read_job(low, 1000), log.read_job_at_offset(2 * low - 1, 1000), log.read_job_at_timestamp(low)):
            try:
                read.run()
            except DamageError as error:
                assert path in str(error)
            else:
                assert low == 1 and size >= 4096 + 1064, "trimmed entries are not returned"


def test_temporary_read_errors_are_no_damage() -> None:
    fs, log, _ = small_log()
    for error_count in (1, UNREADABLE_TRIES - 1):
        fs.faults.read_errors = error_count
        for _ in range(error_count):
            with pytest.raises(OSError, match="injected"):
                log.read_job(1, 1000).run()
        log.read_job(1, 1000).run()


def test_permanent_read_errors_are_damage() -> None:
    fs, log, _ = small_log()
    fs.faults.read_errors = 1000
    for _ in range(UNREADABLE_TRIES - 1):
        with pytest.raises(OSError, match="injected"):
            log.read_job(1, 1000).run()
    with pytest.raises(DamageError, match="reading failed 20 times"):
        log.read_job(1, 1000).run()


def test_many_readers_of_one_place_do_not_make_a_short_fault_damage() -> None:
    """All copies may lie on the same network disk: each of them would be given up within a second."""
    fs, log, _ = small_log(pause_ms=1)
    fs.faults.read_errors = 400
    for _ in range(400):
        with pytest.raises(OSError, match="injected"):
            log.read_job_at_offset(7, 1000).run()
    log.read_job_at_offset(7, 1000).run()


def test_too_many_open_files_are_never_damage() -> None:
    fs, log, _ = small_log()
    fs.faults.open_errors = 1000
    for _ in range(2 * UNREADABLE_TRIES):
        with pytest.raises(OSError, match="injected"):
            log.read_job(1, 1000).run()


def test_a_segment_that_is_cut_in_the_trash_while_it_is_read_is_not_damaged(monkeypatch: pytest.MonkeyPatch) -> None:
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs, LARGE)
    log = store.create_group(GROUP, "topic", b"voters")
    write(store, log, 4, 100_000)
    job = log.read_job(1, 1 << 20)
    job.entries, path, original = [], "/d/wal/topic/wal_3_00000001.log", fs.open

    def opened(name: str, **options: bool) -> MemoryFile:
        file = original(name, **options)
        if fs.exists(path):
            fs.rename(path, "/d/trash/1")
            original("/d/trash/1", write=True).truncate(4096)
        return file

    monkeypatch.setattr(MemoryFileSystem, "open", lambda _, name, **options: opened(name, **options))
    job.run()
    assert not job.entries
    assert log.lost_segment() == path, "whether the log still needs it is decided on the loop thread"


def test_a_read_of_tiny_entries_ends_after_a_number_of_them() -> None:
    fs = MemoryFileSystem(Random(1))
    store = open_store(fs, LARGE)
    log = store.create_group(GROUP, "topic", b"voters")
    write(store, log, READ_ENTRIES_MAX + 10, 8)
    log = reopened(store, fs).groups[GROUP]
    for offset, found in ((0, READ_ENTRIES_MAX), (2 * READ_ENTRIES_MAX, 10)):
        job = log.read_job_at_offset(offset, 1 << 30)
        job.run()
        assert len(job.entries) == found
    first = log.last_index + 1
    add(log, READ_ENTRIES_MAX + 1, 8)
    assert len(log.memory_slice(first, 1 << 30)) == READ_ENTRIES_MAX
