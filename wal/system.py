"""Hides the differences between operating systems and builds of Python. It is in the lowest layer, so that all layers can use it.

Ask for a name, not for the system: builds of Python for Linux lack names too. Tuning that is simply left out elsewhere (O_DIRECT, huge pages, malloc,
scheduling) stays with its owner. Processes are in `chronik._processes`. Where a function has two forms, the one for Linux and macOS has the
description. docs/adr/0107-systems.md gives the reasons.
"""

from __future__ import annotations

import errno
import mmap
import os
import re
import select
import shlex
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from chronik._base.tls import secret_file as secret_file
from chronik._base.tls import tls_context as tls_context

if TYPE_CHECKING:
    import asyncio

    from _typeshed import ReadableBuffer

LINUX = sys.platform == "linux"
WINDOWS = sys.platform == "win32"
DESCRIPTORS_MAX = 1 << 20
"""Maximum that is requested, also if the system's limit is "unlimited"."""

_SOCKET_PATH_BYTES_MAX = 103  # on macOS; 107 on Linux
_AWKWARD = re.compile(r"[A-Z]|\.$|^(con|prn|aux|nul|com\d|lpt\d)(\.|$)")
_SPELLED = re.compile(r"([\w=-]+)\+[a-z2-7]{5}")
_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)

