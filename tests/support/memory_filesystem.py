"""File system in memory with injected faults, for tests and for the simulator.

Separates durable from merely visible data. `crash` loses any subset of unsynced sectors or blocks, and of directory changes that were not fsynced,
but keeps the order within a directory. Deterministic: the random source is passed in. `faults.counted` counts the injected faults.
"""

from __future__ import annotations

import errno
from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import Literal

from chronik._base.errors import DataDirectoryError
from wal.entry import Buffer
from wal.filesystem import parent
from wal.logs.stamps import ACCEPTED_FILE, STAMP_FILE
from wal.settings import BLOCK_BYTES

SECTOR_BYTES = 512
Keep = Literal["random", "all", "none"]
Writes = list[tuple[int, bytes | int]]


class Inode:
    """One file. `data`: visible content; `durable`: content after a crash; `pending`: unsynced writes (position, bytes), position -1 for a
    truncation. Its space is released when it has neither a name nor an open descriptor (`names`, `opened` count them)."""

    __slots__ = ("data", "durable", "names", "opened", "pending")

    def __init__(self) -> None:
        self.names = 0
        self.opened = 0
        self.data = bytearray()
        self.durable = bytearray()
        self.pending: list[tuple[int, bytes | int]] = []


Steps = list[tuple[str, str, Inode | None]]
"""An atomic change of directories: (directory, name, new inode or None) each."""


@dataclass(slots=True)
class Faults:
    """Faults to inject. Each injected fault decrements its count.

    `sync_errors`, `write_errors`, `read_errors` raise EIO, `open_errors` raise EMFILE. `free_bytes` None: unlimited; removed files return their
    space.
    """

    sync_errors: int = 0
    write_errors: int = 0
    read_errors: int = 0
    open_errors: int = 0
    short_writes: int = 0
    free_bytes: int | None = None
    path_part: str = ""  # only files whose path contains this
    counted: Counter[str] = field(default_factory=Counter)


