"""Helpers for the tests of the log."""

from __future__ import annotations

from random import Random

from crc32c import crc32c

from tests.support.memory_filesystem import MemoryFileSystem
from wal.entry import Entry, EntryKind, GroupId, group_id
from wal.filesystem import FileSystem
from wal.journal.recovery import scan_file
from wal.logs.group_log import GroupLog
from wal.logs.store import WalStore
from wal.settings import WalSettings

SMALL = WalSettings(
    journal_file_bytes=32 << 10,
    segment_bytes=16 << 10,
    segment_piece_bytes=4 << 10,
    segment_piece_bytes_max=8 << 10,
    buffer_bytes=8 << 10,
    cache_bytes=0,
    reserve_bytes=0,
)
GROUP = group_id(bytes(range(16)), 3)


def make_entry(log: GroupLog, payload: bytes = b"payload", term: int = 1, kind: int = EntryKind.DATA, records: int = 2) -> Entry:
    """The next entry of `log`."""
    count = records if kind == EntryKind.DATA else 0
    return Entry(term, log.last_index + 1, kind, [payload[:3], payload[3:]], len(payload), crc32c(payload), log.next_offset, count)


def add(log: GroupLog, count: int = 1, size: int = 100, term: int = 1) -> None:
    for _ in range(count):
        index = log.last_index + 1
        log.append([make_entry(log, index.to_bytes(4, "big") * (size // 4), term)])


def write(store: WalStore, log: GroupLog, count: int, size: int) -> None:
    """Append, flush and commit entries, then run the background jobs. As many as fill whole pieces are in segments afterwards."""
    add(log, count, size)
    settle(store)
    log.advance_commit(log.last_index)
    settle(store)


def flush(store: WalStore) -> None:
    """Run and complete one flush."""
    job = store.next_flush()
    assert job is not None
    job.run()
    job.complete()


def settle(store: WalStore) -> None:
    """Run flushes and background jobs until none is left."""
    busy = True
    while busy:
        jobs = [store.next_flush(), store.next_background()]
        for job in jobs:
            if job is not None:
                job.run()
                job.complete()
        busy = any(job is not None for job in jobs)


def checkpoint(store: WalStore) -> None:
    """Make a checkpoint of an idle store."""
    store._checkpoints.wanted = True
    settle(store)
    assert not store._checkpoints.wanted


def damage_flush(fs: MemoryFileSystem, number: int, position: int = 70) -> None:
    """Flip a bit of flush `number`, `position` bytes after its beginning."""
    for path in fs.paths():
        if "/journal/" in path:
            data = memoryview(fs.open(path).pread(fs.size(path), 0))
            for place in scan_file(data, path, 0, 0):
                if place.header.number == number:
                    fs.flip_bit(path, place.position + position)
                    return
    raise AssertionError(f"flush {number} is not in the journal")


def open_store(fs: FileSystem, settings: WalSettings = SMALL, directory: str = "/d") -> WalStore:
    return WalStore.open(fs, directory, settings, lambda chunks: int.from_bytes(bytes(chunks[0])[:3] + b"".join(chunks)[3:4], "big"))


def new_store(group: GroupId = GROUP) -> tuple[MemoryFileSystem, WalStore, GroupLog]:
    """A store with one group whose creation is durable."""
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs)
    log = store.create_group(group, "topic", b"voters")
    while store.has_staged():
        flush(store)
    return fs, store, log


def payloads(log: GroupLog, low: int = 1) -> list[bytes]:
    found: list[bytes] = []
    while low <= log.last_index:
        job = log.read_job(low, 5000)
        job.run()
        assert job.entries[0].index == low
        found += [entry.payload() for entry in job.entries]
        low = job.entries[-1].index + 1
    return found
