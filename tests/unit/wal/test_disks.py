"""`journal/` and `wal/` on disks of their own: moves, mistakes of operators, power cuts and full disks."""

from __future__ import annotations

import errno
import os
import shutil
import sys
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from chronik._base.errors import DataDirectoryError, TemporaryError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, add, checkpoint, open_store, payloads, settle, write
from wal.filesystem import RealFileSystem
from wal.logs.stamps import LOSS_FILE, STAMP_FILE
from wal.tools.inspect import verify

pytestmark = [pytest.mark.medium, pytest.mark.skipif(sys.platform == "win32", reason="links need a privilege there")]
both = pytest.mark.parametrize("name", ["journal", "wal"])


def grow(data, count=30):
    """Run a node that adds entries. Returns all that it has."""
    store = open_store(RealFileSystem(), directory=str(data))
    try:
        log = store.groups.get(GROUP) or store.create_group(GROUP, "topic", b"voters")
        assert not log.quarantined
        write(store, log, count, 1000)
        return payloads(log)
    finally:
        store.close()


def move(data, name, target):
    shutil.move(data / name, target)
    (data / name).symlink_to(target)


def files_of(*places):
    return {path: path.read_bytes() for place in places for path in place.rglob("*") if path.is_file() and "lock" not in path.name}


def assert_refused(data, why, *others):
    before = files_of(data, *others)
    with pytest.raises(DataDirectoryError, match=why):
        grow(data)
    assert files_of(data, *others) == before


@both
def test_a_folder_is_moved_linked_and_moved_back(tmp_path, second_disk, name):
    first = grow(tmp_path)
    move(tmp_path, name, second_disk / name)
    (second_disk / name / "lost+found").mkdir()
    assert grow(tmp_path)[:30] == first
    assert verify(tmp_path).problems == []
    (tmp_path / name).unlink()
    shutil.move(second_disk / name, tmp_path / name)
    assert len(grow(tmp_path)) == 90
    assert (tmp_path / name / "lost+found").is_dir()


def test_a_new_node_takes_new_disks(tmp_path, second_disk):
    for name in ("journal", "wal"):
        (second_disk / name / "lost+found").mkdir(parents=True)
        (tmp_path / name).symlink_to(second_disk / name)
    assert len(grow(tmp_path)) == 30


def test_segments_are_deleted_on_their_own_disk(tmp_path, second_disk):
    grow(tmp_path)
    (tmp_path / "trash" / "left").write_bytes(b"from before the move")
    move(tmp_path, "wal", second_disk / "wal")
    store = open_store(RealFileSystem(), directory=str(tmp_path))
    store.delete_group(GROUP)
    settle(store)
    checkpoint(store)
    store.close()
    assert not list(second_disk.rglob("*.log")) and not list((tmp_path / "trash").iterdir())


@both
@pytest.mark.parametrize("has_run_there", [False, True])
@pytest.mark.parametrize("left", ["a dangling link", "a link to an empty mount point", "an empty mount point", "nothing"])
def test_a_disk_that_is_not_mounted_stops_the_start_and_costs_nothing(tmp_path, second_disk, name, has_run_there, left):
    grow(tmp_path)
    move(tmp_path, name, second_disk / name)
    if has_run_there:
        grow(tmp_path, 0)
    (second_disk / name).rename(second_disk / "away")
    if left == "a link to an empty mount point":
        (second_disk / name).mkdir()
    elif left != "a dangling link":
        (tmp_path / name).unlink()
    if left == "an empty mount point":
        (tmp_path / name).mkdir()
    assert_refused(tmp_path, "mount its disk|is missing", second_disk)
    assert verify(tmp_path).problems
    with suppress(FileNotFoundError):
        (tmp_path / name).unlink() if (tmp_path / name).is_symlink() else (tmp_path / name).rmdir()
    (tmp_path / name).symlink_to(second_disk / "away")
    assert len(grow(tmp_path, 0)) == 30


@both
def test_the_folder_of_another_node_is_never_touched(tmp_path, name):
    one, other = tmp_path / "one", tmp_path / "other"
    grow(one)
    grow(other, 60)
    shutil.rmtree(one / name)
    (one / name).symlink_to(other / name)
    (other / name / LOSS_FILE).touch()
    assert_refused(one, "belongs to another data directory", other)
    (tmp_path / "new").mkdir()
    (tmp_path / "new" / name).symlink_to(other / name)
    assert_refused(tmp_path / "new", "has files, but .* is new", other)


@both
@pytest.mark.parametrize("copied_before_the_move", [False, True])
def test_an_older_copy_of_a_folder_is_refused_until_its_loss_is_accepted(tmp_path, second_disk, name, copied_before_the_move):
    grow(tmp_path)
    if not copied_before_the_move:
        move(tmp_path, name, second_disk / name)
        grow(tmp_path, 0)
    shutil.copytree(tmp_path / name, second_disk / "old")
    grow(tmp_path)
    (tmp_path / name).rename(tmp_path / "newest")
    (tmp_path / name).symlink_to(second_disk / "old")
    assert_refused(tmp_path, "is incomplete" if copied_before_the_move else "is an older copy", second_disk)
    (second_disk / "old" / LOSS_FILE).touch()
    for _ in range(2):
        store = open_store(RealFileSystem(), directory=str(tmp_path))
        assert store.groups[GROUP].quarantined
        settle(store)
        store.close()
        assert not (second_disk / "old" / LOSS_FILE).exists()


