"""Entries that fit into no ordinary journal file."""

from random import Random

import pytest

from tests.unit.wal.helpers import GROUP, SMALL, add, new_store, open_store, payloads, settle, write
from tests.unit.wal.small_disk import RESERVE, Disk
from wal.entry import group_id
from wal.settings import WIDE

LARGEST = SMALL.entry_bytes_max
OTHER = group_id(b"o" * 16, 0)


def journal_sizes(fs):
    return [fs.size(path) for path in fs.paths() if "/journal/journal_" in path]


@pytest.mark.parametrize("size", [SMALL.ordinary_bytes_max + 4, LARGEST])
def test_wide_files_are_reused_and_go_when_entries_are_small_again(size):
    fs, store, log = new_store()
    for _ in range(10):
        write(store, log, 1, size)
    files = set(map(id, kept := list(store._journal.files)))
    for _ in range(30):
        write(store, log, 1, size)
    assert set(map(id, store._journal.files)) == files and len(kept) <= SMALL.journal_files
    assert set(journal_sizes(fs)) == {WIDE * SMALL.journal_file_bytes}
    for _ in range(200):
        write(store, log, 3, 2000)
    assert set(journal_sizes(fs)) == {SMALL.journal_file_bytes}
    assert list(map(len, payloads(log))) == [size] * 40 + [2000] * 600


def test_an_uncommitted_entry_is_copied_forward_over_restarts():
    fs, store, log = new_store()
    store.create_group(OTHER, "other", b"voters")
    add(log, 1, LARGEST)
    for seed in range(4):
        for _ in range(150):
            write(store, store.groups[OTHER], 3, 2000)
        assert len(journal_sizes(fs)) <= 6
        fs.crash(Random(seed), "none")
        store = open_store(fs)
        assert payloads(store.groups[GROUP]) == [b"\0\0\0\1" * (LARGEST // 4)]


def test_small_entries_of_other_logs_do_not_keep_it_waiting():
    _, store, log = new_store()
    other = store.create_group(OTHER, "other", b"voters")
    settle(store)
    add(log, 1, LARGEST)
    for _ in range(6):
        add(other)
        for job in filter(None, (store.next_flush(), store.next_background())):
            job.run()
            job.complete()
    assert (log.flushed_index, other.flushed_index) == (1, 6)


def test_without_room_for_wide_files_it_waits_and_votes_go_on():
    disk = Disk(3 * RESERVE)
    add(disk.log, 1, LARGEST)
    for term in range(1, 100):
        disk.log.save_hard_state(term, 1)
        disk.work()
        assert disk.log.durable.hard_state.term == term
    assert disk.store.disk_full and disk.log.flushed_index == 0 and "free at least" in str(disk.refused[0])
    disk.fs.faults.free_bytes = 10 * RESERVE
    disk.work(30)
    assert not disk.store.disk_full and disk.log.flushed_index == 1


@pytest.mark.parametrize("free_bytes", range(10 * RESERVE, 11 * RESERVE, RESERVE // 4))
def test_a_disk_that_large_entries_have_filled_still_takes_votes(free_bytes):
    disk = Disk(free_bytes)
    while not disk.store.disk_full:
        add(disk.log, 1, LARGEST)
        disk.work()
    for term in range(1, 300):
        disk.log.save_hard_state(term, 1)
        disk.work()
        assert disk.log.durable.hard_state.term == term
    disk.fs.faults.free_bytes = 10 * RESERVE
    disk.work(30)
    assert not disk.store.disk_full and disk.store.memory_bytes == 0


def test_the_disk_is_no_longer_full_when_the_waiting_entry_is_deleted():
    disk = Disk(3 * RESERVE)
    add(disk.store.create_group(OTHER, "other", b"voters"), 1, LARGEST)
    disk.work()
    assert disk.store.disk_full
    disk.store.delete_group(OTHER)
    disk.work(30)
    assert not disk.store.disk_full
