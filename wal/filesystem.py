"""Interface to the file system, and its implementation by the operating system.

`tests.support.memory_filesystem` is the other implementation, with faults, for tests. Paths are strings with "/". Errors are OSError. Nothing here
caches or buffers. `File` objects may be used from any thread, but only one thread at a time writes to a file. Only this module may call fsync.
"""

from __future__ import annotations

import errno
import os
import sys
from typing import Protocol

from chronik._base.errors import DataDirectoryError, DiskFullError, is_disk_full
from wal import system
from wal.entry import Buffer
from wal.settings import BLOCK_BYTES


class File(Protocol):
    """One open file. `direct`: writes bypass the page cache; buffer, position and length must be aligned to 4 KiB."""

    direct: bool

    def pread(self, length: int, position: int) -> bytes:
        """Up to `length` bytes; fewer only at the end of the file."""

    def pwrite(self, data: Buffer, position: int) -> None:
        """Write all of `data`."""

    def fdatasync(self) -> None: ...

    def pwrite_durably(self, data: Buffer, position: int) -> None:
        """pwrite and fdatasync, in one system call where possible. Data of earlier writes may stay unsynced."""

    def truncate(self, size: int) -> None: ...

    def size(self) -> int: ...

    def drop_cache(self) -> None:
        """Remove the file from the page cache, so that the next read comes from the disk. A hint: it may do nothing."""

    def close(self) -> None: ...


class Lock(Protocol):
    """Exclusive lock, held until it is closed or the process ends."""

    def close(self) -> None: ...


class FileSystem(Protocol):
    """Files and directories. A new name is durable only after `sync_directory` of its parent."""

    def open(self, path: str, *, write: bool = False, create: bool = False, direct: bool = False) -> File: ...

    def exists(self, path: str) -> bool: ...

    def size(self, path: str) -> int: ...

    def links(self, path: str) -> int:
        """Number of names of a file."""

    def list(self, path: str) -> list[str]:
        """Names in a directory, sorted; empty when it does not exist."""

    def mkdir(self, path: str) -> None:
        """Create a directory and its parents, durably; no error when it exists."""

    def rename(self, source: str, target: str) -> None: ...

    def remove(self, path: str) -> None: ...

    def rmdir(self, path: str) -> None: ...

    def sync_directory(self, path: str) -> None: ...

    def free_bytes(self, path: str) -> int: ...

    def is_apart(self, path: str) -> bool:
        """Whether `path` is a link, also a dangling one, or a mount point. Files may then not be renamed between it and its parent."""

    def lock(self, path: str) -> Lock:
        """Take the exclusive lock `path`. Raises DataDirectoryError when another process holds it."""

    def random_bytes(self, count: int) -> bytes: ...


def parent(path: str) -> str:
    """The parent directory of `path`."""
    return path.replace(os.sep, "/").rpartition("/")[0] or "/"


def check_space(fs: FileSystem, path: str, needed_bytes: int, purpose: str) -> None:
    """Raise DiskFullError unless `needed_bytes` are free on the disk of `path`. The text says how much space to free, and for which `purpose`."""
    free = fs.free_bytes(path)
    if free < needed_bytes:
        needed, missing = (-(-count >> 20) for count in (needed_bytes, needed_bytes - free))
        raise DiskFullError(f"{path}: the disk is full: {free >> 20} MiB are free, {needed} MiB are needed {purpose}: free at least {missing} MiB")


def read_file(fs: FileSystem, path: str) -> bytes:
    """Content of the file `path`."""
    file = fs.open(path)
    try:
        return file.pread(file.size(), 0)
    finally:
        file.close()


def write_durably(fs: FileSystem, path: str, data: bytes) -> None:
    """Replace the file `path` atomically: a crash leaves either the old or the new file. An error leaves no temporary file behind."""
    aside = path + ".new"
    try:
        file = fs.open(aside, write=True, create=True)
        try:
            file.truncate(0)
            file.pwrite(data, 0)
            file.fdatasync()
        finally:
            file.close()
    except OSError:
        if fs.exists(aside):
            fs.remove(aside)
        raise
    fs.rename(aside, path)
    fs.sync_directory(parent(path))