def test_a_copy_of_the_directory_cannot_cut_the_segments_that_its_link_leads_to(tmp_path, second_disk):
    data, copy = tmp_path / "data", tmp_path / "copy"
    grow(data)
    move(data, "wal", second_disk / "wal")
    shutil.copytree(data, copy, symlinks=True)
    running = open_store(RealFileSystem(), directory=str(data))
    assert_refused(copy, "in use by another process", second_disk)
    running.close()
    assert_refused(copy, "is newer than the rest", second_disk)
    assert len(grow(data, 0)) == 30


def test_a_directory_without_stamps_is_checked_by_its_segments(tmp_path, second_disk):
    """As 0.3.0 leaves it."""
    grow(tmp_path)
    for path in (tmp_path / "stamps", tmp_path / "wal" / STAMP_FILE, tmp_path / "journal" / STAMP_FILE):
        path.unlink()
    shutil.move(tmp_path / "wal", second_disk / "wal")
    assert_refused(tmp_path, "is incomplete")
    (tmp_path / "wal").symlink_to(second_disk / "wal")
    assert len(grow(tmp_path, 0)) == 30


@pytest.mark.parametrize("file", ["stamps", f"wal/{STAMP_FILE}", f"journal/{STAMP_FILE}"])
def test_a_damaged_stamp_is_repaired_on_one_disk_and_needs_consent_on_two(tmp_path, second_disk, file):
    grow(tmp_path)
    (tmp_path / file).write_bytes(bytes(36))
    grow(tmp_path, 0)
    move(tmp_path, "wal", second_disk / "wal")
    grow(tmp_path, 0)
    (tmp_path / file).write_bytes(bytes(36))
    assert_refused(tmp_path, LOSS_FILE, second_disk)
    for name in ("journal", "wal"):
        (tmp_path / name / LOSS_FILE).touch()
    grow(tmp_path, 0)
    assert len(grow(tmp_path, 0)) == 30


def test_no_checkpoint_is_written_after_the_disk_has_gone(tmp_path, second_disk):
    grow(tmp_path)
    shutil.copytree(tmp_path / "wal", second_disk / "below the mount")
    move(tmp_path, "wal", second_disk / "wal")
    store = open_store(RealFileSystem(), directory=str(tmp_path))
    (second_disk / "wal").rename(second_disk / "away")
    (second_disk / "below the mount").rename(second_disk / "wal")
    write(store, store.groups[GROUP], 10, 1000)
    with pytest.raises(OSError, match="unmounted"):
        checkpoint(store)
    store.close()
    shutil.rmtree(second_disk / "wal")
    (second_disk / "away").rename(second_disk / "wal")
    assert len(grow(tmp_path, 0)) == 40


class PowerCut(BaseException):
    pass


class ThreeDisks:
    """Directory, journal and segments on a disk each. They lose unsynced changes independently, and no rename crosses them."""

    def __init__(self):
        self.disks = {name: MemoryFileSystem(Random(1)) for name in ("/d/journal", "/d/wal", "/d")}
        self.calls_left = -1
        for path, disk in self.disks.items():
            disk.mkdir("/")
            disk.mkdir(path)

    def _of(self, path):
        self.calls_left -= 1
        if self.calls_left == 0:
            raise PowerCut
        return next(disk for top, disk in self.disks.items() if f"{path}/".startswith(f"{top}/"))

    def __getattr__(self, name):
        return lambda path, *more, **named: getattr(self._of(path), name)(path, *more, **named)

    def is_apart(self, path):
        return path in ("/d/journal", "/d/wal")

    def random_bytes(self, count):
        return bytes(range(count))

    def rename(self, source, target):
        disk = self._of(source)
        if disk is not self._of(target):
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV), source)
        disk.rename(source, target)


@pytest.mark.parametrize("seed", range(12))
def test_power_cuts_at_any_step_lose_nothing_and_never_look_like_a_mistake(seed):
    random, fs, flushed = Random(seed), ThreeDisks(), []
    settings = replace(SMALL, write_once_bytes=2 << 10)
    for _ in range(25):
        fs.calls_left = -1 if random.random() < 0.2 else random.randrange(1, 300)
        with suppress(PowerCut):
            store = open_store(fs, settings)
            log = store.groups.get(GROUP) or store.create_group(GROUP, "topic", b"voters")
            assert not log.quarantined and payloads(log)[: len(flushed)] == flushed
            for _ in range(3):
                write(store, log, random.randrange(1, 4), random.choice((100, 3000)))
                flushed = payloads(log)
                checkpoint(store)
        for disk in fs.disks.values():
            disk.crash(random)
    assert flushed


def work(store, log):
    for _ in range(30):
        for job in filter(None, (store.next_flush(), store.next_background())):
            with suppress(TemporaryError):
                job.run()
                job.complete()
        log.advance_commit(log.flushed_index)


@pytest.mark.parametrize("full", ["/d", "/d/journal", "/d/wal"])
def test_a_full_disk_refuses_records_until_it_has_space(full):
    fs = ThreeDisks()
    store = open_store(fs, replace(SMALL, reserve_bytes=128 << 10))
    log = store.create_group(GROUP, "topic", b"voters")
    fs.disks[full].faults.free_bytes = 0
    add(log, 10, 1000)
    work(store, log)
    assert store.disk_full and store.disks.tightest().path == full
    fs.disks[full].faults.free_bytes = 1 << 20
    work(store, log)
    assert not store.disk_full
    write(store, log, 100, 1000)
    assert len(payloads(log)) == 110


def test_the_journals_disk_needs_no_reserve():
    fs = ThreeDisks()
    fs.disks["/d/journal"].faults.free_bytes = SMALL.journal_bytes + 4096
    store = open_store(fs, replace(SMALL, reserve_bytes=128 << 10))
    log = store.create_group(GROUP, "topic", b"voters")
    for _ in range(60):
        write(store, log, 5, 1000)
        assert not store.disk_full
