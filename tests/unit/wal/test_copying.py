"""Reuse of journal files: entries in no segment are copied. Regression tests for faults found by the simulator."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, add, open_store
from wal.api import AppliedState
from wal.entry import Entry, EntryKind, GroupId, group_id
from wal.frame import Copy
from wal.logs.group_log import GroupLog
from wal.logs.jobs import CheckpointJob, MakeFileJob
from wal.segments.durable import DurableLog
from wal.settings import BLOCK_BYTES, WalSettings

OTHER = group_id(bytes([8] * 16), 0)
FILE_BYTES = 32 << 10


class Journal:
    """A store in which the log `busy` fills the journal and the log `slow` commits only on request."""

    def __init__(self, files: int) -> None:
        self.fs = MemoryFileSystem(Random(1))
        self.fs.mkdir("/")
        settings = WalSettings(
            journal_file_bytes=FILE_BYTES,
            journal_files=files,
            segment_bytes=256 << 10,
            segment_piece_bytes=4096,
            segment_piece_bytes_max=256 << 10,
            cache_bytes=0,
            reserve_bytes=0,
        )
        self.store = open_store(self.fs, settings)
        self.busy = self.store.create_group(GROUP, "busy", b"")
        self.slow = self.store.create_group(OTHER, "slow", b"")
        self.copies = 0
        self.files_made = 0
        self.first_generation = self.store._journal.generation
        self.flush()

    @property
    def generation(self) -> int:
        """Number of the current journal file, from 1."""
        return self.store._journal.generation - self.first_generation + 1

    def flush(self) -> bool:
        """Run one flush; False when there is no room."""
        job: Any = self.store.next_flush()
        if job is None:
            return False
        self.copies += sum(type(item) is Copy for frames in job.groups for item in frames.items)
        job.run()
        job.complete()
        return True

    def background(self) -> bool:
        job = self.store.next_background()
        if job is None:
            return False
        self.files_made += isinstance(job, MakeFileJob)
        job.run()
        job.complete()
        return True

    def fill(self, log: GroupLog, until_generation: int) -> None:
        """Flush uncommitted entries of 1,000 bytes until the journal reaches the given file."""
        while self.generation < until_generation:
            if not self.store.has_staged():
                add(log, 7, 1000)  # two blocks
            if not self.flush():
                assert self.background(), "there is no room, and no job that would free some"
                self.flush()

    def commit(self, log: GroupLog) -> None:
        log.advance_commit(log.flushed_index)

    def settle(self, steps: int = 200) -> None:
        """Run flushes and background jobs until none is left; fails when the store never stops."""
        for _ in range(steps):
            if not self.flush() and not self.background():
                return
        raise AssertionError(f"still at work after {steps} steps")


def test_a_copied_entry_releases_its_old_generation() -> None:
    """Entries before the copied one are in segments; their generation must be released too."""
    durable = DurableLog()
    for index, generation in ((1, 1), (6, 2)):
        entries = [Entry(1, n, EntryKind.DATA, (b"x",), 1, 0, n, 1) for n in (index, index + 4)]
        durable.add_entries(entries, generation)
    durable.segments.written_index = 4
    durable.apply([Copy(Entry(1, 5, EntryKind.DATA, (b"x",), 1, 0, 5, 1))], 3)
    assert (durable.needed_generation(), durable.unwritten_ranges(1)) == (2, [])
    assert durable.ranges == [(5, 3), (6, 2)]


def test_written_entries_release_the_room_reserved_for_copies() -> None:
    """The reserved room shrinks with the number of entries left to copy."""
    journal = Journal(3)
    add(journal.slow, 11, 1000)
    journal.flush()
    journal.fill(journal.busy, 2)
    journal.commit(journal.busy)
    journal.fill(journal.busy, 3)
    assert journal.store._reclaim.reserve_bytes > 11_000
    journal.commit(journal.slow)
    while not isinstance(job := journal.store.next_background(), CheckpointJob):
        assert job is not None
        job.run()
        job.complete()
    add(journal.busy, 16, 1000)
    assert journal.flush() and journal.busy.flushed_index == journal.busy.last_index, "the checkpoint that frees a file is not done yet"


def test_only_entries_in_old_generations_reserve_room_for_copies() -> None:
    journal = Journal(3)
    add(journal.slow, 1, 100)
    journal.flush()
    journal.fill(journal.busy, 2)
    journal.commit(journal.busy)
    while journal.busy.durable.ranges:
        assert journal.background()
    add(journal.slow, 20, 1000)
    journal.flush()
    journal.fill(journal.busy, 3)
    add(journal.busy, 10, 1000)
    assert journal.flush() and journal.busy.flushed_index == journal.busy.last_index


@pytest.mark.slow
@pytest.mark.parametrize("files", [3, 4, 6])
@pytest.mark.parametrize("share", [0.3, 0.5, 0.66, 0.9])
def test_uncommitted_entries_are_not_copied_forever(files: int, share: float) -> None:
    """Uncommitted entries fill most of the journal. Copying them for each new file would fill further files."""
    journal = Journal(files)
    size = 0
    while size < files * FILE_BYTES * share:
        add(journal.slow, 7, 1000)
        size += 2 * BLOCK_BYTES
        journal.settle()
    uncommitted = journal.slow.last_index
    before, made = journal.copies, journal.files_made
    votes = 40 * FILE_BYTES // BLOCK_BYTES
    for term in range(1, votes + 1):
        journal.busy.save_hard_state(term, 0)
        journal.settle()
    assert (journal.copies - before) * 1064 <= 1.2 * votes * BLOCK_BYTES, "more is copied than written"
    assert journal.files_made - made <= 40, "more files are created than needed"
    assert len(journal.store._journal.files) <= max(files, 2 * files * share) + 3
    journal.commit(journal.slow)
    for _ in range(5 * FILE_BYTES // BLOCK_BYTES):
        add(journal.busy, 3, 1000)
        journal.settle()
        journal.commit(journal.busy)
    assert len(journal.store._journal.files) == files
    journal.fs.crash(Random(1), "none")
    recovered = open_store(journal.fs).groups[OTHER]
    assert (recovered.last_index, recovered.quarantined) == (uncommitted, "")


def test_removed_journal_files_are_closed() -> None:
    """A removed file takes space until it is closed."""
    journal = Journal(3)
    opened = {file.path: file.file for file in journal.store._journal.files}
    journal.fill(journal.slow, 6)
    for file in journal.store._journal.files:
        opened[file.path] = file.file
    journal.commit(journal.slow)
    for _ in range(3 * FILE_BYTES // BLOCK_BYTES):
        add(journal.busy, 3, 1000)
        journal.settle()
        journal.commit(journal.busy)
    left = {file.path for file in journal.store._journal.files}
    removed: list[Any] = [file for path, file in opened.items() if path not in left]
    assert removed and not any(file._writable for file in removed) and all(not journal.fs.exists(file.path) for file in removed)


def test_copies_without_room_get_a_new_journal_file() -> None:
    """Hard states, one block each, have filled the reserved room."""
    journal = Journal(3)
    journal.fill(journal.slow, 2)
    journal.fill(journal.busy, 3)
    for term in range(1, 6):
        journal.busy.save_hard_state(term, 0)
        assert journal.flush()
    add(journal.busy, 1, 1000)
    journal.commit(journal.busy)
    journal.settle()
    assert journal.busy.flushed_index == journal.busy.last_index
    journal.commit(journal.slow)
    for _ in range(100):
        add(journal.busy, 4, 1000)
        journal.settle()
        journal.commit(journal.busy)
    assert len(journal.store._journal.files) == 3, "the additional file is removed again"
    journal.fs.crash(Random(1), "none")
    recovered: dict[GroupId, Any] = open_store(journal.fs).groups  # type: ignore[assignment]
    assert recovered[OTHER].last_index == journal.slow.last_index and not recovered[OTHER].quarantined


def test_a_checkpoint_does_not_wait_for_a_flush_that_waits_for_it() -> None:
    """A follower has applied committed entries before its own flush. That flush needs room that only the checkpoint can free."""
    journal = Journal(3)
    while journal.flush() or len(journal.store._journal.files) < 3 or journal.generation < 3:
        if not journal.store.has_staged():
            add(journal.busy, 1, 1000)
        elif not journal.flush():
            job = journal.store.next_background()
            assert isinstance(job, MakeFileJob)
            job.run()
            job.complete()
    ahead = journal.busy.last_index
    assert journal.busy.flushed_index < ahead and journal.store.next_flush() is None
    journal.busy.advance_commit(ahead)
    journal.busy.capture_state = lambda: AppliedState(ahead, b"state")
    journal.settle()
    assert journal.busy.flushed_index == ahead
    assert journal.files_made == 0, "no additional file is needed"
