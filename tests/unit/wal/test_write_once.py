"""Large entries go straight to their segments, and the journal only refers to them."""

import errno
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from chronik._base.errors import FlushError
from tests.simulation.files import PowerCut, SimFileSystem
from tests.support.memory_filesystem import MemoryFile
from tests.unit.wal.helpers import GROUP, SMALL, add, checkpoint, flush, open_store, payloads, settle, write
from wal.api import AppliedState
from wal.entry import group_id
from wal.logs.write_once import LOGS_MAX
from wal.tools.inspect import dump, verify

LARGE = 40_000
SETTINGS = replace(SMALL, journal_file_bytes=512 << 10, segment_bytes=64 << 20, write_once_bytes=32 << 10)
SEGMENT = "/d/wal/topic/wal_3_00000001.log"


def busy_log(settings=SETTINGS, allowed=True):
    """A log whose first segment exists."""
    fs = SimFileSystem(Random(1))
    store = open_store(fs, settings)
    store.access.ranges = allowed
    log = store.create_group(GROUP, "topic", b"voters")
    write(store, log, 1, LARGE)
    return fs, store, log


def with_early_entries():
    """Entries 2 to 4 are flushed, only in the segment, and not committed."""
    fs, store, log = busy_log()
    add(log, 3, LARGE)
    settle(store)
    assert len(log.early) == 3
    return fs, store, log


def after_crash(fs, keep="none"):
    fs.fuse = fs.faults.free_bytes = None
    fs.crash(Random(1), keep)
    store = open_store(fs, SETTINGS)
    return store, store.groups[GROUP]


def assert_survives(fs, log):
    expected = payloads(log)
    _, recovered = after_crash(fs)
    assert not recovered.quarantined and payloads(recovered) == expected


@pytest.mark.parametrize(
    ("least", "allowed", "segment_bytes", "times"),
    [(32 << 10, True, 0, 1), (0, True, 0, 2), (1 << 20, True, 0, 2), (1, False, 0, 2), (1, True, LARGE, 2)],
)
def test_how_often_a_byte_is_written(monkeypatch, least, allowed, segment_bytes, times):
    fs, store, log = busy_log(replace(SETTINGS, write_once_bytes=least), allowed)
    log.segment_bytes = segment_bytes
    written = Counter()

    def pwrite(file, data, position, original=MemoryFile.pwrite):
        written[file.path.endswith(".new")] += len(data)
        original(file, data, position)

    monkeypatch.setattr(MemoryFile, "pwrite", pwrite)
    for _ in range(40):
        log.applied_index = log.last_index + 3
        write(store, log, 3, LARGE)
    assert times <= written[False] / (120 * LARGE) < times + 0.15
    assert bool(store.write_once.missed_bytes) == (not allowed)
    assert len(store._journal.files) <= SETTINGS.journal_files and not store.memory_bytes
    assert_survives(fs, log)


def test_an_entry_larger_than_a_journal_file_is_written_once():
    fs, store, log = busy_log()
    add(log, 1, 1 << 20)
    settle(store)
    assert [len(piece.slots) for piece in log.early] == [1]
    assert_survives(fs, log)


def test_small_entries_before_large_ones_keep_their_order():
    fs, store, log = busy_log()
    for _ in range(5):
        write(store, log, 2, 100)
        write(store, log, 1, LARGE)
    assert [payload[3] for payload in payloads(log)] == list(range(1, 17))
    assert log.durable.segments.written_index == 16 and not verify("/d", fs=fs).problems
    assert_survives(fs, log)


def test_a_flush_continues_after_a_piece_that_is_still_being_written():
    fs, store, log = busy_log()
    add(log, 1, 8000)
    flush(store)
    log.advance_commit(2)
    behind = store.next_background()
    add(log, 1, LARGE)
    flush(store)
    assert len(log.early) == 1
    behind.run()
    behind.complete()
    write(store, log, 1, LARGE)
    assert log.durable.segments.written_index == 4 and not verify("/d", fs=fs).problems
    assert_survives(fs, log)


def truncate(store, log):
    log.truncate_suffix(4)
    write(store, log, 0, 0)


def begin_segment(store, log):
    log.advance_commit(2)
    assert log.start_segment(AppliedState(2, b"state"))
    write(store, log, 0, 0)


