"""Segments that begin with a state, and the release of those before them."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from chronik._base.errors import DamageError, DiskFullError, InvariantError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, add, checkpoint, damage_flush, make_entry, new_store, open_store, payloads, settle, write
from tests.unit.wal.segments import commit, follow, read_start, segment_files, start, state_at
from wal.api import AppliedState, StartState
from wal.entry import EntryKind, group_id
from wal.filesystem import read_file
from wal.logs.group_log import GroupLog
from wal.logs.jobs import WriteBehindJob
from wal.logs.store import WalStore
from wal.settings import BLOCK_BYTES
from wal.tools import inspect


def rolled() -> tuple[MemoryFileSystem, WalStore, GroupLog]:
    """Three segments with ten entries of two records each; the last two begin with a state."""
    fs, store, log = new_store()
    follow(log)
    for segment in range(3):
        if segment:
            start(log)
        commit(store, log, 10)
        settle(store)
    start(log)
    settle(store)
    return fs, store, log


def test_a_segment_begins_after_the_entry_of_its_state() -> None:
    _, _, log = rolled()
    found = [(s.first_index, s.first_offset, s.end_offset, bool(s.state_bytes)) for s in log.segments()]
    assert found == [(1, 0, 20, False), (11, 20, 40, True), (21, 40, 60, True), (31, 60, 60, True)]
    assert log.active_segment() == log.segments()[-1]
    assert payloads(log) == [index.to_bytes(4, "big") * 25 for index in range(1, 31)]


def test_a_requested_segment_is_listed_before_it_is_written() -> None:
    _, store, log = new_store()
    commit(store, log, 4)
    start(log)
    commit(store, log, 2)
    assert [(s.first_index, s.end_offset) for s in log.segments()] == [(1, 8), (5, 12)]
    assert log.active_segment().size_bytes >= 200


def test_a_backlog_is_not_written_before_the_state_machine_has_chosen_its_segments() -> None:
    _, store, log = new_store()
    log.segment_bytes = 2_000
    commit(store, log, 60)
    for applied_index in range(10, 60, 10):
        log.applied_index = applied_index
        settle(store)
        assert log.start_segment(state_at(applied_index))
    log.applied_index = 60
    settle(store)
    assert [segment.first_index for segment in log.segments()] == [1, 11, 21, 31, 41, 51]
    assert payloads(log) == [index.to_bytes(4, "big") * 25 for index in range(1, 61)]


def test_entries_that_fit_their_segment_are_written_before_they_are_applied() -> None:
    _, store, log = new_store()
    log.segment_bytes = SMALL.segment_bytes
    commit(store, log, 45)
    settle(store)
    assert log.durable.segments.written_index == 45


def test_a_state_machine_that_applies_nothing_does_not_fill_the_journal() -> None:
    _, store, log = new_store()
    log.segment_bytes = 2_000
    for _ in range(100):
        write(store, log, 4, 1_000)
    assert log.flushed_index == 400
    assert store.memory_bytes < 4 * SMALL.journal_file_bytes


def test_an_idle_partition_can_delete_everything() -> None:
    fs, store, log = new_store()
    follow(log)
    commit(store, log, 10)
    start(log)
    log.release(20)
    settle(store)
    assert (log.first_index, log.start_offset, log.last_index) == (11, 20, 10)
    assert segment_files(fs) == ["wal_3_00000002.log"]
    assert read_start(log) == StartState(10, 1, 20, b"voters", b"state 10")


def test_release_keeps_the_segment_with_the_log_start() -> None:
    fs, store, log = rolled()
    log.release(45)
    settle(store)
    assert (log.first_index, log.start_offset) == (21, 45)
    assert segment_files(fs) == ["wal_3_00000003.log", "wal_3_00000004.log"]
    assert read_start(log) == StartState(20, 1, 40, b"voters", b"state 20")


@pytest.mark.parametrize("clean", [True, False])
def test_the_log_start_survives_a_restart(clean: bool) -> None:
    fs, store, log = rolled()
    log.release(40)
    settle(store)
    commit(store, log, 3)
    if clean:
        store.close()
    fs.crash(Random(1), "none")
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    assert (log.quarantined, log.first_index, log.start_offset, log.last_index) == ("", 21, 40, 33)
    assert read_start(log) == StartState(20, 1, 40, b"voters", b"state 20")
    assert payloads(log, 21) == [index.to_bytes(4, "big") * 25 for index in range(21, 34)]


def test_a_log_that_lost_its_newest_state_does_not_claim_deleted_entries() -> None:
    """The flush with the last entries is damaged, but the checkpoint has the state after them. The log is quarantined, and begins where it did."""
    fs, store, log = rolled()
    log.release(40)
    settle(store)
    commit(store, log, 3)
    number = store.flushed_number
    checkpoint(store)
    fs.crash(Random(1), "none")
    damage_flush(fs, number)
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    assert "the log ends at 30" in log.quarantined or "31..33 are missing" in log.quarantined
    assert log.applied_state is None
    assert log.first_index == 21


def test_a_release_without_a_segment_to_begin_with_takes_effect_when_there_is_one() -> None:
    fs, store, log = new_store()
    follow(log)
    commit(store, log, 10)
    settle(store)
    log.release(10)
    settle(store)
    assert (log.first_index, log.start_offset) == (1, 10)
    commit(store, log, 1)
    log.release(22)
    start(log)
    settle(store)
    assert log.first_index == 12 and segment_files(fs) == ["wal_3_00000002.log"]


def test_a_start_is_refused_when_later_entries_are_written_or_being_written() -> None:
    _, store, log = new_store()
    settle(store)
    commit(store, log, 50)
    job = store.next_background()
    assert isinstance(job, WriteBehindJob)
    assert not log.start_segment(state_at(5))
    assert log.start_segment(state_at(50))
    job.run()
    job.complete()
    assert not log.start_segment(state_at(5))
    with pytest.raises(InvariantError, match="committed"):
        log.start_segment(state_at(51))


def test_the_same_start_twice_makes_one_segment() -> None:
    fs, store, log = new_store()
    commit(store, log, 3)
    for _ in range(3):
        start(log)
        start(log)
        settle(store)
    assert segment_files(fs) == ["wal_3_00000001.log", "wal_3_00000002.log"]


def test_a_start_contains_the_configuration_and_term_at_its_index() -> None:
    _, store, log = new_store()
    log.append([make_entry(log, b"two voters", kind=EntryKind.CONFIGURATION)])
    log.append([make_entry(log, b"data", term=4)])
    log.append([make_entry(log, b"three voters", term=5, kind=EntryKind.CONFIGURATION)])
    settle(store)
    log.advance_commit(3)
    assert log.start_segment(state_at(2))
    settle(store)
    log.release(2)
    assert read_start(log) == StartState(2, 4, 2, b"two voters", b"state 2")


def test_a_log_that_nobody_releases_is_only_trimmed_by_index() -> None:
    """`__meta` has no records, so all of its segments begin at offset 0."""
    fs, store, log = new_store()
    follow(log)
    for _ in range(40):
        log.append([make_entry(log, bytes(1000), kind=EntryKind.COMMAND)])
        settle(store)
        log.advance_commit(log.last_index)
        settle(store)
    files = segment_files(fs)
    assert len(files) > 2
    log.truncate_prefix(2, 0)
    settle(store)
    assert log.first_index == 2 and segment_files(fs) == files and len(payloads(log, 2)) == 39


def test_entries_are_found_by_offset_and_time_across_an_empty_start() -> None:
    fs, store, log = rolled()
    commit(store, log, 50)
    settle(store)
    store.close()
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    for index in (10, 11, 30, 31, 32, 60):
        job = log.read_job_at_offset(2 * index - 1, 1)
        job.run()
        assert job.entries[0].index == index
        job = log.read_job_at_timestamp(index)
        job.run()
        assert index in [entry.index for entry in job.entries]


def test_a_damaged_state_is_reported_with_its_place() -> None:
    fs, store, log = rolled()
    log.release(40)
    settle(store)
    for position in (BLOCK_BYTES + 8, BLOCK_BYTES + 70):
        trial = fs.clone()
        trial.flip_bit("/d/wal/topic/wal_3_00000003.log", position)
        log = open_store(trial).groups[GROUP]  # type: ignore[assignment]
        with pytest.raises(DamageError, match="position 4096: checksum"):
            read_start(log)
        assert len(payloads(log, 21)) == 10, "the entries do not depend on it"
        problems = inspect.verify("/d", None, trial).problems
        assert [(problem.position, problem.torn_tail) for problem in problems] == [(BLOCK_BYTES, False)]


def test_a_full_disk_delays_a_new_segment() -> None:
    fs, store, log = new_store()
    follow(log)
    settle(store)
    commit(store, log, 3)
    fs.faults.free_bytes = 5000
    start(log)
    with pytest.raises(DiskFullError):
        settle(store)
    fs.faults.free_bytes = None
    log.release(6)
    settle(store)
    assert not store.disk_full and log.first_index == 4 and segment_files(fs) == ["wal_3_00000002.log"]
    fs.crash(Random(1), "none")
    assert open_store(fs).groups[GROUP].first_index == 4


def test_an_installed_snapshot_can_be_the_start_of_the_log() -> None:
    fs, store, log = rolled()
    log.install_snapshot(50, 3, 200, b"snapshot")
    log.capture_state = lambda: AppliedState(50, b"installed")
    assert log.start_segment(AppliedState(50, b"installed"))
    assert read_start(log) == StartState(50, 3, 200, b"snapshot", b"installed")
    settle(store)
    assert segment_files(fs) == ["wal_3_00000005.log"]
    assert read_start(log) == StartState(50, 3, 200, b"snapshot", b"installed")
    store.close()
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    assert (log.first_index, log.last_index, log.applied_state) == (51, 50, AppliedState(50, b"installed"))


@pytest.mark.parametrize("written", [0, 45])
def test_a_log_whose_active_segment_is_missing_does_not_stop_the_others(written: int) -> None:
    """Its entries must leave the journal, however long its repair has to wait."""
    fs, store, log = rolled()
    for count in (written, 2):
        commit(store, log, count)
        checkpoint(store)
    assert log.has_writable
    fs.crash(Random(1), "none")
    missing = segment_files(fs)[-1]
    fs.remove(f"/d/wal/topic/{missing}")
    for partition in range(2):
        store = open_store(fs)
        write(store, store.create_group(group_id(b"o" * 16, partition), "other", b"voters"), 100, 2000)
        assert "is missing" in store.groups[GROUP].quarantined and missing not in fs.list("/d/wal/topic")
        store.close()


def test_a_damaged_log_does_not_overwrite_a_segment_that_no_checkpoint_names() -> None:
    """It may have the only copy of the entries of a lost flush."""
    fs, settings = MemoryFileSystem(Random(1)), replace(SMALL, journal_file_bytes=256 << 10)
    fs.mkdir("/")
    store = open_store(fs, settings)
    log = store.create_group(GROUP, "topic", b"voters")
    follow(log)
    for count in (45, 2):
        commit(store, log, count)
        checkpoint(store)
    start(log)
    write(store, log, 45, 100)
    lost, path = store.flushed_number, f"/d/wal/topic/{segment_files(fs)[-1]}"
    commit(store, log, 1)
    fs.crash(Random(1), "all")
    damage_flush(fs, lost)
    before = read_file(fs, path)
    store = open_store(fs, settings)
    assert store.groups[GROUP].quarantined
    settle(store)
    store.close()
    assert read_file(fs, path) == before


@pytest.mark.slow
@pytest.mark.parametrize("steps", range(14))
@pytest.mark.parametrize("size", [SMALL.ordinary_bytes_max, 6 * SMALL.journal_file_bytes])
def test_a_state_larger_than_a_journal_file_is_installed_whole_or_not_at_all(size: int, steps: int) -> None:
    fs, store, log = rolled()
    other = store.create_group(group_id(b"o" * 16, 0), "other", b"voters")
    settle(store)
    before, state = log.last_index, AppliedState(50, Random(1).randbytes(size))
    log.install_snapshot(50, 3, 200, b"snapshot")
    log.capture_state = lambda: state
    assert log.start_segment(state)
    add(log, 2, term=3)
    for step in range(steps):
        add(other, step % 3 == 0, 9000)
        if job := store.next_background() if step % 2 else store.next_flush():
            job.run()
            job.complete()
    assert steps < 10 or log.flushed_index == 52
    fs.crash(Random(steps), "none")
    store = open_store(fs)
    found = store.groups[GROUP]
    assert not store.quarantined and store.groups[other.group_id].last_index == other.flushed_index
    assert (found.last_index, found.applied_state) == (52, state) if log.flushed_index == 52 else found.last_index == before
    for _ in range(100):
        write(store, store.groups[other.group_id], 3, 2000)
    assert {fs.size(path) for path in fs.paths() if "/journal/journal_" in path} == {SMALL.journal_file_bytes}
