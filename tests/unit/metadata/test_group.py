"""Snapshots of `__meta` in real files: creation, trimming, restore, transfer."""

from __future__ import annotations

import errno
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from broker.metadata.leaders import LeaderTable
from broker.metadata.replication.group import SNAPSHOT_LOG_BYTES, MetaGroup, SnapshotLimits
from broker.metadata.replication.snapshots import SnapshotFiles, SnapshotFileWriter
from chronik._base.errors import DamageError, DataDirectoryError, DiskFullError
from raft.core.membership import encode, simple
from raft.core.replica_id import replica_of
from tests.unit.metadata.support import Disk
from wal.api import AppliedState
from wal.entry import META_GROUP, Entry, group_id
from wal.filesystem import RealFileSystem
from wal.snapshot import SnapshotStore

BASE = encode(simple([1]))
GROWN = encode(simple([1], [2]))


class Log:
    """Entries 1 … `last`, all of term 1; each consumes two offsets."""

    def __init__(self, last: int = 0, first: int = 1, applied_state: AppliedState | None = None) -> None:
        self.first_index, self.last_index, self.next_offset = first, last, 2 * last
        self.applied_state = applied_state
        self.quarantined = ""
        self.configurations = [(0, BASE)]
        self.in_memory_from = 1
        self.trimmed: list[tuple[int, int]] = []

    def term(self, index: int) -> int | None:
        return 1 if self.first_index - 1 <= index <= self.last_index else None

    def memory_slice(self, low: int, max_bytes: int) -> list[Entry] | None:
        if low < self.in_memory_from:
            return None
        return [Entry(1, low, 0, (), 0, 0, 2 * (low - 1), 2)] if low <= self.last_index else []

    def truncate_prefix(self, index: int, offset: int) -> None:
        self.trimmed.append((index, offset))
        self.first_index = index


class Group:
    def __init__(self, log: Log, applied: int) -> None:
        self.group_id, self.log, self.applied_index = META_GROUP, log, applied
        self.reports: list[tuple[int, bool]] = []
        self.touched = 0
        self.refused: list[int] = []
        self.installed: list[tuple[int, int, bytes, int, bytes]] = []
        self.replaces = True
        self.core = SimpleNamespace(report_snapshot=lambda replica, ok: self.reports.append((replica, ok)))

    def install_snapshot(self, index: int, term: int, configuration: bytes, next_offset: int, data: bytes) -> bool:
        self.installed.append((index, term, configuration, next_offset, data))
        return self.replaces

    def touch(self) -> None:
        self.touched += 1

    def refuse_snapshot(self, index: int) -> None:
        self.refused.append(index)


class World:
    """A MetaGroup with fakes for everything except files. `threshold`: entries per snapshot. `kept`: entries that stay in the log."""

    def __init__(self, directory: Path, log: Log, applied: int, threshold: int = 10, kept: int = 3) -> None:
        self.disk = Disk()
        self.sent: list[tuple[int, int, int, Any]] = []
        self.fatal: list[BaseException] = []
        self.machine: Any = SimpleNamespace(applied_bytes=0, snapshot=lambda: b"state of %d" % self.group.applied_index)
        self.group: Any = Group(log, applied)
        driver: Any = SimpleNamespace(is_open=lambda group: True, fatal=self.fatal.append)
        store = SnapshotStore(RealFileSystem(), str(directory / "snapshots"))
        files = SnapshotFiles(RealFileSystem(), store)
        self.meta = MetaGroup(driver, self.machine, LeaderTable(1), files, self.disk, self._send, SnapshotLimits(threshold, kept))

    def _send(self, peer: int, group: bytes, index: int, term: int, done: Any) -> None:
        self.sent.append((peer, index, term, done))

    @property
    def store(self) -> SnapshotStore:
        return self.meta.files.store


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in (directory / "snapshots").iterdir())