def recover(store, log):
    store.fs.crash(Random(1), "none")
    store = open_store(store.fs, SETTINGS)
    write(store, store.groups[GROUP], 0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("keep", ["none", "random", "all"])
@pytest.mark.parametrize("event", [truncate, begin_segment, recover])
def test_power_cut_at_every_step_while_early_pieces_make_way(event, keep):
    for fuse in range(1000):
        fs, store, log = with_early_entries()
        expected = payloads(log)
        fs.fuse = fuse
        try:
            event(store, log)
        except PowerCut:
            _, recovered = after_crash(fs, keep)
            assert not recovered.quarantined
            assert payloads(recovered) == expected or (event is truncate and payloads(recovered) == expected[:3])
        else:
            break
    assert 5 < fuse < 999 and not verify("/d", fs=fs).problems


def test_uncommitted_entries_outlive_their_journal_file_and_never_overwrite_its_next_use():
    fs, store, log = with_early_entries()
    other = store.create_group(bytes(20), "other", b"voters")
    for _ in range(110):
        write(store, other, 1, 20_000)
    log.truncate_suffix(2)
    flush(store)
    journal = {path: fs.open(path).pread(1 << 20, 0) for path in fs.paths() if "/journal/" in path}
    settle(store)
    assert not log.early and all(fs.open(path).pread(1 << 20, 0) == data for path, data in journal.items())
    assert_survives(fs, log)


@pytest.mark.parametrize("fault", [{"free_bytes": 0}, {"open_errors": 1}])
def test_without_space_or_descriptors_the_journal_takes_the_entries(fault):
    fs, store, log = busy_log()
    fs.faults = replace(fs.faults, **fault)
    add(log, 2, LARGE)
    flush(store)
    assert log.flushed_index == 3
    assert payloads(open_store(fs.clone(), SETTINGS).groups[GROUP]) == payloads(log)
    fs.faults.free_bytes = None
    write(store, log, 1, LARGE)
    assert log.durable.segments.written_index == 4
    assert_survives(fs, log)


def test_a_failed_fsync_of_the_segment_is_final():
    fs, store, log = with_early_entries()
    fs.faults = replace(fs.faults, sync_errors=1, path_part=".log")
    add(log, 1, LARGE)
    with pytest.raises(FlushError, match=SEGMENT):
        flush(store)
    assert log.flushed_index == 4 and store.next_flush() is None


@pytest.mark.parametrize("harm", ["flip", "cut", "remove"])
def test_damage_of_the_only_copy_is_reported_also_in_the_last_flush(harm):
    fs, _, _ = with_early_entries()
    if harm == "flip":
        fs.flip_bit(SEGMENT, fs.size(SEGMENT) - 10_000)
    elif harm == "cut":
        fs.open(SEGMENT, write=True).truncate(fs.size(SEGMENT) - 10_000)
    else:
        fs.remove(SEGMENT)
    assert [(problem.file, problem.torn_tail) for problem in verify("/d", fs=fs).problems] == [(SEGMENT, False)]
    for _ in range(2):
        store, log = after_crash(fs, "all")
        assert log.quarantined.startswith(f"{SEGMENT}: position ") and log.last_index == (1 if harm == "remove" else 3)
        settle(store)


def test_a_dump_shows_each_entry_once_and_where_it_is():
    fs, _, log = with_early_entries()
    rows = list(dump("/d/wal/topic", fs))
    assert [bytes(row.payload) for row in rows] == payloads(log)
    assert [row.segment for row in rows[1:]] == 3 * [SEGMENT]


def test_a_full_disk_that_shows_only_at_the_fsync_stops_no_flush(monkeypatch):
    fs, store, log = busy_log(replace(SETTINGS, direct=False))

    def fdatasync(file, original=MemoryFile.fdatasync):
        if file.path == SEGMENT:
            raise OSError(errno.ENOSPC, "no space left")
        original(file)

    monkeypatch.setattr(MemoryFile, "fdatasync", fdatasync)
    add(log, 1, LARGE)
    flush(store)
    assert_survives(fs, log)


def test_an_ended_quarantine_hides_no_later_damage():
    fs, store, log = with_early_entries()
    log.quarantine("for a while")
    log.quarantine("")
    flush(store)
    fs.flip_bit(SEGMENT, fs.size(SEGMENT) - 10_000)
    assert after_crash(fs)[1].quarantined


def test_only_the_largest_logs_of_a_flush_get_an_fsync_of_their_own():
    fs, store, _ = busy_log(replace(SETTINGS, journal_file_bytes=4 << 20))
    logs = [store.create_group(group_id(bytes(16), number), "many", b"voters") for number in range(LOGS_MAX + 4)]
    for log in logs:
        write(store, log, 1, 8000)
    for number, log in enumerate(logs):
        add(log, 1, LARGE + 4 * number)
    before = fs.syncs
    flush(store)
    assert fs.syncs - before == LOGS_MAX + 1 and [log for log in logs if log.early] == logs[4:]


def test_recovery_leaves_no_uncommitted_entry_in_a_segment():
    fs, store, log = with_early_entries()
    checkpoint(store)
    assert_survives(fs, log)
    assert fs.size(SEGMENT) == log.durable.segments.active.end_position
