"""Sealed segments that are written again: changed payloads, empty entries, and crashes at every step."""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import replace
from random import Random

import msgspec
import pytest

from chronik._base.errors import DiskFullError
from tests.simulation.files import count_changes
from tests.support.memory_filesystem import Keep, MemoryFile, MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, add, new_store, open_store, payloads, settle
from tests.unit.wal.power_cuts import moments
from tests.unit.wal.segments import Change, Same, commit, follow, positions, read_start, rewrite, rolled, segment_files, start
from wal.api import StartState
from wal.entry import EntryKind
from wal.gaps import ENTRIES_MAX
from wal.logs.group_log import GroupLog
from wal.logs.trash import TrashJob
from wal.segments.rewriting import Order, RewriteJob
from wal.settings import BLOCK_BYTES
from wal.tools import inspect


def test_only_payloads_change() -> None:
    fs, store, log = rolled()
    before, old = positions(log), payloads(log)
    change = Change(lambda offset: offset % 20 == 8)
    assert rewrite(log, 12, 23, change)
    assert change.states == [b"state 11"]
    settle(store)
    assert positions(log) == before
    new = payloads(log)
    assert new[:11] == old[:11] and new[22:] == old[22:]
    assert [(index, payload) for index, payload in enumerate(new[11:22], 12) if payload] == [(16, old[15][:4]), (17, b"command")]
    assert segment_files(fs) == ["wal_3_00000001.log", "wal_3_00000003.log", "wal_3_00000004.log", "wal_3_00000005.log"]
    assert inspect.verify("/d", fs=fs).problems == []


def test_segments_stay_apart_when_the_log_begins_between_them_meanwhile() -> None:
    """Otherwise no replica could begin where the log begins."""
    _, store, log = rolled()
    job = log.sealed.rewrite_job(1, 34, Change())
    assert job is not None
    log.release(45)
    while not job.step():
        pass
    assert not job.complete()
    settle(store)
    found = read_start(log)
    assert found is not None and (log.first_index, found.index) == (23, 22)


def test_several_segments_become_one() -> None:
    _, store, log = rolled()
    before = positions(log)
    size = log.size_bytes
    assert rewrite(log, 12, 34, Change())
    settle(store)
    assert positions(log) == before and log.size_bytes < size
    assert [(s.first_index, s.first_offset, s.end_offset, s.state_bytes > 0) for s in log.segments()] == [
        (1, 0, 20, False),
        (12, 20, 60, True),
        (34, 60, 66, True),
    ]
    log.release(55)
    settle(store)
    assert read_start(log) == StartState(11, 1, 20, b"voters", b"state 11")
    assert positions(log) == before[11:]


def test_a_client_steps_over_the_gap() -> None:
    _, store, log = rolled()
    rewrite(log, 1, 34, Change(lambda offset: offset >= 58))
    settle(store)
    job = log.read_job_at_offset(13, 1 << 20)
    job.run()
    assert job.entries[0].base_offset <= 13 and b"".join(entry.payload() for entry in job.entries if entry.kind == EntryKind.DATA)
    assert len(job.entries) < 12, "one entry stands for a gap"
    job = log.read_job_at_timestamp(1)
    job.run()
    assert job.entries


def test_long_gaps_have_several_frames() -> None:
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs, replace(SMALL, journal_file_bytes=4 << 20, segment_bytes=4 << 20))
    log: GroupLog = store.create_group(GROUP, "topic", b"voters")  # type: ignore[assignment]
    follow(log)
    commit(store, log, ENTRIES_MAX + 10)
    start(log)
    commit(store, log, 1)
    settle(store)
    before = positions(log)
    for _ in range(2):
        assert rewrite(log, 1, log.last_index, Change(lambda offset: offset == 2))
        settle(store)
        assert positions(log) == before
    assert log.size_bytes < 6 * BLOCK_BYTES


@pytest.mark.parametrize("change", [Same(), Change()], ids=["unchanged", "changed"])
def test_unchanged_segment_stays(change: Change) -> None:
    fs, store, log = rolled()
    before = segment_files(fs)
    assert rewrite(log, 12, 23, change)
    settle(store)
    assert (segment_files(fs) == before) == (type(change) is Same)
    assert not fs.list("/d/trash")


