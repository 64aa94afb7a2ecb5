"""Commands that read or change the files of a node, run by another user than the node's."""

import os
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from cli.ctl.machine import check_data_directory
from cli.exits import Exit
from cli.file_modes import writing_as_the_node
from cli.main import main
from wal.filesystem import RealFileSystem
from wal.tools.inspect import find_files

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users")
NODE, OTHER = 64_001, 64_002


@pytest.fixture
def data():
    with tempfile.TemporaryDirectory() as name:  # other users cannot reach tmp_path
        found = Path(name, "data")
        (found / "journal").mkdir(parents=True)
        for path in (found.parent, found, found / "journal"):
            os.chown(path, NODE, NODE)
            path.chmod(0o750)
        yield found


@contextmanager
def user(number):
    os.seteuid(number)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.mark.parametrize("owner", [NODE, 0])
def test_root_repairs_as_the_node_if_that_can_reach_its_files(data, owner):
    os.chown(data.parent, owner, owner)
    data.parent.chmod(0o700)
    with writing_as_the_node(data):
        (data / "new").touch()
    found = (data / "new").stat()
    assert (found.st_uid, found.st_mode & 0o007, os.geteuid(), os.getegid()) == (owner, 0, 0, os.getgid())


def test_the_top_of_a_mounted_disk_can_be_verified(data):
    (data.parent / "lost+found").mkdir(0o700)
    (data / "journal/journal_1").touch()
    with user(NODE):
        found = find_files(RealFileSystem(), str(data.parent))
    assert found == [f"{data}/journal/journal_1"]


def test_doctor_goes_on_without_rights(data):
    with user(OTHER):
        found = check_data_directory(str(data))
    assert found.check == "disk"


def test_missing_rights_are_one_line(data, capsys):
    arguments = ["debug", "wal-stats", "--path", str(data)]
    with pytest.raises(SystemExit):
        main(arguments)  # imports what the other user may not be able to read
    with pytest.raises(SystemExit) as ended, user(OTHER):
        main(arguments)
    assert ended.value.code == Exit.DATA_DIRECTORY and "as the user of the node" in capsys.readouterr().err
