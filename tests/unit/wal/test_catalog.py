"""The catalog keeps checkpoints small, whatever the number of sealed segments."""

from __future__ import annotations

import errno
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chronik._base.errors import DamageError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, checkpoint, open_store, payloads, settle, write
from wal.checkpoints.catalog import shared_span
from wal.checkpoints.checkpoint import Checkpoint, read_checkpoint
from wal.checkpoints.writer import CheckpointWriter
from wal.filesystem import read_file
from wal.logs.checkpoint_draft import record_of
from wal.logs.group_log import GroupLog
from wal.logs.store import WalStore
from wal.segments.segment_list import ROW
from wal.tools import inspect

SETTINGS = replace(SMALL, checkpoint_segments_max=5)


def grow(store: WalStore, log: GroupLog, segments: int) -> None:
    while len(log.sealed.segments()) < segments:
        write(store, log, 1, 5000)
    checkpoint(store)


def filled(segments: int) -> tuple[MemoryFileSystem, WalStore, GroupLog]:
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs, SETTINGS)
    log = store.create_group(GROUP, "topic", b"voters")
    grow(store, log, segments)
    return fs, store, log


def files(fs: MemoryFileSystem, kind: str) -> list[str]:
    return sorted(path for path in fs.paths() if path.startswith(f"/d/{kind}_"))


def check_recovery(fs: MemoryFileSystem, log: GroupLog) -> WalStore:
    expected = payloads(log, log.first_index)
    fs.crash(Random(1), "none")
    store = open_store(fs, SETTINGS)
    assert not store.groups[GROUP].quarantined
    assert payloads(store.groups[GROUP], log.first_index) == expected  # type: ignore[arg-type]
    return store


def test_a_checkpoint_does_not_grow_with_the_number_of_segments() -> None:
    fs, store, log = filled(5)
    small = fs.size(files(fs, "checkpoint")[-1])
    grow(store, log, 100)
    assert fs.size(files(fs, "checkpoint")[-1]) < 1.5 * small
    assert len(files(fs, "catalog")) <= 4, "one for each checkpoint, with its copy"
    check_recovery(fs, log)


def test_a_small_node_writes_checkpoints_that_the_previous_release_reads() -> None:
    fs, store, log = filled(5)
    assert (read_file(fs, files(fs, "checkpoint")[-1])[8], files(fs, "catalog")) == (3, [])
    grow(store, log, 6)
    assert read_file(fs, files(fs, "checkpoint")[-1])[8] == 4


def test_deletions_need_no_new_catalog_and_an_unused_one_is_removed() -> None:
    fs, store, log = filled(20)
    checkpoint(store)
    catalogs = files(fs, "catalog")
    for first, expected in ((log.segments()[7], catalogs), (log.segments()[-1], [])):
        log.truncate_prefix(first.first_index, first.first_offset)
        settle(store)
        checkpoint(store)
        assert files(fs, "catalog") == expected
    check_recovery(fs, log)


@pytest.mark.parametrize("which", [-1, -2])
def test_damage_to_the_catalog_or_its_copy_is_reported_and_repaired(which: int) -> None:
    fs, _, log = filled(20)
    path = files(fs, "catalog")[which]
    fs.flip_bit(path, 100)
    assert [problem.file for problem in inspect.verify("/d", fs=fs).problems] == [path]
    store = check_recovery(fs, log)
    checkpoint(store)
    checkpoint(store)
    assert not fs.exists(path) and len(files(fs, "catalog")) == 2


def test_a_node_without_its_catalog_does_not_start() -> None:
    fs, _, _ = filled(20)
    fs.crash(Random(1), "none")
    for path in files(fs, "catalog"):
        fs.remove(path)
    with pytest.raises(DamageError, match="the catalog of the checkpoint is missing"):
        open_store(fs, SETTINGS)


def test_the_previous_checkpoint_keeps_its_catalog_after_a_restart() -> None:
    fs, _, log = filled(20)
    old = files(fs, "catalog")[-2:]
    checkpoint(check_recovery(fs, log))
    assert files(fs, "catalog")[:-2] == old


def test_a_checkpoint_is_written_although_a_catalog_does_not_fit(monkeypatch: pytest.MonkeyPatch) -> None:
    fs, store, log = filled(6)
    catalogs = files(fs, "catalog")
    open_file = MemoryFileSystem.open

    def only_the_copy_fits(self: MemoryFileSystem, path: str, **flags: bool) -> object:
        if "catalog" in path and "copy" not in path and flags.get("create"):
            raise OSError(errno.ENOSPC, "No space left on device")
        return open_file(self, path, **flags)

    monkeypatch.setattr(MemoryFileSystem, "open", only_the_copy_fits)
    grow(store, log, 20)
    assert files(fs, "catalog") == catalogs
    check_recovery(fs, log)


def test_a_catalog_never_takes_the_space_that_its_checkpoint_needs() -> None:
    full, _, log = filled(20)
    planned = Checkpoint(1000, 1, 0, 0, 0, [record_of(log, [])], [])
    written = []
    for free_bytes in range(1000, 4000, 50):
        fs = full.clone()
        fs.faults.free_bytes = free_bytes
        CheckpointWriter(fs, "/d", 5).write(planned, {GROUP: log.durable.segments.sealed.rows})
        written.append(len(read_checkpoint(fs, "/d", 1000).groups[0].segments))
    assert set(written) == {21}


def test_a_group_that_is_created_again_gets_no_segments_of_its_predecessor() -> None:
    fs, store, _ = filled(20)
    store.delete_group(GROUP)
    settle(store)
    log = store.create_group(GROUP, "topic", b"voters")
    grow(store, log, 3)
    check_recovery(fs, log)


@given(st.integers(0, 20), st.integers(0, 20), st.integers(0, 5), st.integers(0, 5))
def test_the_shared_span_is_what_retention_and_compaction_left(listed: int, removed: int, rewritten: int, added: int) -> None:
    def rows(*numbers: int) -> bytes:
        return b"".join(ROW.pack(number, *[-1] * 9) for number in numbers)

    span = shared_span(rows(*range(listed)), rows(*range(100, 100 + rewritten), *range(removed, listed), *range(200, 200 + added)))
    assert span == ((rewritten, removed, listed - removed) if removed < listed else (0, 0, 0))