def test_released_segments_are_not_replaced() -> None:
    fs, store, log = rolled()
    job = log.sealed.rewrite_job(1, 23, Change())
    assert job is not None
    log.release(40)
    settle(store)
    with pytest.raises(OSError):
        while not job.step():
            pass
    assert not job.complete()
    settle(store)
    assert segment_files(fs) == ["wal_3_00000003.log", "wal_3_00000004.log"]


def test_the_segment_with_which_the_log_begins_is_not_merged_away() -> None:
    _, store, log = rolled()
    job = log.sealed.rewrite_job(1, 23, Change())
    assert job is not None
    while not job.step():
        pass
    log.release(20)
    assert log.first_index == 12 and not job.complete(), "before the next checkpoint, the first segment still exists"
    settle(store)
    assert read_start(log) == StartState(11, 1, 20, b"voters", b"state 11"), "followers need it"


@pytest.mark.parametrize("kind", ["scan", "rewrite"])
def test_a_released_segment_that_is_cut_meanwhile_is_not_damaged(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wal.segments.rewriting.STEP_BYTES", 1)
    monkeypatch.setattr("wal.logs.trash.STEP_BYTES", BLOCK_BYTES)
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs, replace(SMALL, journal_file_bytes=1 << 20, segment_bytes=1 << 20))
    log: GroupLog = store.create_group(GROUP, "topic", b"voters")  # type: ignore[assignment]
    follow(log)
    add(log, 10, 20_000)
    commit(store, log, 1)
    start(log)
    commit(store, log, 1)
    start(log)
    settle(store)
    job = log.sealed.scan_job(1, 12, lambda *_: True) if kind == "scan" else log.sealed.rewrite_job(1, 12, Same())
    assert job is not None
    job.step()
    log.release(22)
    while (work := store.next_flush() or store.next_background()) is not None:
        work.run()
        work.complete()
        if isinstance(work, TrashJob) and work.left:
            break
    with pytest.raises(FileNotFoundError):
        while not job.step():
            pass


def test_deleted_group_leaves_no_files() -> None:
    fs, store, log = rolled()
    job = log.sealed.rewrite_job(1, 23, Change())
    assert job is not None
    while not job.step():
        pass
    store.delete_group(GROUP)
    settle(store)
    assert not job.complete()
    settle(store)
    assert segment_files(fs) == []


