"""The real file system behaves as the log expects it to, on every system."""

import mmap
import os
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from chronik._base.errors import DataDirectoryError
from wal import system
from wal.filesystem import RealFileSystem, read_file, write_durably
from wal.logs.directory import open_directory
from wal.settings import WalSettings

fs = RealFileSystem()
AWKWARD = ["orders", "Orders", "ORDERS", "orders.", "orders..", "con", "CON", "nul.events", "com1", "lpt9.a.b", "a.b", "A" * 249, "a" * 249]


@pytest.mark.parametrize("seed", range(3))
def test_open_files_are_renamed_replaced_and_removed(tmp_path, seed):
    rng = random.Random(seed)
    names, opened = {}, []
    for _ in range(300):
        name, other = rng.sample("abcd", 2)
        path, step = f"{tmp_path}/{name}", rng.choice(["open", "open", "write", "write", "truncate", "close", "rename", "remove"])
        if step == "open":
            opened.append((fs.open(path, write=True, create=True), names.setdefault(name, bytearray())))
        elif step == "rename" and name in names:
            fs.rename(path, f"{tmp_path}/{other}")
            names[other] = names.pop(name)
        elif step == "remove" and name in names:
            fs.remove(path)
            del names[name]
        elif step == "write" and opened:
            file, content = rng.choice(opened)
            position, data = rng.randint(0, len(content)), bytes(rng.choices(b"\r\n\x1ax", k=20))
            file.pwrite(data, position)
            content[position : position + len(data)] = data
        elif step == "truncate" and opened:
            file, content = rng.choice(opened)
            size = rng.randrange(60)
            file.truncate(size)
            content[:] = content[:size].ljust(size, b"\0")
        elif step == "close" and opened:
            opened.pop(rng.randrange(len(opened)))[0].close()
        assert {name: read_file(fs, f"{tmp_path}/{name}") for name in fs.list(str(tmp_path))} == names
        assert all(file.pread(1000, 0) == content for file, content in opened)
    for file, _ in opened:
        file.close()
    assert sorted(os.listdir(tmp_path)) == sorted(names)


def test_threads_read_one_file_at_different_positions(tmp_path):
    write_durably(fs, f"{tmp_path}/file", b"".join(bytes([number]) * 4096 for number in range(8)))
    file = fs.open(f"{tmp_path}/file")
    with ThreadPoolExecutor(8) as pool:
        found = list(pool.map(lambda number: {file.pread(4096, 4096 * number) for _ in range(100)}, range(8)))
    file.close()
    assert found == [{bytes([number]) * 4096} for number in range(8)]


def test_a_file_contains_no_names(tmp_path):
    write_durably(fs, f"{tmp_path}/file", b"")
    assert fs.list(f"{tmp_path}/file") == [] and not fs.exists(f"{tmp_path}/file/format")


def test_a_lock_names_its_holder_and_ends_when_it_is_closed(tmp_path):
    lock = fs.lock(f"{tmp_path}/lock")
    with pytest.raises(DataDirectoryError, match=f"process {os.getpid()}"):
        fs.lock(f"{tmp_path}/lock")
    lock.close()
    fs.lock(f"{tmp_path}/lock").close()


def test_each_topic_gets_a_folder_that_every_disk_tells_apart(monkeypatch):
    monkeypatch.setattr(system, "LINUX", False)
    folders = [system.folder_name(topic) for topic in AWKWARD]
    assert len({folder.lower().rstrip(".") for folder in folders}) == len(AWKWARD)
    assert not {folder.lower().partition(".")[0] for folder in folders} & {"con", "nul", "com1", "lpt9"}
    assert max(map(len, folders)) <= 255
    assert [system.name_of_folder(folder) for folder in folders] == AWKWARD
    assert folders[:2] == ["orders", "Orders+w7ukz"]


def test_data_from_another_system_gets_the_folders_of_this_one(tmp_path, monkeypatch):
    def reopen_on(linux):
        monkeypatch.setattr(system, "LINUX", linux)
        open_directory(fs, str(tmp_path), WalSettings()).lock.close()
        return [path.parent.name for path in tmp_path.glob("wal/*/file")]

    reopen_on(True)
    fs.mkdir(f"{tmp_path}/wal/Orders")
    write_durably(fs, f"{tmp_path}/wal/Orders/file", b"")
    assert reopen_on(False) == ["Orders+w7ukz"]
    assert reopen_on(True) == ["Orders"]


@pytest.mark.parametrize("memory_files", [True, False])
def test_a_secret_is_readable_only_inside_the_block(monkeypatch, memory_files):
    if not memory_files:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    with system.secret_file(b"key\n") as path:
        assert Path(path).read_bytes() == b"key\n"
        assert system.WINDOWS or not os.stat(Path(path).parent).st_mode & 0o077
    assert not os.path.exists(path)


def test_the_url_of_a_directory_leads_back_to_it(tmp_path):
    path = tmp_path / "a b%20é"
    assert system.file_url(path).startswith("file:///") and system.path_of_url(system.file_url(path)) == path


@pytest.mark.skipif(not system.LINUX, reason="other systems flush in a second call")
def test_a_durable_write_is_one_call_also_after_a_rename(tmp_path, monkeypatch):
    import fcntl

    before = set(os.listdir("/proc/self/fd"))
    file = fs.open(f"{tmp_path}/old", write=True, create=True, direct=True)
    if not file.direct:
        file.close()
        pytest.skip("this file system has no direct writes")
    fs.rename(f"{tmp_path}/old", f"{tmp_path}/new")
    pwrite = system.pwrite
    calls = []

    def watched(fd, data, position):
        calls.append(bool(fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_DSYNC))
        return pwrite(fd, data, position)

    monkeypatch.setattr(system, "pwrite", watched)
    monkeypatch.setattr(system, "flush_data", lambda _: calls.append("flush"))
    with mmap.mmap(-1, 4096) as block:
        block.write(b"x" * 4096)
        file.pwrite_durably(block, 0)
        file.pwrite(block, 4096)
    file.close()
    assert calls == [True, False]
    assert Path(tmp_path, "new").read_bytes() == b"x" * 8192
    assert set(os.listdir("/proc/self/fd")) <= before
