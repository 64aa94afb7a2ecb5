"""Writes to the journal that take several steps."""

from __future__ import annotations

import pytest

from tests.support.memory_filesystem import MemoryFile
from tests.unit.wal.helpers import SMALL, add, flush, new_store
from wal.journal.journal import PIECE_BYTES, make_journal_file


def test_a_flush_larger_than_the_buffer_is_written() -> None:
    _, store, log = new_store()
    add(log, 10, 1000)
    job = store.next_flush()
    assert job.size_bytes > SMALL.buffer_bytes
    job.run()
    job.complete()
    assert log.flushed_index == 10


def test_a_journal_file_is_written_and_synced_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """An fsync also waits for earlier writes, so a new journal file must not be written in one step."""
    fs, store, log = new_store()
    unsynced = []
    written = MemoryFile.pwrite

    def pwrite(self, data, position):
        written(self, data, position)
        unsynced.append(sum(len(data) for _, data in self._inode.pending if isinstance(data, bytes)))

    monkeypatch.setattr(MemoryFile, "pwrite", pwrite)
    made = make_journal_file(fs, "/d/journal", 9, 3 * PIECE_BYTES + 4096, True)
    assert made.file.size() == made.size == 3 * PIECE_BYTES + 4096
    assert len(unsynced) == 4 and max(unsynced) <= PIECE_BYTES
    assert not any(made.file.pread(made.size, 0))
    add(log)
    flush(store)
