"""A disk that fills, stays full and is freed: the reserve is kept, no work is lost, and no temporary file remains."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from chronik._base.errors import DiskFullError, WalError
from cli.exits import Exit, explain
from tests.simulation.files import count_changes
from tests.support.memory_filesystem import Keep as Keeping
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import SMALL, add, open_store, payloads
from tests.unit.wal.power_cuts import moments
from tests.unit.wal.segments import Change, rewrite
from tests.unit.wal.small_disk import RESERVE, SETTINGS, Disk
from wal.api import AppliedState
from wal.entry import Buffer, group_id
from wal.logs.group_log import GroupLog
from wal.logs.store import WalStore
from wal.settings import WalSettings

ONE_SEGMENT = replace(SETTINGS, segment_bytes=1 << 20)
WITH_HEADROOM = replace(ONE_SEGMENT, headroom_bytes=128 << 10, journal_file_bytes=64 << 10)


def test_a_piece_that_would_reach_into_the_reserve_waits_for_the_space_that_it_names() -> None:
    disk = Disk(600 << 10)
    add(disk.log, 4, 1000)
    disk.work()
    written = disk.segment_bytes()
    disk.fs.faults.free_bytes = RESERVE + 1000
    add(disk.log, 1, 1000)
    disk.work()
    assert disk.store.disk_full and disk.segment_bytes() == written
    disk.fs.faults.free_bytes = disk.store.space_needed_bytes
    disk.work()
    assert disk.segment_bytes() > written


def test_segments_never_use_the_reserved_space() -> None:
    disk = Disk(600 << 10)
    disk.fill()
    written = disk.segment_bytes()
    while disk.store.memory_bytes < disk.store.memory_limit_bytes:
        add(disk.log, 4, 1000)  # as a follower that is still sent entries
        disk.work()
    for term in range(1, 400):
        disk.log.save_hard_state(term, 1)
        disk.work()
        assert disk.log.durable.hard_state.term == term, "votes are still written, although the journal is reused several times"
    assert disk.segment_bytes() == written and disk.free() > 0
    last = disk.log.last_index
    disk.fs.crash(Random(1), "none")
    log = open_store(disk.fs, SETTINGS).groups[disk.log.group_id]
    assert (log.last_index, log.hard_state, log.quarantined) == (last, (399, 1), "")


def test_disk_full_error_names_the_needed_space_and_writes_resume_with_it() -> None:
    disk = Disk(600 << 10)
    disk.fill()
    disk.refused.clear()
    disk.work()
    assert disk.refused and "MiB are needed before records are accepted again: free at least 1 MiB" in str(disk.refused[-1])
    needed = disk.store.space_needed_bytes
    disk.fs.faults.free_bytes = needed - 1
    disk.work()
    assert disk.store.disk_full
    disk.fs.faults.free_bytes = needed + (64 << 10)
    disk.work()
    assert not disk.store.disk_full


def test_deleted_records_of_the_active_segment_free_a_full_disk() -> None:
    disk = Disk(600 << 10, ONE_SEGMENT)
    disk.fill()
    log, written = disk.log, disk.segment_bytes()
    assert log.start_segment(AppliedState(log.committed_index, b"state"))
    log.release(log.next_offset)
    disk.work(60)
    assert disk.segment_bytes() < written // 4 and not disk.store.disk_full


def delete_records(disk: Disk) -> None:
    """Delete all records, and begin a segment as retention does then."""
    assert disk.log.start_segment(AppliedState(disk.log.committed_index, b"state"))
    disk.log.release(disk.log.next_offset)


def filled(settings: WalSettings) -> Disk:
    """A full disk without a free byte, and with committed entries that are in no segment."""
    disk = Disk(700 << 10, settings)
    disk.fill()
    add(disk.log, 20, 1000)
    disk.work()
    assert disk.log.writable_bytes > 20_000
    disk.fs.faults.free_bytes = 0
    return disk


class Thinning(Change):
    def may_use_reserve(self) -> bool:
        return True


def test_the_active_file_of_a_full_disk_is_sealed_with_one_entry() -> None:
    disk = filled(ONE_SEGMENT)
    disk.fs.faults.free_bytes = RESERVE // 2
    log, written = disk.log, disk.log.durable.segments.written_index
    for _ in range(3):
        log.sealed.seal_active()
        disk.work()
    assert (len(log.sealed.segments()), log.durable.segments.written_index) == (1, written + 1)
    before = payloads(log)
    disk.fs.faults.free_bytes = 1 << 20
    disk.restart()
    assert payloads(disk.log) == before


@pytest.mark.parametrize("keep", ["none", "random", "all"])
def test_a_power_cut_while_a_full_disk_is_sealed_and_thinned_loses_no_entry(keep: Keeping) -> None:
    def fill(fs: MemoryFileSystem) -> Disk:
        disk = Disk(300 << 10, ONE_SEGMENT, fs)
        disk.fill()
        add(disk.log, 5, 1000)
        disk.work()
        fs.faults.free_bytes = RESERVE // 2
        return disk

    def seal_and_thin(fs: MemoryFileSystem) -> None:
        disk = fill(fs)
        disk.log.sealed.seal_active()
        disk.work(2)
        assert rewrite(disk.log, 1, sealed + 1, Thinning())
        disk.work()

    first = count_changes(fill)
    log = fill(MemoryFileSystem(Random(1))).log
    sealed, before = log.durable.segments.written_index, payloads(log)
    thinned = set()
    for fuse, fs, _ in moments(seal_and_thin, first=first):
        fs.crash(Random(fuse), keep)
        again = open_store(fs, ONE_SEGMENT).groups[log.group_id]
        assert isinstance(again, GroupLog) and not again.quarantined
        assert payloads(again) in (before, [b""] * sealed + before[sealed:])
        thinned.add(payloads(again) != before)
    assert thinned == {False, True}


def test_deleted_records_that_are_in_no_segment_are_never_written() -> None:
    disk = filled(ONE_SEGMENT)
    disk.fs.faults.free_bytes = 12 << 10
    delete_records(disk)
    disk.work(60)
    assert not disk.store.disk_full and disk.store.memory_bytes == 0 and disk.segment_bytes() <= 8 << 10


@pytest.mark.parametrize("keep", ["none", "random", "all"])
@pytest.mark.parametrize("steps", range(9))
def test_a_crash_while_deleted_records_are_skipped_loses_no_later_entry(steps: int, keep: Keeping) -> None:
    disk = filled(WITH_HEADROOM)
    log, deleted = disk.log, disk.log.last_index
    add(log, 3, 100)
    kept = payloads(log, deleted + 1)
    assert log.start_segment(AppliedState(deleted, b"state"))
    log.release(2 * deleted)
    disk.work(1 + steps)
    disk.fs.crash(Random(steps), keep)
    again = open_store(disk.fs, WITH_HEADROOM).groups[log.group_id]
    assert isinstance(again, GroupLog) and (again.quarantined, again.start_offset) == ("", 2 * deleted)
    assert payloads(again, again.first_index)[-3:] == kept
    assert again.first_index <= 1 + (again.applied_state.index if again.applied_state else 0), "the state can be brought up to date"


def test_a_checkpoint_after_skipped_entries_has_no_state_from_before_them() -> None:
    disk = filled(WITH_HEADROOM)
    deleted = disk.log.last_index
    disk.log.capture_state = lambda: AppliedState(deleted - 1, b"earlier")  # as if the checkpoint had begun before the deletion
    delete_records(disk)
    disk.work(100)
    disk.restart()
    assert (disk.log.first_index, disk.log.applied_state) == (deleted + 1, AppliedState(deleted, b"state"))


@pytest.mark.parametrize("restarts", [0, 1, 3])
@pytest.mark.parametrize("whole_log", [False, True])
def test_a_disk_without_a_free_byte_is_freed(whole_log: bool, restarts: int) -> None:
    disk = filled(WITH_HEADROOM)
    for _ in range(restarts):
        disk.restart()
        disk.fs.faults.free_bytes = 0
    if whole_log:
        disk.store.delete_group(disk.log.group_id)
    else:
        delete_records(disk)
    disk.work(100)
    assert not disk.store.disk_full and not disk.store.is_removing(disk.log.group_id)
    assert disk.fs.size("/d/headroom") == WITH_HEADROOM.headroom_bytes


def test_a_start_takes_the_headroom_back_before_another_program_gets_it() -> None:
    disk = filled(WITH_HEADROOM)
    for _ in range(2):
        disk.fs.crash(Random(1), "none")
        open_store(disk.fs, WITH_HEADROOM)
        assert disk.free() > 0, "the node still writes its incarnation"
        disk.fs.faults.free_bytes = 0
    disk.restart()
    delete_records(disk)
    disk.work(100)
    assert not disk.store.disk_full


def test_records_leave_the_end_of_a_journal_that_cannot_grow_to_deletions() -> None:
    disk = Disk(700 << 10, WITH_HEADROOM)
    add(disk.log, 4, 1000)
    disk.fs.faults.free_bytes = 0
    disk.work()
    assert disk.store.disk_full and not disk.store.is_journal_full()
    while disk.store.has_room_for(100):
        add(disk.log)
        disk.work()
    disk.store.delete_group(disk.log.group_id)
    disk.work(50)
    assert not disk.store.is_removing(disk.log.group_id)


def memory_when_refused(has_room, **settings):
    """On a full disk with its reserve, and with a memory limit of 400,000 bytes."""
    roomy = replace(ONE_SEGMENT, journal_file_bytes=1 << 20, reserve_bytes=8 << 20, memory_limit_bytes=400_000, **settings)
    disk = Disk(64 << 20, roomy)
    disk.fs.faults.free_bytes = 7 << 20
    while has_room(disk.store):
        add(disk.log, 4, 1000)
        disk.work()
    return disk.store.memory_bytes


def test_coordinators_may_use_a_quarter_more_memory_than_records():
    assert 400_000 < memory_when_refused(lambda store: store.has_room_for(4000)) <= 404_000
    assert 500_000 < memory_when_refused(lambda store: not store.is_journal_full()) <= 504_000


def test_coordinators_stop_sooner_if_their_entries_need_much_bookkeeping():
    assert 300_000 <= memory_when_refused(lambda store: not store.is_journal_full(), overhead_bytes_max=400_000) <= 304_000


class Keep:
    """A compaction that removes nothing."""

    def begin(self, state: bytes) -> None: ...

    def may_use_reserve(self) -> bool:
        return False

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        return payload


def test_compaction_leaves_space_for_new_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wal.segments.rewriting.STEP_BYTES", 1)
    disk = Disk(2 << 20)
    log = disk.log
    for _ in range(6):
        add(log, 60, 1000)
        disk.work(60)
        assert log.start_segment(AppliedState(log.committed_index, b"state"))
        disk.work(60)
    disk.fs.faults.free_bytes = 2 * RESERVE + (20 << 10)
    job = log.sealed.rewrite_job(1, log.last_index, Keep())
    assert job is not None
    with pytest.raises(DiskFullError):
        while not job.step():
            pass
    add(log, 60, 1000)
    disk.work()
    assert not disk.store.disk_full


def test_a_checkpoint_without_space_is_retried_and_leaves_no_file() -> None:
    disk = Disk(600 << 10)
    add(disk.log, 20, 1000)
    disk.work()
    before = disk.fs.paths()
    disk.fs.faults.free_bytes = 10
    disk.store._checkpoints.wanted = True
    disk.work(40)
    assert len(disk.refused) > 3 and disk.fs.paths() == before
    disk.fs.faults.free_bytes = 600 << 10
    disk.work()
    assert not disk.store._checkpoints.wanted and before[0] not in disk.fs.paths(), "there is a newer checkpoint"


def test_too_many_open_files_delay_background_work_only() -> None:
    disk = Disk(10 << 20)
    for _ in range(60):
        disk.fs.faults.open_errors = 1
        add(disk.log, 8, 1000)
        disk.work()
    assert len(disk.refused) > 10 and not any(isinstance(error, DiskFullError) for error in disk.refused) and not disk.store.disk_full
    assert disk.log.durable.segments.written_index > 400
    disk.fs.faults.open_errors = 0
    disk.fs.crash(Random(1), "none")
    assert len(payloads(open_store(disk.fs, SETTINGS).groups[disk.log.group_id])) == 480  # type: ignore[arg-type]


@pytest.mark.parametrize("free_bytes", [0, 20, 40, 100, 5000, 40_000])
def test_first_start_on_a_full_disk_fails_and_succeeds_later(free_bytes: int) -> None:
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    fs.faults.free_bytes = free_bytes
    try:
        open_store(fs, SETTINGS)
    except WalError as error:
        told = explain(error)
        assert told is not None and told.code == Exit.DISK and "MiB" in str(told) and "free at least" in str(told)
    else:
        assert free_bytes > SMALL.journal_file_bytes
    fs.crash(Random(1), "random")
    fs.faults.free_bytes = None
    store = open_store(fs, SETTINGS)
    store.close()
    assert not [path for path in fs.paths() if path.endswith(".new")]


def test_temporary_files_of_a_crash_are_removed() -> None:
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    open_store(fs, SETTINGS).close()
    for name in ("checkpoint_000000000009.new", "format.new", "journal/journal_7.new"):
        fs.open(f"/d/{name}", write=True, create=True).close()
    WalStore.open(fs, "/d", SETTINGS).close()
    assert not [path for path in fs.paths() if path.endswith(".new")]


def test_a_deletion_ends_on_a_disk_without_room_for_another_journal_file() -> None:
    """Its checkpoint waited behind the attempts to create that file."""
    disk, small = Disk(600 << 10), group_id(b"s" * 16, 0)
    disk.store.create_group(small, "small", b"voters")
    disk.work()
    for _ in range(8):
        add(disk.log)
        disk.work()
    disk.fs.faults.free_bytes = 20 << 10
    add(disk.log, 10, 1000)
    for term in range(2, 6):
        disk.work()
        disk.log.save_hard_state(term, 1)
    disk.store.delete_group(small)
    disk.work(50)
    assert disk.store.disk_full and not disk.store.is_removing(small)


def test_two_checkpoints_are_kept_after_failed_attempts() -> None:
    """Only one was left, so that a flipped bit kept the node from starting."""
    disk = Disk(600 << 10)
    disk.work()
    disk.store._checkpoints.wanted = True
    for free_bytes in (0, 600 << 10):
        disk.fs.faults.free_bytes = free_bytes
        disk.work()
    older, newer = sorted(int(path.rpartition("_")[2]) for path in disk.fs.paths() if "/checkpoint_" in path)
    assert newer > older + 1


def test_a_deletion_removes_a_half_written_copy_of_the_hard_state() -> None:
    disk = Disk(600 << 10)
    disk.work()
    directory = f"/d/wal/{disk.log.topic}"
    disk.fs.mkdir(directory)
    disk.fs.open(f"{directory}/raft_{disk.log.partition}.new", write=True, create=True).close()
    disk.store.delete_group(disk.log.group_id)
    disk.work()
    assert not disk.fs.exists(directory)