if sys.platform == "win32":
    import ctypes
    import msvcrt
    import selectors
    import threading
    from ctypes import wintypes

    STEADY_CLOCK = 0
    PRIVATE_MEMORY: dict[str, Any] = {}
    NO_TRAPS = os.O_BINARY

    _READ, _WRITE, _DELETE = 0x8000_0000, 0x4000_0000, 0x1_0000
    _SHARE_ALL = 7
    _CREATE_NEW, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 3, 4
    _RENAME_INFO_EX, _REPLACE_AS_POSIX = 22, 3
    _ACCESS_DENIED, _SHARING_VIOLATION, _LOCK_VIOLATION, _NOT_EMPTY = 5, 32, 33, 145
    _BUSY_TRIES, _BUSY_S = 500, 0.01
    _PATH_LENGTH_MAX = 240
    _LOCKED_POSITION = 1 << 30
    """Locks prevent reads, so the locked byte lies beyond the content."""
    _REMOVED = "~removed-"
    _SELECT_MAX, _SELECT_ROUND_S = 500, 0.002

    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel.CreateFileW.restype = wintypes.HANDLE
    _kernel.CreateFileW.argtypes = wintypes.LPCWSTR, wintypes.DWORD, wintypes.DWORD, wintypes.LPVOID, wintypes.DWORD, wintypes.DWORD, wintypes.HANDLE
    _positions = [threading.Lock() for _ in range(64)]
    """A descriptor has one position for all threads. The lock at its number guards it."""

    def clock_gettime_ns(_clock: int, /) -> int:
        return time.perf_counter_ns()

    def native_path(path: str) -> str:
        whole = os.path.abspath(path)
        needs_prefix = len(whole) > _PATH_LENGTH_MAX and not whole.startswith("\\\\")
        return f"\\\\?\\{whole}" if needs_prefix else path

    def _open_handle(path: str, access: int, how: int) -> int:
        handle: int = _kernel.CreateFileW(native_path(path), access, _SHARE_ALL, None, how, 0, None)
        if handle == wintypes.HANDLE(-1).value:
            code = ctypes.get_last_error()
            raise OSError(0, ctypes.FormatError(code), path, code)
        return handle

    def open_file(path: str, flags: int, mode: int = 0o777) -> int:
        """`os.open` would keep all others from renaming and deleting the file."""
        access = _READ | _WRITE if flags & (os.O_RDWR | os.O_WRONLY) else _READ
        how = _CREATE_NEW if flags & os.O_EXCL else _OPEN_ALWAYS if flags & os.O_CREAT else _OPEN_EXISTING
        handle = _patiently(lambda: _open_handle(path, access, how), _SHARING_VIOLATION)
        try:
            return msvcrt.open_osfhandle(handle, os.O_NOINHERIT | flags & os.O_APPEND)
        except OSError:
            _kernel.CloseHandle(wintypes.HANDLE(handle))
            raise

    def _patiently(action: Callable[[], Any], *busy: int) -> Any:
        """Virus scanners and indexers open new files for a moment, without sharing them."""
        for _ in range(_BUSY_TRIES):
            try:
                return action()
            except OSError as error:
                if error.winerror not in busy:
                    raise
            time.sleep(_BUSY_S)
        return action()

    def pread(fd: int, length: int, position: int, /) -> bytes:
        with _positions[fd % len(_positions)]:
            os.lseek(fd, position, os.SEEK_SET)
            return os.read(fd, length)

    def pwrite(fd: int, data: ReadableBuffer, position: int, /) -> int:
        with _positions[fd % len(_positions)]:
            os.lseek(fd, position, os.SEEK_SET)
            return os.write(fd, data)

    def truncate(fd: int, size_bytes: int, /) -> None:
        """`os.ftruncate` would write zeros in small pieces."""
        with _positions[fd % len(_positions)]:
            os.lseek(fd, size_bytes, os.SEEK_SET)
            if not _kernel.SetEndOfFile(wintypes.HANDLE(msvcrt.get_osfhandle(fd))):
                raise ctypes.WinError(ctypes.get_last_error())

    def flush(fd: int) -> None:
        os.fsync(fd)  # noqa: TID251 - only `wal.filesystem` and buckets in a directory call this

    flush_data: Callable[[int], None] = flush

    def flush_path(path: str) -> None:
        """Directories cannot be flushed. NTFS logs their changes in order, and writes that log with the next flush of a file."""
        if not os.path.isdir(native_path(path)):
            with open(path, "r+b", opener=open_file) as file:
                flush(file.fileno())

    def replace(source: str, target: str) -> None:
        def attempt() -> None:
            try:
                os.replace(native_path(source), native_path(target))
            except PermissionError as error:
                if error.winerror != _ACCESS_DENIED or not os.path.isfile(native_path(target)):
                    raise
                _replace_open_file(source, target)

        _patiently(attempt, _SHARING_VIOLATION)

    def _replace_open_file(source: str, target: str) -> None:
        """NTFS does it in one step since Windows 10. Other file systems need two."""
        name = os.path.abspath(native_path(target))

        class Rename(ctypes.Structure):
            _fields_ = (("flags", wintypes.DWORD), ("root", wintypes.HANDLE), ("length", wintypes.DWORD), ("name", wintypes.WCHAR * 32_768))

        order = Rename(_REPLACE_AS_POSIX, None, len(name.encode("utf-16-le", "surrogatepass")), name)
        handle = wintypes.HANDLE(_open_handle(source, _DELETE, _OPEN_EXISTING))
        done = _kernel.SetFileInformationByHandle(handle, _RENAME_INFO_EX, ctypes.byref(order), ctypes.sizeof(order))
        _kernel.CloseHandle(handle)
        if not done:
            _remove_once(target)
            os.replace(native_path(source), native_path(target))

    def remove(path: str) -> None:
        _patiently(lambda: _remove_once(path), _SHARING_VIOLATION)

    def _remove_once(path: str) -> None:
        """A deleted file may keep its name while it is open. So it gets one that nobody needs, and that `names_in` hides."""
        if os.path.isdir(native_path(path)):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
        aside = native_path(os.path.join(os.path.dirname(path), _REMOVED + os.urandom(8).hex()))
        os.rename(native_path(path), aside)
        with suppress(OSError):  # `names_in` tries again
            os.remove(aside)

    def names_in(directory: str) -> list[str]:
        if os.path.isfile(native_path(directory)):  # the error of `listdir` varies
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), directory)
        names = os.listdir(native_path(directory))
        for name in names:
            if name.startswith(_REMOVED):
                with suppress(OSError):
                    os.remove(native_path(os.path.join(directory, name)))
        return [name for name in names if not name.startswith(_REMOVED)]

    def remove_directory(path: str) -> None:
        """The directory stays if it contains only deleted files that are still open."""
        try:
            _patiently(lambda: os.rmdir(native_path(path)), _SHARING_VIOLATION)
        except OSError as error:
            if error.winerror != _NOT_EMPTY or names_in(path):
                raise

    def lock(fd: int, wait: bool = False) -> None:
        while not _kernel.LockFile(wintypes.HANDLE(msvcrt.get_osfhandle(fd)), _LOCKED_POSITION, 0, 1, 0):
            code = ctypes.get_last_error()
            if code != _LOCK_VIOLATION:
                raise ctypes.WinError(code)
            if not wait:
                raise BlockingIOError(errno.EAGAIN, "the file is locked")
            time.sleep(_BUSY_S)

    def free_bytes(path: str) -> int:
        import shutil

        return shutil.disk_usage(native_path(path)).free

    def inodes(path: str) -> tuple[int, int]:
        return 0, 0

    def physical_memory_bytes() -> int:
        import psutil

        return psutil.virtual_memory().total

    def resident_bytes() -> int:
        import psutil

        return psutil.Process().memory_info().rss

    def load_average() -> tuple[float, ...]:
        """Windows has none."""
        return ()

    def descriptor_limit() -> int:
        """Sockets have no limit of their own, and their numbers are not dense."""
        return DESCRIPTORS_MAX

    def raise_descriptor_limit() -> int:
        return DESCRIPTORS_MAX

    def user() -> str:
        return f"user {os.environ.get('USERNAME', '')}"

    def is_readable(connection: socket.socket) -> bool:
        return bool(select.select([connection], [], [], 0)[0])

    def is_closed_by_peer(fd: int) -> bool:
        """Unread data hides the end of a connection."""
        connection = socket.socket(fileno=fd)
        try:
            return is_readable(connection) and not connection.recv(1, socket.MSG_PEEK)
        except OSError:
            return True
        finally:
            connection.detach()

    def allow_rebinding(listener: socket.socket) -> None:
        """Windows allows it anyway. There the option would take a port that is in use."""

    class _Selector(selectors.SelectSelector):
        """`select` takes 512 sockets. More are polled in groups."""

        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            if len(self.get_map()) <= _SELECT_MAX:
                return super().select(timeout)
            keys = list(self.get_map().values())
            ready = []
            for start in range(0, len(keys), _SELECT_MAX):
                with selectors.SelectSelector() as group:
                    for key in keys[start : start + _SELECT_MAX]:
                        group.register(key.fd, key.events, key)
                    ready += [(found.data, events) for found, events in group.select(0)]
            if not ready:
                time.sleep(_SELECT_ROUND_S if timeout is None else min(max(timeout, 0), _SELECT_ROUND_S))
            return ready

    def _selector() -> selectors.BaseSelector:
        return _Selector()