class MemoryFile:
    """An open file; unusable after a crash."""

    __slots__ = ("_fs", "_incarnation", "_inode", "_writable", "closed", "direct", "path")

    def __init__(self, fs: MemoryFileSystem, path: str, inode: Inode, writable: bool, direct: bool) -> None:
        self._fs = fs
        self._inode = inode
        self._writable = writable
        self._incarnation = fs.incarnation
        self.closed = False
        self.path = path
        self.direct = direct

    def pread(self, length: int, position: int) -> bytes:
        self._alive()
        self._fs.maybe_fail("read_errors", self.path)
        return bytes(self._inode.data[position : position + length])

    def pwrite(self, data: Buffer, position: int) -> None:
        self._alive()
        fs = self._fs
        if not self._writable:
            raise OSError(errno.EBADF, "file is not open for writing", self.path)
        if self.direct and (position % BLOCK_BYTES or len(data) % BLOCK_BYTES):
            raise OSError(errno.EINVAL, f"unaligned direct write of {len(data)} bytes at {position}", self.path)
        fs.maybe_fail("write_errors", self.path)
        written = bytes(data)
        short = fs.faults.short_writes and fs.faults.path_part in self.path
        if short:
            written = written[: len(written) // 2]
        inode = self._inode
        grown = max(0, position + len(written) - len(inode.data))
        fs.take_space(grown, self.path)
        if grown:
            inode.data.extend(bytes(grown))
        inode.data[position : position + len(written)] = written
        inode.pending.append((position, written))
        fs.writes += 1
        if short:
            fs.maybe_fail("short_writes", self.path)

    def pwrite_durably(self, data: Buffer, position: int) -> None:
        self.pwrite(data, position)
        self.fdatasync()

    def fdatasync(self) -> None:
        self._alive()
        inode = self._inode
        fs = self._fs
        if fs.faults.sync_errors and fs.faults.path_part in self.path:
            inode.pending.clear()  # as Linux does: the pages are marked clean, so a second fsync succeeds although the data is lost
        fs.maybe_fail("sync_errors", self.path)
        apply_writes(inode.durable, inode.pending)
        inode.pending.clear()
        fs.syncs += 1

    def truncate(self, size: int) -> None:
        self._alive()
        inode = self._inode
        self._fs.take_space(max(0, size - len(inode.data)), self.path)
        self._fs.give_space(max(0, len(inode.data) - size))
        del inode.data[size:]
        inode.data.extend(bytes(size - len(inode.data)))
        inode.pending.append((-1, size))

    def size(self) -> int:
        self._alive()
        return len(self._inode.data)

    def drop_cache(self) -> None:
        """There is no cache."""

    def close(self) -> None:
        self._writable = False
        if not self.closed and self._incarnation == self._fs.incarnation:
            self._inode.opened -= 1
            self._fs.maybe_free(self._inode)
        self.closed = True

    def _alive(self) -> None:
        if self._incarnation != self._fs.incarnation:
            raise OSError(errno.EBADF, "file was open before the crash", self.path)


class MemoryLock:
    __slots__ = ("_fs", "_path")

    def __init__(self, fs: MemoryFileSystem, path: str) -> None:
        self._fs = fs
        self._path = path

    def close(self) -> None:
        self._fs.locks.discard(self._path)


class MemoryFileSystem:
    """See the module. Paths are absolute or relative; the root always exists and is durable.

    `names`: directory → name → inode, as visible; `_durable_names`: the same after a crash. An inode None is a directory.
    """

    __slots__ = ("_changes", "_durable_names", "_random", "faults", "incarnation", "locks", "names", "syncs", "writes")

    def __init__(self, random: Random) -> None:
        self._random = random
        self.names: dict[str, dict[str, Inode | None]] = {"": {}, "/": {}}
        self._durable_names: dict[str, dict[str, Inode | None]] = {"": {}, "/": {}}
        self._changes: list[Steps] = []
        self.faults = Faults()
        self.incarnation = 0
        self.locks: set[str] = set()
        self.writes = 0
        self.syncs = 0

    # wal.filesystem.FileSystem

    def open(self, path: str, *, write: bool = False, create: bool = False, direct: bool = False) -> MemoryFile:
        self.maybe_fail("open_errors", path, errno.EMFILE)
        inode = self._find(path)
        if inode is None:
            folder, name = parent(path), path.rpartition("/")[2]
            if not create or folder not in self.names:
                raise FileNotFoundError(errno.ENOENT, "no such file", path)
            inode = Inode()
            self.take_space(0, path)
            self._change([(folder, name, inode)])
        inode.opened += 1
        return MemoryFile(self, path, inode, write, direct)

    def exists(self, path: str) -> bool:
        return self._find(path) is not None or path in self.names

    def size(self, path: str) -> int:
        inode = self._find(path)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        return len(inode.data)

    def links(self, path: str) -> int:
        inode = self._find(path)
        return 0 if inode is None else inode.names

    def mkdir(self, path: str) -> None:
        if path in self.names:
            return
        above = parent(path)
        if "/" in path and above not in self.names:
            self.mkdir(above)
        self.names[path] = {}
        self._durable_names[path] = {}
        if "/" in path:
            name = path.rpartition("/")[2]
            self.names[above][name] = None
            self._durable_names[above][name] = None

    def rename(self, source: str, target: str) -> None:
        inode = self._find(source)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", source)
        self._change([(parent(target), target.rpartition("/")[2], inode), (parent(source), source.rpartition("/")[2], None)])

    def remove(self, path: str) -> None:
        if self._find(path) is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        self._change([(parent(path), path.rpartition("/")[2], None)])

    def rmdir(self, path: str) -> None:
        if self.names.get(path):
            raise OSError(errno.ENOTEMPTY, "directory is not empty", path)
        self._flush_changes(path)
        del self.names[path]
        self._durable_names.pop(path, None)
        self.names[parent(path)].pop(path.rpartition("/")[2], None)
        self._durable_names[parent(path)].pop(path.rpartition("/")[2], None)

    def sync_directory(self, path: str) -> None:
        self.maybe_fail("sync_errors", path)
        self._flush_changes(path)

    def free_bytes(self, path: str) -> int:
        return (1 << 40) if self.faults.free_bytes is None else self.faults.free_bytes

    def is_apart(self, path: str) -> bool:
        return False

    def lock(self, path: str) -> MemoryLock:
        if path in self.locks:
            raise DataDirectoryError(f"{parent(path)} is in use by another process: stop it, or give this node its own data directory")
        self.locks.add(path)
        return MemoryLock(self, path)

    def random_bytes(self, count: int) -> bytes:
        return self._random.randbytes(count)

    # Faults

    def crash(self, random: Random, keep: Keep = "random") -> None:
        """Simulate a power failure: open files become unusable, unsynced data and names are lost. `keep`: which of them survive."""
        self.incarnation += 1
        self.locks.clear()
        used = sum(len(inode.data) for inode in self._inodes())
        self._crash_names(random, keep)
        for inode in self._inodes():
            inode.names = inode.opened = 0
            self._crash_file(inode, random, keep)
        for folder in self.names.values():
            for named in folder.values():
                if named is not None:
                    named.names += 1
        self.give_space(used - sum(len(inode.data) for inode in self._inodes()))

    def flip_bit(self, path: str, position: int, bit: int = 0) -> None:
        """Flip one bit of a file, in the durable and the visible content."""
        inode = self._find(path)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        for data in (inode.data, inode.durable):
            if position < len(data):
                data[position] ^= 1 << bit
        self.faults.counted["bit_flips"] += 1

    def lose_block(self, path: str, position: int, source: int = -1) -> None:
        """Simulate a lost write: the block at `position` contains zeros, or the data of position `source`."""
        inode = self._find(path)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        for data in (inode.data, inode.durable):
            length = len(data[position : position + BLOCK_BYTES])
            other = bytes(data[source : source + length]) if source >= 0 else b""
            data[position : position + length] = other.ljust(length, b"\0")
        self.faults.counted["lost_blocks"] += 1

    def paths(self) -> list[str]:
        """All files that tests choose from for damage, sorted. Stamps hold no data, and have tests of their own."""
        files = ((folder, name) for folder, names in self.names.items() for name, inode in names.items() if inode is not None)
        return sorted(f"{folder}/{name}" for folder, name in files if name not in (STAMP_FILE, ACCEPTED_FILE))

    def clone(self) -> MemoryFileSystem:
        """A copy with the same files and names, all durable."""
        other = MemoryFileSystem(Random(0))
        copies: dict[int, Inode] = {}
        for folder, names in self.names.items():
            other.names[folder] = {}
            for name, inode in names.items():
                if inode is not None and id(inode) not in copies:
                    fresh = Inode()
                    fresh.data[:] = inode.data
                    fresh.durable[:] = inode.data
                    fresh.names = 1
                    copies[id(inode)] = fresh
                other.names[folder][name] = None if inode is None else copies[id(inode)]
            other._durable_names[folder] = dict(other.names[folder])
        return other

    def maybe_fail(self, kind: str, path: str, number: int = errno.EIO) -> None:
        """Raise an OSError with errno `number` if a fault of `kind` is due for `path`."""
        faults = self.faults
        left = getattr(faults, kind)
        if left and faults.path_part in path:
            setattr(faults, kind, left - 1)
            faults.counted[kind] += 1
            raise OSError(number, f"injected ({kind})", path)

    def take_space(self, count: int, path: str) -> None:
        """Reserve `count` bytes of free space, or raise ENOSPC."""
        free = self.faults.free_bytes
        if free is None:
            return
        if count > free:
            self.faults.counted["disk_full"] += 1
            raise OSError(errno.ENOSPC, "no space left", path)
        self.faults.free_bytes = free - count

    def give_space(self, count: int) -> None:
        """Return `count` bytes to the free space."""
        if self.faults.free_bytes is not None:
            self.faults.free_bytes = max(0, self.faults.free_bytes + count)

    def maybe_free(self, inode: Inode) -> None:
        """Release the space of a file without name and open descriptor."""
        if not inode.names and not inode.opened:
            self.give_space(len(inode.data))

    # Internal

    def _inodes(self) -> list[Inode]:
        """All files with a name, each once."""
        return list({id(inode): inode for names in self.names.values() for inode in names.values() if inode is not None}.values())

    def _find(self, path: str) -> Inode | None:
        return self.names.get(parent(path), {}).get(path.rpartition("/")[2])

    def _change(self, steps: Steps) -> None:
        before = [self.names.get(folder, {}).get(name) for folder, name, _ in steps]
        apply_steps(self.names, steps)
        self._changes.append(steps)
        for _, _, inode in steps:
            if inode is not None:
                inode.names += 1
        for replaced in before:
            if replaced is not None:
                replaced.names -= 1
                self.maybe_free(replaced)

    def _flush_changes(self, folder: str) -> None:
        """Make the changes of `folder` durable, and all changes before them: a journaling file system keeps the order."""
        last = max((at for at, change in enumerate(self._changes) if any(step[0] == folder for step in change)), default=-1)
        for change in self._changes[: last + 1]:
            apply_steps(self._durable_names, change)
        del self._changes[: last + 1]

    def _crash_names(self, random: Random, keep: Keep) -> None:
        stopped: set[str] = set()
        for change in self._changes:
            folders = {step[0] for step in change}
            lost = keep == "none" or (keep == "random" and random.getrandbits(1))
            if lost or folders & stopped:
                stopped |= folders
                self.faults.counted["lost_names"] += 1
            else:
                apply_steps(self._durable_names, change)
        self._changes.clear()
        self.names = {folder: dict(names) for folder, names in self._durable_names.items()}

    def _crash_file(self, inode: Inode, random: Random, keep: Keep) -> None:
        kept: Writes = []
        for position, data in inode.pending:
            if isinstance(data, int):
                if keep == "all" or (keep == "random" and random.getrandbits(1)):
                    kept.append((position, data))
                continue
            if keep == "all" or (keep == "random" and random.getrandbits(2) == 0):
                kept.append((position, data))
                continue
            whole = True
            odds = random.random() if keep == "random" else 0.0
            unit = random.choice((SECTOR_BYTES, BLOCK_BYTES)) if keep == "random" else BLOCK_BYTES
            for start in range(0, len(data), unit):
                if keep == "random" and random.random() < odds:
                    kept.append((position + start, data[start : start + unit]))
                else:
                    whole = False
            if not whole:
                self.faults.counted["lost_writes"] += 1
        apply_writes(inode.durable, kept)
        inode.data[:] = inode.durable
        inode.pending.clear()

    def list(self, path: str) -> list[str]:
        return sorted(self.names.get(path, {}))


def apply_steps(names: dict[str, dict[str, Inode | None]], steps: Steps) -> None:
    for folder, name, inode in steps:
        if inode is None:
            names.setdefault(folder, {}).pop(name, None)
        else:
            names.setdefault(folder, {})[name] = inode


def apply_writes(target: bytearray, writes: Writes) -> None:
    """Apply writes and truncations in order."""
    for position, data in writes:
        if isinstance(data, int):
            del target[data:]
            target.extend(bytes(data - len(target)))
        else:
            end = position + len(data)
            if end > len(target):
                target.extend(bytes(end - len(target)))
            target[position:end] = data
