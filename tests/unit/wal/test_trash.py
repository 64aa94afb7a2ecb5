"""Deletion of files that left the log."""

from __future__ import annotations

import errno
from pathlib import Path
from random import Random

import pytest

from chronik._base.errors import DiskFullError, TemporaryError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, add, checkpoint, flush, new_store, open_store, settle, write
from wal.api import AppliedState
from wal.entry import group_id
from wal.filesystem import RealFileSystem
from wal.logs import trash
from wal.logs.group_log import GroupLog
from wal.logs.jobs import WriteBehindJob
from wal.logs.store import WalStore
from wal.logs.trash import TrashJob


class Clock:
    def __init__(self) -> None:
        self.ms = 1_000_000

    def __call__(self) -> int:
        return self.ms


def released(delay_ms: int) -> tuple[MemoryFileSystem, WalStore, GroupLog, Clock]:
    """A log whose first segment was just released, and the clock of the store."""
    fs, store, log = new_store()
    store.access.now_ms = clock = Clock()
    log.delete_delay_ms = delay_ms
    log.capture_state = lambda: AppliedState(log.committed_index, b"state")
    add(log, 60)
    settle(store)
    log.advance_commit(60)
    log.start_segment(AppliedState(60, b"state"))
    log.release(120)
    settle(store)
    return fs, store, log, clock


def test_files_are_deleted_after_the_delay() -> None:
    fs, store, _, clock = released(60_000)
    name = f"{GROUP[:16].hex()}_wal_3_00000001"
    assert fs.list("/d/wal/topic") == ["raft_3", "wal_3_00000002.idx", "wal_3_00000002.log"]
    assert fs.list("/d/trash") == [f"{name}.idx", f"{name}.log"]
    clock.ms += 59_999
    settle(store)
    assert len(fs.list("/d/trash")) == 2
    clock.ms += 1
    settle(store)
    assert fs.list("/d/trash") == []


def test_a_full_disk_ends_the_delay() -> None:
    fs, store, log, _ = released(60_000)
    fs.faults.free_bytes = 0
    add(log, 100)
    flush(store)
    log.advance_commit(160)
    with pytest.raises(DiskFullError):
        settle(store)
    assert len(fs.list("/d/trash")) == 2
    job = store.next_background()
    assert isinstance(job, TrashJob)
    job.run()
    job.complete()
    assert fs.list("/d/trash") == []


def test_a_restart_ends_the_delay() -> None:
    fs, _, _, _ = released(60_000)
    fs.crash(Random(1), "none")
    store = open_store(fs)
    settle(store)
    assert fs.list("/d/trash") == []


def test_a_file_that_is_kept_under_another_name_is_not_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trash, "STEP_BYTES", 10)
    files = RealFileSystem()
    segment, kept = tmp_path / "segment", tmp_path / "kept"
    segment.write_bytes(bytes(100))
    kept.hardlink_to(segment)
    job = TrashJob(files, str(tmp_path), [str(segment)])
    job.run()
    assert not job.left and not segment.exists() and len(kept.read_bytes()) == 100


def test_a_large_file_is_deleted_in_steps_between_other_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trash, "STEP_BYTES", 4096)
    fs, store, log, clock = released(1)
    add(log, 50)
    settle(store)
    log.advance_commit(110)
    clock.ms += 1
    kinds = []
    while fs.list("/d/trash"):
        job = store.next_background()
        assert job is not None
        kinds.append(type(job))
        job.run()
        job.complete()
    assert kinds[:3] == [TrashJob, WriteBehindJob, TrashJob] and kinds.count(TrashJob) > 3


def test_many_small_files_are_deleted_by_one_job() -> None:
    """A job for each file fell behind: producers filled small segments faster than the thread came round to delete them."""
    fs, store, log, clock = released(1)
    for number in range(20):
        add(log, 3)
        settle(store)
        log.advance_commit(log.last_index)
        log.start_segment(AppliedState(log.last_index, b"state %d" % number))
    log.release(log.next_offset)
    while (job := store.next_flush() or store.next_background()) is not None:
        job.run()
        job.complete()
    assert len(fs.list("/d/trash")) > 40
    clock.ms += 1
    job = store.next_background()
    assert job is not None
    job.run()
    job.complete()
    assert fs.list("/d/trash") == []


def test_files_that_could_not_be_deleted_stay_in_the_trash(monkeypatch: pytest.MonkeyPatch) -> None:
    fs, store, _, clock = released(1)
    clock.ms += 1
    before = fs.list("/d/trash")
    original = MemoryFileSystem.remove

    def refuse(files: MemoryFileSystem, path: str) -> None:
        if path.endswith(before[1]):
            raise OSError(errno.EMFILE, "too many open files", path)
        original(files, path)

    monkeypatch.setattr(MemoryFileSystem, "remove", refuse)
    job = store.next_background()
    assert isinstance(job, TrashJob)
    with pytest.raises(TemporaryError):
        job.run()
    assert fs.list("/d/trash") == before[1:]
    monkeypatch.setattr(MemoryFileSystem, "remove", original)
    settle(store)
    assert fs.list("/d/trash") == []


@pytest.mark.parametrize("deleted", [0, 1])
def test_a_damaged_file_of_another_topic_of_the_same_name_stays(deleted: int) -> None:
    """A deleted topic that can be restored has its files beside those of its successor."""
    fs, store, log = new_store()
    logs = [log, store.create_group(group_id(b"successor".ljust(16), 3), "topic", b"voters")]
    files = []
    for one in logs:
        before = set(fs.list("/d/wal/topic")) if fs.exists("/d/wal/topic") else set()
        write(store, one, 60, 100)
        files.append({name for name in set(fs.list("/d/wal/topic")) - before if name.endswith(".log")})
    for name in files[1 - deleted]:
        fs.flip_bit(f"/d/wal/topic/{name}", 10)
    store.delete_group(logs[deleted].group_id)
    settle(store)
    checkpoint(store)
    assert {name for name in fs.list("/d/wal/topic") if name.endswith(".log")} == files[1 - deleted] != set()
