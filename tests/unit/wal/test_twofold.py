"""Files that are kept twice survive damage to one of them."""

from __future__ import annotations

from random import Random

import pytest

from chronik._base.errors import DataDirectoryError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, add, flush, new_store, open_store
from wal.logs.directory import read_salt


def new_directory() -> MemoryFileSystem:
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    open_store(fs).close()
    return fs


@pytest.mark.parametrize("damaged", ["/d/format", "/d/format.copy"])
def test_a_damaged_format_file_is_repaired(damaged: str) -> None:
    fs = new_directory()
    whole, salt = fs.open(damaged).pread(100, 0), read_salt(fs, "/d")
    for position in range(len(whole)):
        fs.flip_bit(damaged, position, position % 8)
        assert read_salt(fs, "/d") == salt
        open_store(fs).close()
        assert fs.open(damaged).pread(100, 0) == whole
    fs.remove(damaged)
    open_store(fs).close()
    assert fs.open(damaged).pread(100, 0) == whole


def test_a_format_file_on_an_unreadable_sector_is_written_again() -> None:
    fs = new_directory()
    fs.faults.read_errors, fs.faults.path_part = 1, "/d/format"
    before = fs.names["/d"]["format"]
    open_store(fs).close()
    assert fs.faults.counted["read_errors"] == 1 and fs.names["/d"]["format"] is not before


def test_two_unreadable_files_are_no_damage() -> None:
    """The disk may be back soon, and then both are valid."""
    fs = new_directory()
    fs.faults.read_errors, fs.faults.path_part = 2, "/d/format"
    with pytest.raises(OSError, match="/d/format"):
        open_store(fs)
    open_store(fs).close()


def test_two_damaged_format_files_are_refused() -> None:
    fs = new_directory()
    fs.flip_bit("/d/format", 3)
    fs.flip_bit("/d/format.copy", 25)
    with pytest.raises(DataDirectoryError, match=r"format is damaged: .*; /d/format.copy is damaged: its checksum is wrong"):
        open_store(fs)


@pytest.mark.parametrize("damaged", [0, 1])
def test_a_new_directory_survives_a_damaged_checkpoint(damaged: int) -> None:
    fs, store, log = new_store()
    add(log, 3)
    flush(store)
    fs.crash(Random(1), "none")
    fs.flip_bit(sorted(path for path in fs.paths() if "checkpoint_" in path)[damaged], 20)
    log = open_store(fs).groups[GROUP]
    assert (log.last_index, log.quarantined) == (3, "")