else:
    import fcntl
    import resource
    import selectors

    STEADY_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
    """Goes on while the machine sleeps. On macOS CLOCK_MONOTONIC does, unlike `time.monotonic`."""
    PRIVATE_MEMORY: dict[str, Any] = {"flags": mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS}
    """Arguments of `mmap.mmap` for memory that is not shared with forks."""
    NO_TRAPS = os.O_NOFOLLOW | os.O_NONBLOCK
    """Flags for a path that someone else has named: follow no link, and wait for no pipe."""

    clock_gettime_ns = time.clock_gettime_ns
    open_file = os.open
    """The file is binary and not inherited. It may be renamed, replaced and deleted while it is open."""
    pread = os.pread
    pwrite = os.pwrite
    truncate = os.ftruncate
    replace = os.replace
    remove = os.remove
    names_in = os.listdir
    remove_directory = os.rmdir
    load_average = os.getloadavg

    def native_path(path: str) -> str:
        """The form of a path that the functions of `os` accept, however long it is."""
        return path

    def flush(fd: int) -> None:
        """Make a file or directory durable. On macOS fsync leaves the data in the drive's cache; it is used only if the file system has no more."""
        full = getattr(fcntl, "F_FULLFSYNC", None)
        if full is not None:
            try:
                fcntl.fcntl(fd, full)
                return
            except OSError as error:
                if error.errno not in _UNSUPPORTED:  # a second flush would succeed although the data is lost
                    raise
        os.fsync(fd)  # noqa: TID251 - only `wal.filesystem` and buckets in a directory call this

    flush_data: Callable[[int], None] = flush if hasattr(fcntl, "F_FULLFSYNC") else getattr(os, "fdatasync", flush)
    """The same, without the times of the file where that is possible."""

    def flush_path(path: str) -> None:
        """Make a file durable, or the names in a directory."""
        fd = os.open(path, os.O_RDONLY)
        try:
            flush(fd)
        finally:
            os.close(fd)

    def lock(fd: int, wait: bool = False) -> None:
        """Lock a file until `fd` is closed. Raises BlockingIOError if another descriptor has the lock."""
        fcntl.flock(fd, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)

    def free_bytes(path: str) -> int:
        status = os.statvfs(path)
        return status.f_bavail * status.f_frsize

    def inodes(path: str) -> tuple[int, int]:
        """The free inodes of a disk, and all. Both are 0 if its file system has no such limit."""
        status = os.statvfs(path)
        return status.f_favail, status.f_files

    def physical_memory_bytes() -> int:
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")

    def resident_bytes() -> int:
        """Resident memory of this process."""
        try:
            return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
        except OSError:  # the maximum since the start, which also needs no free descriptor
            return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)

    def descriptor_limit() -> int:
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]

    def raise_descriptor_limit() -> int:
        """Raise the soft limit of file descriptors to the hard limit, at most DESCRIPTORS_MAX. Returns the new limit."""
        soft, hard = (DESCRIPTORS_MAX if limit == resource.RLIM_INFINITY else limit for limit in resource.getrlimit(resource.RLIMIT_NOFILE))
        return allow_descriptors(soft, min(hard, DESCRIPTORS_MAX))

    def allow_descriptors(now: int, wanted: int) -> int:
        """Raise the soft limit from `now` towards `wanted`, and return it. macOS may refuse a number although the hard limit is "unlimited"."""
        while wanted > now:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
                return wanted
            except ValueError, OSError:
                wanted //= 2
        return now

    def user() -> str:
        """The user of this process, for messages."""
        return f"user id {os.getuid()}"

    def is_readable(connection: socket.socket) -> bool:
        return _has_events(connection.fileno(), select.POLLIN)

    def is_closed_by_peer(fd: int) -> bool:
        """macOS has no POLLRDHUP. It reports POLLHUP in that case, but only when asked for it."""
        return _has_events(fd, getattr(select, "POLLRDHUP", select.POLLHUP))

    def _has_events(fd: int, wanted: int) -> bool:
        events = select.poll()
        events.register(fd, wanted)
        return bool(events.poll(0))

    def allow_rebinding(listener: socket.socket) -> None:
        """Let a socket bind a port that only closed connections still use."""
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

    def _selector() -> selectors.BaseSelector:
        """For any number of sockets."""
        return selectors.DefaultSelector()