class RealFile:
    """A file descriptor."""

    __slots__ = ("_durable", "direct", "fd", "path")

    def __init__(self, fd: int, path: str, direct: bool) -> None:
        self.fd = fd
        self.path = path
        self.direct = direct
        self._durable: RealFile | None = None

    def pread(self, length: int, position: int) -> bytes:
        try:
            data = system.pread(self.fd, length, position)
        except OSError as error:
            error.filename = self.path  # the system reports only a number
            raise
        if len(data) == length or not data:
            return data
        parts = [data]
        got = len(data)
        while got < length:
            data = system.pread(self.fd, length - got, position + got)
            if not data:
                break
            parts.append(data)
            got += len(data)
        return b"".join(parts)

    def pwrite(self, data: Buffer, position: int) -> None:
        length = len(data)
        written = system.pwrite(self.fd, data, position)
        if written == length:
            return
        view = memoryview(data)
        while written < length:
            if written == 0 or (self.direct and written % BLOCK_BYTES):
                raise OSError(errno.EIO, f"short write of {written} of {length} bytes at {position}", self.path)
            more = system.pwrite(self.fd, view[written:], position + written)
            if more == 0:
                raise OSError(errno.EIO, f"short write of {written} of {length} bytes at {position}", self.path)
            written += more

    def fdatasync(self) -> None:
        system.flush_data(self.fd)

    def pwrite_durably(self, data: Buffer, position: int) -> None:
        if self._durable is None and self.direct:
            self._durable = self._open_durable()
        if self._durable is not None:
            self._durable.pwrite(data, position)
            return
        self.pwrite(data, position)
        self.fdatasync()

    def _open_durable(self) -> RealFile | None:
        """The same file, with writes that return when they are durable. Some builds of Python cannot ask that of a single write."""
        if sys.platform != "linux":
            return None
        try:
            fd = os.open(f"/proc/self/fd/{self.fd}", os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)  # its path may have changed
        except OSError:
            return None  # no descriptor is left, for example
        return RealFile(fd, self.path, direct=True)

    def truncate(self, size: int) -> None:
        system.truncate(self.fd, size)

    def size(self) -> int:
        return os.fstat(self.fd).st_size

    def drop_cache(self) -> None:
        if sys.platform == "linux" and hasattr(os, "posix_fadvise"):
            os.posix_fadvise(self.fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        if self._durable is not None:
            self._durable.close()
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1


class RealLock:
    """A lock on an open file."""

    __slots__ = ("fd",)

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def close(self) -> None:
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1


class RealFileSystem:
    """The operating system's file system. Uses buffered writes where O_DIRECT is not supported (tmpfs, some network file systems)."""

    def open(self, path: str, *, write: bool = False, create: bool = False, direct: bool = False) -> RealFile:
        flags = (os.O_RDWR if write else os.O_RDONLY) | (os.O_CREAT if create else 0)
        if direct and hasattr(os, "O_DIRECT"):
            try:
                return RealFile(system.open_file(path, flags | os.O_DIRECT, 0o644), path, True)
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
                    raise
        return RealFile(system.open_file(path, flags, 0o644), path, False)

    def exists(self, path: str) -> bool:
        try:
            os.stat(system.native_path(path))
        except FileNotFoundError, NotADirectoryError:
            return False  # any other error does not prove that the file is missing
        return True

    def size(self, path: str) -> int:
        return os.stat(system.native_path(path)).st_size

    def links(self, path: str) -> int:
        return os.stat(system.native_path(path)).st_nlink

    def list(self, path: str) -> list[str]:
        try:
            return sorted(system.names_in(path))
        except FileNotFoundError, NotADirectoryError:
            return []

    def mkdir(self, path: str) -> None:
        if os.path.isdir(system.native_path(path)):
            return
        above = parent(path)
        if os.path.dirname(path):
            self.mkdir(above)
        else:
            above = "."
        try:
            os.mkdir(system.native_path(path), 0o755)
        except FileExistsError:
            if not os.path.isdir(system.native_path(path)):
                raise
        self.sync_directory(above)

    def rename(self, source: str, target: str) -> None:
        system.replace(source, target)

    def remove(self, path: str) -> None:
        system.remove(path)

    def rmdir(self, path: str) -> None:
        system.remove_directory(path)

    def sync_directory(self, path: str) -> None:
        system.flush_path(path or ".")

    def free_bytes(self, path: str) -> int:
        return system.free_bytes(path)

    def is_apart(self, path: str) -> bool:
        above, name = os.path.split(os.path.abspath(path))
        if os.path.normcase(os.path.realpath(path)) != os.path.normcase(os.path.join(os.path.realpath(above), name)):
            return True
        return os.path.isdir(path) and system.mount_of(path) != system.mount_of(above)

    def lock(self, path: str) -> RealLock:
        fd = system.open_file(path, os.O_RDWR | os.O_CREAT, 0o644)
        try:
            system.lock(fd)
        except BlockingIOError as error:
            holder = system.pread(fd, 20, 0).decode("ascii", "replace").strip()
            os.close(fd)
            whose = f" (process {holder})" if holder else ""
            raise DataDirectoryError(
                f"{parent(path)} is in use by another process{whose}: stop it, or give this node its own data directory"
            ) from error
        system.truncate(fd, 0)
        try:
            system.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            if not is_disk_full(error):  # the id is only for the message above
                raise
        return RealLock(fd)

    def random_bytes(self, count: int) -> bytes:
        return os.urandom(count)