@pytest.mark.parametrize("steps", [0, 5, 99])
def test_a_log_that_is_created_again_keeps_its_files(steps: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wal.segments.rewriting.STEP_BYTES", 1)
    _, store, log = rolled()
    job = log.sealed.rewrite_job(1, 23, Change())
    assert job is not None
    for _ in range(steps):
        if job.step():
            break
    store.delete_group(GROUP)
    settle(store)
    log = store.create_group(GROUP, "topic", b"voters")  # type: ignore[assignment]
    follow(log)
    for _ in range(6):
        commit(store, log, 5)
        start(log)
        settle(store)
    if steps < 99:
        with pytest.raises(FileNotFoundError):
            while not job.step():
                pass
    assert not job.complete()
    settle(store)
    assert len(payloads(log)) == 30 and all(payloads(log))


def test_a_failed_read_of_the_header_is_not_damage(monkeypatch: pytest.MonkeyPatch) -> None:
    _, _, log = rolled()
    job = log.sealed.rewrite_job(1, 23, Change())
    assert job is not None
    original = MemoryFile.pread

    def pread(file: MemoryFile, size: int, position: int) -> bytes:
        if position == 0:
            raise OSError(errno.EIO, "input/output error")
        return original(file, size, position)

    monkeypatch.setattr(MemoryFile, "pread", pread)
    with pytest.raises(OSError, match="input/output"):
        job.step()


def test_full_disk_keeps_the_old_segments() -> None:
    fs, store, log = rolled()
    before = payloads(log)
    job = log.sealed.rewrite_job(1, 23, Change(lambda offset: True))
    assert job is not None
    fs.faults.free_bytes = 0
    with pytest.raises(DiskFullError, match="to compact logs"):
        job.step()
    fs.faults.free_bytes = None
    assert not job.complete()
    settle(store)
    assert payloads(log) == before


def test_scan_reads_what_is_left() -> None:
    _, store, log = rolled()
    rewrite(log, 1, 12, Change(lambda offset: offset == 4))
    settle(store)
    found: list[int] = []
    job = log.sealed.scan_job(1, 23, lambda base_offset, count, payload: found.append(base_offset) or base_offset < 24)  # type: ignore[func-returns-value]
    while not job.step():
        pass
    assert found == [4, 20, 22, 24]


def rewrite_elsewhere(log: GroupLog, first_index: int, stop_index: int, change: Change) -> bool:
    """Like `rewrite`, but another process writes the new segment."""
    job = log.sealed.rewrite_job(first_index, stop_index, change)
    assert job is not None
    fs, order = job._files.fs, msgspec.msgpack.decode(job.order(), type=Order)
    files = order.files(fs, lambda _: -1)
    fs.mkdir(files.aside)
    other = RewriteJob(files, order.infos, order.number, change, lambda: True, lambda _: True)
    while not other.step():
        pass
    job.take(other.result())
    return job.complete()


def compacting(fs: MemoryFileSystem, rewrite: Callable[[GroupLog, int, int, Change], bool]) -> None:
    _, store, log = rolled(fs)
    rewrite(log, 1, 12, Change(lambda offset: offset == 4))
    settle(store)
    rewrite(log, 12, 34, Change())
    settle(store)
    commit(store, log, 2)
    rewrite(log, 1, 34, Change(lambda offset: offset == 4))
    settle(store)


@pytest.mark.slow
@pytest.mark.parametrize("rewrite", [rewrite, rewrite_elsewhere])
@pytest.mark.parametrize("keep", ["none", "random", "all"])
def test_power_cut_leaves_the_old_segments_or_the_new_ones(keep: Keep, rewrite: Callable[[GroupLog, int, int, Change], bool]) -> None:
    first = count_changes(rolled)
    _, _, log = rolled()
    old, places = payloads(log), positions(log)
    cuts = moments(lambda fs: compacting(fs, rewrite), first=first)
    assert len(cuts) > 60
    seen: set[int] = set()
    for fuse, fs, _ in cuts:
        fs.crash(Random(fuse), keep)
        store = open_store(fs)
        log = store.groups[GROUP]  # type: ignore[assignment]
        assert not log.quarantined
        for _ in range(2):
            assert positions(log)[: len(places)] == places
            new = payloads(log)[: len(places)]
            for segment in (slice(0, 11), slice(11, 33), slice(33, None)):
                emptied = sum(not payload for payload in new[segment])
                assert new[segment] == old[segment] or (emptied and segment.stop)
            seen.add(sum(not payload for payload in new))
            settle(store)
            store.close()
            assert all(problem.torn_tail for problem in inspect.verify("/d", fs=fs).problems)  # an index may be missing; it is rebuilt
            store = open_store(fs)
            log = store.groups[GROUP]  # type: ignore[assignment]
    assert len(seen) >= 3, "each of the states was found after some power cut"


def test_a_follower_stores_what_is_left() -> None:
    _, store, log = rolled()
    assert rewrite(log, 1, 34, Change(lambda offset: offset == 8))
    settle(store)
    _, other, copy = new_store()
    while copy.last_index < log.last_index:
        job = log.read_job(copy.last_index + 1, 1500)
        job.run()
        copy.append(job.entries)
        settle(other)
        copy.advance_commit(copy.last_index)
        settle(other)
    assert positions(copy) == positions(log) and payloads(copy) == payloads(log)
    assert copy.next_offset == log.next_offset


def test_entries_that_were_emptied_before_are_not_restored_and_count_for_a_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small compacted log has a gap entry for each request that it ever got."""
    monkeypatch.setattr("wal.gaps.ENTRIES_MAX", 50)
    monkeypatch.setattr("wal.segments.rewriting.ENTRIES_MAX", 50)
    fs, store, log = rolled()
    for count in (30, 20, 20, 20, 60) * 2:  # gaps that are copied, combined, or do not fit together
        commit(store, log, count)
        settle(store)
        start(log)
        settle(store)
        assert rewrite(log, log.sealed.segments()[-1].first_index, log.last_index + 1, Change())
    before = positions(log)
    with monkeypatch.context() as patched:
        patched.delattr("wal.segments.segment.entries_of")
        assert rewrite(log, 1, log.last_index + 1, Change())
        patched.setattr("wal.segments.rewriting.STEP_BYTES", 2000)  # more than the frames take
        scan, job = log.sealed.scan_job(1, log.last_index + 1, lambda *_: True), log.sealed.rewrite_job(1, log.last_index + 1, Change())
        assert job is not None and not job.step() and not scan.step()
        scan.close()
        job.complete(False)
    settle(store)
    assert positions(log) == before
    assert inspect.verify("/d", fs=fs).problems == []
