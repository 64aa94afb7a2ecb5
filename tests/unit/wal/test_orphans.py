"""Segment files that no log needs when a data directory is opened."""

from __future__ import annotations

from random import Random

from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, add, new_store, open_store, payloads, settle
from wal.checkpoints.checkpoint import Checkpoint, load_checkpoint, write_checkpoint
from wal.logs.group_log import GroupLog
from wal.logs.store import WalStore


def written() -> tuple[MemoryFileSystem, WalStore, GroupLog]:
    """A log with ten entries in one segment, which no checkpoint names."""
    fs, store, log = new_store()
    settle(store)
    add(log, 10, 500)
    settle(store)
    log.advance_commit(10)
    settle(store)
    checkpoint = load_checkpoint(fs, "/d").checkpoint
    assert segments(fs) == ["wal_3_00000001.log"] and (checkpoint is None or not any(group.segments for group in checkpoint.groups))
    return fs, store, log


def segments(fs: MemoryFileSystem) -> list[str]:
    return [name for name in fs.list("/d/wal/topic") if name.endswith(".log")]


def test_a_segment_without_a_checkpoint_is_removed_and_its_number_not_used_again() -> None:
    fs, _, _ = written()
    fs.crash(Random(1), "all")
    store = open_store(fs)
    log = store.groups[GROUP]
    log.advance_commit(10)
    settle(store)
    assert segments(fs) == ["wal_3_00000002.log"] and len(payloads(log)) == 10  # type: ignore[arg-type]
    store.close()
    assert len(payloads(open_store(fs).groups[GROUP])) == 10  # type: ignore[arg-type]


def test_a_file_that_the_previous_checkpoint_names_stays() -> None:
    """If the newest checkpoint becomes unreadable, recovery needs the previous one with its files."""
    fs, store, _ = written()
    store.close()
    newest = load_checkpoint(fs, "/d").checkpoint
    assert newest is not None and newest.groups[0].segments
    without = [type(group)(**{**{name: getattr(group, name) for name in group.__struct_fields__}, "segments": []}) for group in newest.groups]
    fields = {name: getattr(newest, name) for name in newest.__struct_fields__}
    write_checkpoint(fs, "/d", Checkpoint(**{**fields, "sequence": newest.sequence + 1, "groups": without}))
    settle(open_store(fs))
    assert segments(fs) == ["wal_3_00000001.log"]


def test_files_of_a_damaged_log_stay() -> None:
    fs, store, log = written()
    log.quarantine("because")
    settle(store)
    fs.crash(Random(1), "all")
    settle(open_store(fs))
    assert segments(fs) == ["wal_3_00000001.log"]


def test_files_of_unknown_groups_stay() -> None:
    """Nothing proves that they are useless."""
    fs, _, _ = written()
    fs.crash(Random(1), "all")
    fs.mkdir("/d/wal/other")
    fs.rename("/d/wal/topic/wal_3_00000001.log", "/d/wal/other/wal_3_00000001.log")
    fs.sync_directory("/d/wal/other")
    store = open_store(fs, SMALL)
    settle(store)
    assert fs.list("/d/wal/other") == ["wal_3_00000001.log"] and len(payloads(store.groups[GROUP])) == 10  # type: ignore[arg-type]
