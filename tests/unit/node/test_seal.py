"""The file system shows whether a data directory can have gone back."""

import os
import shutil

import pytest

from broker.io.seal import SEAL_FILE, Seal, read_provenance, write_seal


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data" / "journal").mkdir(parents=True)
    write_seal(str(tmp_path / "data"))
    return tmp_path / "data"


def seal_of(data):
    return read_provenance(str(data)).seal


def test_a_directory_that_has_stayed_is_intact(data):
    has_mount = (data / SEAL_FILE).read_text().splitlines()[1]
    (data / SEAL_FILE).chmod(0o660)
    assert seal_of(data) is (Seal.INTACT if has_mount else Seal.UNPROVEN)


def test_a_copy_is_found(data, tmp_path):
    shutil.copytree(data, tmp_path / "archive")
    assert seal_of(tmp_path / "archive") is Seal.COPIED


def test_another_mount_or_a_missing_seal_proves_nothing(data):
    path = data / SEAL_FILE
    path.write_text(path.read_text().splitlines()[0] + "\nanother boot\n")
    assert seal_of(data) is Seal.UNPROVEN
    path.write_bytes(b"\xff")
    assert seal_of(data) is Seal.UNPROVEN
    path.unlink()
    assert seal_of(data) is Seal.UNPROVEN


def test_a_directory_that_was_moved_away_and_back_proves_nothing(data, tmp_path):
    os.utime(data, (1_000, 1_000))
    data.rename(tmp_path / "aside").rename(data)
    assert seal_of(data) is Seal.UNPROVEN


def test_the_time_of_the_last_write_is_that_of_the_newest_file_of_the_journal(data):
    for name, seconds in (("a", 2_000), ("b", 1_000)):
        (data / "journal" / name).touch()
        os.utime(data / "journal" / name, (seconds, seconds))
    assert read_provenance(str(data)).written_ms == 2_000_000
