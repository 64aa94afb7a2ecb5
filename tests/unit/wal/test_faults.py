"""Disk faults on demand: off without the variable, and each fault can be switched on and off."""

from __future__ import annotations

import errno
import json
import os
import time
from pathlib import Path

import pytest

from wal.filesystem import RealFileSystem
from wal.journal.journal import PIECE_BYTES, make_journal_file
from wal.tools.faults import ENVIRONMENT, FaultyFileSystem, file_system


def test_without_the_variable_the_file_system_is_the_real_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(ENVIRONMENT, raising=False)
    assert type(file_system()) is RealFileSystem


def test_faults_follow_the_control_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    control = tmp_path / "faults.json"
    monkeypatch.setenv(ENVIRONMENT, str(control))
    fs = file_system()
    assert isinstance(fs, FaultyFileSystem)
    file = fs.open(str(tmp_path / "file"), write=True, create=True)
    file.pwrite(b"x", 0)
    file.fdatasync()  # no control file yet
    control.write_text(json.dumps({"fsync_error": True}))
    with pytest.raises(OSError) as caught:
        file.fdatasync()
    assert caught.value.errno == errno.EIO
    control.write_text(json.dumps({"free_bytes": 0}))
    file.pwrite(b"y", 0)  # no file can grow
    with pytest.raises(OSError) as caught:
        file.pwrite(b"y", 1)
    assert caught.value.errno == errno.ENOSPC and fs.free_bytes(str(tmp_path)) == 0
    control.write_text(json.dumps({"flush_delay_ms": 30}))
    start = time.monotonic()
    file.fdatasync()
    assert time.monotonic() - start >= 0.03
    control.write_text("{half")
    start = time.monotonic()
    file.fdatasync()  # the last faults stay in effect
    assert time.monotonic() - start >= 0.03
    control.write_text("{}")
    file.pwrite(b"z", 1)
    assert file.pread(9, 0) == b"yz" and fs.free_bytes(str(tmp_path)) > 0
    file.close()


def test_skipped_fsyncs_keep_the_content_and_journal_files_are_sparse(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    control = tmp_path / "faults.json"
    control.write_text(json.dumps({"skip_fsync": True}))
    monkeypatch.setenv(ENVIRONMENT, str(control))
    monkeypatch.setattr("wal.system.flush_data", lambda fd: pytest.fail("flushed"))
    monkeypatch.setattr("os.fsync", lambda fd: pytest.fail("flushed"))
    made = make_journal_file(file_system(), str(tmp_path), 1, 4 * PIECE_BYTES, direct=True)
    assert made.file.size() == 4 * PIECE_BYTES and os.stat(made.path).st_blocks == 0
    made.file.pwrite_durably(b"x" * 4096, PIECE_BYTES)
    assert made.file.pread(4097, PIECE_BYTES) == b"x" * 4096 + b"\0"
    made.file.close()