def test_snapshot_after_enough_entries_then_log_is_trimmed(tmp_path: Path) -> None:
    world = World(tmp_path, Log(last=12), applied=9)
    world.meta.maybe_snapshot(world.group)
    assert world.disk.jobs == []
    world.group.applied_index = 11
    world.group.log.configurations.append((12, GROWN))  # after the snapshot's index
    world.meta.maybe_snapshot(world.group)
    world.meta.maybe_snapshot(world.group)  # one at a time
    assert len(world.disk.jobs) == 1
    assert world.group.log.trimmed == []
    world.disk.run()
    found = world.store.latest()
    assert found is not None
    assert (found.index, found.term, found.next_offset, found.configuration) == (11, 1, 22, BASE)
    assert world.store.read(found) == b"state of 11"
    assert world.group.log.trimmed == [(9, 16)]  # entries 9, 10 and 11 stay
    assert world.group.touched == 1
    assert (world.meta.snapshot_index, world.meta.snapshot_size) == (11, found.size_bytes)


def test_snapshot_after_enough_bytes(tmp_path: Path) -> None:
    world = World(tmp_path, Log(last=4), applied=4, threshold=1000, kept=1)
    world.machine.applied_bytes = SNAPSHOT_LOG_BYTES - 1
    world.meta.maybe_snapshot(world.group)
    assert world.disk.jobs == []
    world.machine.applied_bytes += 1
    world.meta.maybe_snapshot(world.group)
    world.disk.run()
    assert names(tmp_path) == ["snapshot_4.snap"]
    world.group.applied_index = 5
    world.group.log.last_index, world.group.log.next_offset = 5, 10
    world.meta.maybe_snapshot(world.group)
    assert world.disk.jobs == []  # bytes are counted from the last snapshot


def test_failed_snapshot_trims_nothing_and_is_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(tmp_path, Log(last=20), applied=20)

    def full(*_: object) -> None:
        raise DiskFullError("no space: free some")

    with monkeypatch.context() as patch:
        patch.setattr(SnapshotStore, "write", full)
        world.meta.maybe_snapshot(world.group)
        world.disk.run()
    assert world.group.log.trimmed == []
    assert world.meta.snapshot_index == 0
    world.meta.maybe_snapshot(world.group)
    world.disk.run()
    assert world.meta.snapshot_index == 20


def test_no_snapshot_without_the_next_offset(tmp_path: Path) -> None:
    world = World(tmp_path, Log(last=20), applied=15)
    world.group.log.in_memory_from = 18
    assert not world.meta.make_snapshot(world.group)
    world.group.log.in_memory_from = 16
    assert world.meta.make_snapshot(world.group)


@pytest.mark.parametrize("in_checkpoint", [0, 5, 30])
def test_newer_of_checkpoint_and_snapshot_is_restored(tmp_path: Path, in_checkpoint: int) -> None:
    log = Log(last=40, applied_state=AppliedState(in_checkpoint, b"checkpoint") if in_checkpoint else None)
    world = World(tmp_path, log, applied=0)
    world.store.write(20, 1, b"snapshot", BASE, 40)
    world.meta._restore(log)
    assert log.applied_state == (AppliedState(30, b"checkpoint") if in_checkpoint == 30 else AppliedState(20, b"snapshot"))
    assert world.meta.snapshot_index == 20


def test_received_but_not_installed_snapshot_is_ignored(tmp_path: Path) -> None:
    """After a kill between writing the file and installing it, the log does not continue the snapshot."""
    log = Log(last=40)
    world = World(tmp_path, log, applied=0)
    world.store.write(30, 1, b"installed", BASE, 60)
    world.store.write(90, 1, b"received only", BASE, 180)
    world.meta._restore(log)
    assert log.applied_state == AppliedState(30, b"installed")
    world.store.write(35, 2, b"of another term", BASE, 70)
    world.meta._restore(log)
    assert world.meta.snapshot_index == 30
    assert names(tmp_path) == ["snapshot_30.snap"]


def test_damaged_snapshot_is_skipped_and_missing_state_stops_the_node(tmp_path: Path) -> None:
    log = Log(last=40, first=21)
    world = World(tmp_path, log, applied=0)
    world.store.write(20, 1, b"first", BASE, 40)
    world.store.write(30, 1, b"second", BASE, 60)
    newest = tmp_path / "snapshots" / "snapshot_30.snap"
    newest.write_bytes(newest.read_bytes()[:-1] + b"\x00")
    world.meta._restore(log)
    assert log.applied_state == AppliedState(20, b"first")
    (tmp_path / "snapshots" / "snapshot_20.snap").unlink()
    log.applied_state = None
    with pytest.raises(DataDirectoryError, match=r"begins after index 20.*restore the files.*unregister"):
        world.meta._restore(log)