def standard_loop() -> asyncio.AbstractEventLoop:
    """An event loop that can watch sockets and give them away. The default one of Windows can do neither."""
    import asyncio

    return asyncio.SelectorEventLoop(_selector())


def is_unix_socket(connection: socket.socket) -> bool:
    return connection.family == getattr(socket, "AF_UNIX", None)


def mount_of(directory: str) -> tuple[int, str]:
    """Differs between two mounts. The device is not enough: two volumes of a container are often on one, and still refuse a rename."""
    mount_id = ""
    if sys.platform == "linux":
        with suppress(OSError):  # no /proc
            descriptor = os.open(directory, getattr(os, "O_PATH", os.O_RDONLY))
            try:
                with open(f"/proc/self/fdinfo/{descriptor}", encoding="ascii") as info:
                    mount_id = next((line for line in info if line.startswith("mnt_id:")), "")
            finally:
                os.close(descriptor)
    return os.stat(directory).st_dev, mount_id


def folder_name(topic: str) -> str:
    """The name of a topic's folder. Outside Linux, disks ignore case; Windows also drops a last dot and reserves names such as `con.a`.

    There such a name gets "=" for its dots, "+" and a hash. No topic has these two signs, and the longest one still fits into 255 characters.
    """
    if LINUX or not _AWKWARD.search(topic):
        return topic
    import base64
    import hashlib

    mark = base64.b32encode(hashlib.sha256(topic.encode()).digest())[:5].decode().lower()
    return f"{topic.replace('.', '=')}+{mark}"


def name_of_folder(folder: str) -> str:
    """The reverse of `folder_name`, on any system."""
    spelled = _SPELLED.fullmatch(folder)
    return spelled[1].replace("=", ".") if spelled else folder


def program_name(name: str) -> str:
    """The file name of an installed command."""
    return f"{name}.exe" if WINDOWS else name


def command_line(words: Sequence[str]) -> str:
    """A command that a user can paste into the shell of this system."""
    if WINDOWS:
        return " ".join(f'"{word}"' if " " in word else word for word in words)
    return shlex.join(words)


def file_url(path: Path) -> str:
    """The file:// URL of a directory, without escapes, as `remote.url` takes it."""
    return "file:///" + path.absolute().as_posix().removeprefix("/")


def path_of_url(url: str) -> Path:
    """The reverse of `file_url`."""
    path = url.removeprefix("file://")
    has_drive = os.path.splitdrive(path[1:])[0] != ""
    return Path(path[1:] if has_drive else path)


def usable_cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def process_descriptor(pid: int) -> int:
    """A pidfd, or -1 if this Python, the kernel or a sandbox has none. Raises ProcessLookupError."""
    if sys.platform == "linux" and hasattr(os, "pidfd_open") and hasattr(signal, "pidfd_send_signal"):
        try:
            return os.pidfd_open(pid)
        except OSError as error:
            if error.errno not in (errno.ENOSYS, errno.EPERM, errno.ENODEV):
                raise
    return -1


def die_first_without_memory() -> None:
    """When memory is short, let Linux end this helper process instead of its node."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")


@contextmanager
def socket_address(path: Path) -> Iterator[str]:
    """A name of `path` that is short enough for a Unix socket, valid inside the block."""
    if len(os.fsencode(path)) <= _SOCKET_PATH_BYTES_MAX:
        yield str(path)
    elif os.path.isdir("/proc/self/fd"):
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            yield f"/proc/self/fd/{directory}/{path.name}"
        finally:
            os.close(directory)
    else:
        import tempfile

        with tempfile.TemporaryDirectory(dir="/tmp") as private:  # TMPDIR may be long itself
            os.symlink(path.parent.absolute(), f"{private}/d")
            yield f"{private}/d/{path.name}"


def close_when_stuck(connection: socket.socket, after_ms: int) -> None:
    """Let Linux close a TCP connection whose other side takes no data for this time."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, after_ms)