def test_follower_gets_the_snapshot_or_waits_for_a_new_one(tmp_path: Path) -> None:
    world = World(tmp_path, Log(last=20), applied=20)
    world.meta.on_snapshot_needed(world.group, 2, 15, 1)
    assert world.group.reports == [(2, False)]  # the leader asks again
    assert world.sent == []
    world.disk.run()
    replica = replica_of(2, 3)
    world.meta.on_snapshot_needed(world.group, replica, 15, 1)
    ((peer, index, term, done),) = world.sent
    assert (peer, index, term) == (2, 20, 1)
    done(True)
    assert world.group.reports == [(2, False), (replica, True)]
    reader = world.meta.files.source.open(META_GROUP, 20, 1)
    assert reader.read(0, reader.size) == (tmp_path / "snapshots" / "snapshot_20.snap").read_bytes()
    reader.close()
    with pytest.raises(DamageError):
        world.meta.files.source.open(META_GROUP, 21, 1)
    with pytest.raises(DamageError):
        world.meta.files.source.open(group_id(b"t" * 16, 0), 20, 1)


def transfer(source: Path, world: World, index: int, chunk: int = 16) -> tuple[SnapshotFileWriter, bytes]:
    data = source.read_bytes()
    writer = world.meta.files.receiver.open(META_GROUP, index, 1, len(data))
    for position in range(0, len(data), chunk):
        writer.write(position, data[position : position + chunk])
    return writer, data


def test_received_snapshot_is_checked_and_installed(tmp_path: Path) -> None:
    sender, receiver = World(tmp_path / "a", Log(), applied=0), World(tmp_path / "b", Log(), applied=0)
    path = Path(sender.store.write(50, 4, b"whole state", GROWN, 99).path)
    writer, _ = transfer(path, receiver, 50)
    name = writer.finish()
    receiver.meta.on_snapshot_received(receiver.group, 50, 1, name)
    assert receiver.group.installed == []  # not on the loop thread
    receiver.disk.run()
    assert receiver.group.installed == [(50, 4, GROWN, 99, b"whole state")]
    assert receiver.meta.snapshot_index == 50

    receiver.group.replaces = False  # the log already had these entries, so the state is not replaced
    writer, _ = transfer(Path(sender.store.write(60, 4, b"more", GROWN, 120).path), receiver, 60)
    receiver.meta.on_snapshot_received(receiver.group, 60, 1, writer.finish())
    receiver.disk.run()
    assert receiver.meta.snapshot_index == 50


def test_damaged_received_snapshot_is_refused(tmp_path: Path) -> None:
    world = World(tmp_path, Log(), applied=0)
    path = Path(world.store.write(50, 4, b"whole state", GROWN, 99).path)
    path.write_bytes(path.read_bytes()[:-3])
    world.meta.on_snapshot_received(world.group, 50, 1, str(path))
    world.disk.run()
    assert (world.group.installed, world.group.refused) == ([], [50])
    assert world.fatal == []


def test_interrupted_transfer_leaves_no_file_and_full_disk_has_its_own_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sender, receiver = World(tmp_path / "a", Log(), applied=0), World(tmp_path / "b", Log(), applied=0)
    path = Path(sender.store.write(50, 4, b"whole state", GROWN, 99).path)
    writer, _ = transfer(path, receiver, 50)
    writer.abort()
    assert names(tmp_path / "b") == []
    with pytest.raises(DamageError):  # a different file than announced
        transfer(path, receiver, 51)[0].finish()
    assert names(tmp_path / "b") == []
    with pytest.raises(DamageError):
        receiver.meta.files.receiver.open(group_id(b"t" * 16, 0), 50, 1, 10)

    def no_space(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    writer = receiver.meta.files.receiver.open(META_GROUP, 50, 1, 10)
    with monkeypatch.context() as patch:
        patch.setattr("wal.system.pwrite", no_space)
        with pytest.raises(DiskFullError):
            writer.write(0, b"x")
    writer.abort()
    assert names(tmp_path / "b") == []
