"""Starts, signals and ends processes, and passes sockets between them, on every system (docs/adr/0107-systems.md).

A child talks to its parent through a *link*: a pair of sockets that has no address, so no other process can reach it. Windows lacks fork, signals
between processes and inherited sockets; this module has a replacement for each. `wal.system` hides all other differences.

The pytest plugin imports this module, so it imports only the standard library at first.
"""

from __future__ import annotations

import io
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, NoReturn

from chronik._echoes import Echoes

if TYPE_CHECKING:
    import asyncio

LINUX = sys.platform == "linux"
POLL_S = 0.1
"""How often to look whether a process has ended, where the system does not tell."""
KILL: int = getattr(signal, "SIGKILL", 9)
TERMINAL = "CONIN$" if sys.platform == "win32" else "/dev/tty"
READY_VARIABLE = "CHRONIK_READY_FD"
PARENT_VARIABLE = "CHRONIK_PARENT_PID"

_PR_SET_PDEATHSIG = 1
_DESCRIPTORS_MAX = 4096


class Fork:
    """A forked child, with the methods of `Process` that its users need."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def terminate(self) -> None:
        os.kill(self.pid, signal.SIGTERM)

    def kill(self) -> None:
        os.kill(self.pid, KILL)

    def wait(self) -> int:
        """Call it once, and send no signal after it."""
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


def pause(pid: int) -> None:
    """Stop all threads of a process until `resume`. Windows counts the calls."""
    import psutil

    psutil.Process(pid).suspend()


def resume(pid: int) -> None:
    import psutil

    psutil.Process(pid).resume()


def use_utf8() -> None:
    """Make the standard streams of a command fit for any text. On Windows, pipes and files would get an old code page and CR LF."""
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if sys.platform == "win32" and isinstance(stream, io.TextIOWrapper) and not stream.isatty():
            stream.reconfigure(encoding="utf-8", errors=stream.errors, newline=None if stream is sys.stdin else "\n")
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")  # as on stderr, for letters that the terminal's encoding lacks


def wait_for_input(seconds: float) -> bool:
    """Whether to read the standard input now; False if nothing has come in this time. Windows cannot watch a pipe, so there the read waits."""
    return sys.platform == "win32" or bool(select.select([sys.stdin], [], [], seconds)[0])


def when_ended(process: Process, loop: asyncio.AbstractEventLoop) -> asyncio.Future[int]:
    """The exit code of a child. A thread waits for it, because the event loop of Windows that watches sockets cannot watch processes."""
    ended: asyncio.Future[int] = loop.create_future()

    def wait() -> None:
        code = process.wait()
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(ended.set_result, code)

    threading.Thread(target=wait, name="child", daemon=True).start()
    return ended


if sys.platform == "win32":
    import ctypes
    from ctypes import wintypes

    _KILL_ON_JOB_CLOSE = 0x2000
    _JOB_EXTENDED_LIMITS = 9
    _SET_QUOTA_AND_TERMINATE = 0x0101
    _AGAIN_VARIABLE = "CHRONIK_STARTED_AGAIN"
    _AGAIN_CODE = 75

    class Process(subprocess.Popen[bytes]):
        """`terminate` raises SIGTERM inside a child that has a link. Popen's would kill it."""

        signals: socket.socket | None = None

        def terminate(self) -> None:
            if self.signals is None:
                self.kill()
                return
            with suppress(OSError):  # it has ended
                self.signals.send(bytes([signal.SIGTERM]))

        def kill(self) -> None:
            super().terminate()

        def wait(self, timeout: float | None = None) -> int:
            code = super().wait(timeout)
            if self.signals is not None:
                self.signals.close()
            return code

    def socket_pair() -> tuple[socket.socket, socket.socket]:
        """Two sockets that are connected to each other. They use loopback, and Pythons before 3.12.5 do not check who has connected."""
        one, other = socket.socketpair()
        if one.getpeername() != other.getsockname():
            one.close()
            other.close()
            raise ConnectionError("another program has connected to a private port")
        for end in (one, other):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return one, other

    def start(command: Sequence[str | Path], *, link: socket.socket | None = None, apart: bool = False, **options: Any) -> Process:
        """See the other `start`. The sockets are duplicated for the child's process id, and described on its standard input."""
        if command[0] == sys.executable and sys.prefix != sys.base_prefix:
            # A virtual environment's python.exe starts the real one, which would have another process id. multiprocessing avoids it like this.
            command = [_own_program(), *command[1:]]
            options["env"] = {**(options.get("env") or os.environ), "__PYVENV_LAUNCHER__": sys.executable}
        if apart:
            options["creationflags"] = subprocess.CREATE_NEW_PROCESS_GROUP | subprocess.CREATE_NO_WINDOW
        if link is None:
            return Process(command, **options)
        process = Process(command, **{**options, "stdin": subprocess.PIPE, "bufsize": 0})
        process.signals, theirs = socket_pair()
        assert process.stdin is not None
        with theirs, process.stdin, suppress(OSError):  # a child that has ended already shows as a closed link
            process.stdin.write(f"{link.share(process.pid).hex()} {theirs.share(process.pid).hex()}\n".encode())
        return process

    def _own_program() -> str:
        name = ctypes.create_unicode_buffer(32_768)
        ctypes.WinDLL("kernel32").GetModuleFileNameW(None, name, len(name))
        return name.value

    @cache
    def inherited_link() -> socket.socket:
        """See the other `inherited_link`."""
        described = b"" if sys.stdin.isatty() else sys.stdin.buffer.readline()
        try:
            link, signals = (socket.fromshare(bytes.fromhex(part.decode())) for part in described.split())
        except ValueError:
            raise OSError("this process has no link") from None

        def raise_signals() -> None:
            with suppress(OSError):
                while number := signals.recv(1):
                    signal.raise_signal(number[0])

        threading.Thread(target=raise_signals, name="signals", daemon=True).start()
        return link

    def start_server(command: Sequence[str], log: IO[bytes] | None, env: Mapping[str, str]) -> tuple[Process, socket.socket]:
        """See the other `start_server`."""
        ours, theirs = socket_pair()
        with theirs:
            env = {**env, READY_VARIABLE: "link", PARENT_VARIABLE: str(os.getpid())}
            return start(command, link=theirs, apart=log is not None, stdout=log, stderr=log, env=env), ours

    def _accept_signals() -> None:
        """Those of the caller of `start_server` arrive with the link."""
        if os.environ.get(READY_VARIABLE) == "link":
            inherited_link()

    def report_ready() -> None:
        if os.environ.pop(READY_VARIABLE, "") == "link":
            with inherited_link() as link:
                link.sendall(b"ready\n")

    def signal_when_parent_ends(number: int) -> None:
        """See the other `signal_when_parent_ends`."""
        import psutil

        _accept_signals()

        def watch() -> None:
            with suppress(psutil.NoSuchProcess):
                psutil.Process(os.getppid()).wait()
            if number == KILL:
                os._exit(1)
            signal.raise_signal(number)

        threading.Thread(target=watch, name="parent", daemon=True).start()

    @cache
    def _job() -> wintypes.HANDLE:
        """Windows kills the processes of this job, even paused ones, when this process ends."""
        kernel = ctypes.WinDLL("kernel32", use_last_error=True)
        kernel.CreateJobObjectW.restype = wintypes.HANDLE
        job = wintypes.HANDLE(kernel.CreateJobObjectW(None, None))
        limits = (wintypes.DWORD * 36)()  # JOBOBJECT_EXTENDED_LIMIT_INFORMATION
        limits[4] = _KILL_ON_JOB_CLOSE
        if not kernel.SetInformationJobObject(job, _JOB_EXTENDED_LIMITS, limits, ctypes.sizeof(limits)):
            raise ctypes.WinError(ctypes.get_last_error())
        return job

    def _kill_with_this_process(pid: int) -> None:
        """If a sandbox forbids it, the child still notices its parent's end unless it is paused."""
        kernel = ctypes.WinDLL("kernel32")
        kernel.OpenProcess.restype = wintypes.HANDLE
        handle = wintypes.HANDLE(kernel.OpenProcess(_SET_QUOTA_AND_TERMINATE, False, pid))
        with suppress(OSError):
            kernel.AssignProcessToJobObject(_job(), handle)
        kernel.CloseHandle(handle)

    def end_children_with_this_process() -> None:
        """Kill the processes that this one starts from now on, and theirs, when it ends."""
        _kill_with_this_process(os.getpid())

    def start_again(follows_parent: bool) -> NoReturn:
        """Windows cannot replace a process. The first one stays, passes on signals, and starts each of the next ones."""
        if os.environ.get(_AGAIN_VARIABLE):
            os._exit(_AGAIN_CODE)
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGINT, lambda *_: None)  # the console sends it to the child, too
        while True:
            child, ready = start_server([sys.executable, *sys.orig_argv[1:]], None, {**os.environ, _AGAIN_VARIABLE: "1"})
            _kill_with_this_process(child.pid)
            with ready:
                code = _wait_for_successor(child)
            if code != _AGAIN_CODE:
                os._exit(code)

    def _wait_for_successor(child: Process) -> int:
        signal.signal(signal.SIGTERM, lambda *_: child.terminate())
        while child.poll() is None:
            time.sleep(POLL_S)  # signal handlers do not run during `wait`
        return child.wait()

    def on_stop_signals(loop: asyncio.AbstractEventLoop, callback: Callable[[str], None]) -> None:
        """See the other `on_stop_signals`. Handlers run only between calls of `select`, so a socket has to end the call."""
        woken, waking = socket_pair()
        waking.setblocking(False)
        signal.set_wakeup_fd(waking.detach())
        loop.add_reader(woken, woken.recv, 64)
        echoes = Echoes()

        def handle(number: int, _frame: object) -> None:
            if echoes.is_new_request() and not loop.is_closed():
                loop.call_soon_threadsafe(callback, signal.Signals(number).name)

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK):
            signal.signal(number, handle)
        _accept_signals()

    def lower_priority(pid: int, niceness: int) -> None:
        import psutil

        with suppress(psutil.Error):
            psutil.Process(pid).nice(psutil.BELOW_NORMAL_PRIORITY_CLASS)

    def describe_socket(connection: socket.socket, pid: int) -> bytes:
        return connection.share(pid)

    def send_with_socket(link: socket.socket, data: bytes, connection: socket.socket) -> int:
        return link.send(data)

    def receive_with_socket(link: socket.socket, size_bytes: int) -> tuple[bytes, socket.socket | None]:
        return link.recv(size_bytes), None

    def socket_from(described: bytes) -> socket.socket:
        return socket.fromshare(described)

else:
    import errno

    Process = subprocess.Popen[bytes]

    def socket_pair() -> tuple[socket.socket, socket.socket]:
        """Two sockets that are connected to each other."""
        return socket.socketpair()

    def start(command: Sequence[str | Path], *, link: socket.socket | None = None, apart: bool = False, **options: Any) -> Process:
        """Start a child. It gets a copy of `link` from `inherited_link`. `apart`: Ctrl-C does not reach it. `options`: of Popen."""
        if link is not None:
            options["stdin"] = link.fileno()
        if apart:
            options["start_new_session"] = True
        return subprocess.Popen(command, **options)

    def inherited_link() -> socket.socket:
        """The child's end of its link. Raises OSError if it has none."""
        link = socket.socket(fileno=os.dup(0))
        link.getpeername()
        return link

    def start_server(command: Sequence[str], log: IO[bytes] | None, env: Mapping[str, str]) -> tuple[Process, socket.socket]:
        """Start a node that stops with this process. Returns it, and a socket that receives its `report_ready`."""
        ours, theirs = socket_pair()
        with theirs:
            env = {**env, READY_VARIABLE: str(theirs.fileno()), PARENT_VARIABLE: str(os.getpid())}
            return start(command, apart=True, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=(theirs.fileno(),), env=env), ours

    def report_ready() -> None:
        """Report to the caller of `start_server`, if there is one. Raises OSError."""
        descriptor = os.environ.pop(READY_VARIABLE, "")
        if descriptor.isdecimal():
            os.write(int(descriptor), b"ready\n")
            os.close(int(descriptor))

    def signal_when_parent_ends(number: int) -> None:
        """Send `number` to this process when its present parent ends. Linux does it even for a stopped process; elsewhere a thread does."""
        import ctypes

        parent = os.getppid()
        prctl = getattr(ctypes.CDLL(None), "prctl", None) if LINUX else None
        if prctl is not None and prctl(_PR_SET_PDEATHSIG, number) == 0:
            return

        def watch() -> None:
            while os.getppid() == parent:
                time.sleep(POLL_S)
            os.kill(os.getpid(), number)

        threading.Thread(target=watch, name="parent", daemon=True).start()

    def _kill_with_this_process(pid: int) -> None:
        """The child does it, with `signal_when_parent_ends`."""

    def end_children_with_this_process() -> None:
        """Only Windows can do that. Elsewhere another process has to."""

    def start_again(follows_parent: bool) -> NoReturn:
        """Replace this process by a new one with the same id and command line. `follows_parent`: it stops with its parent."""
        if follows_parent and not LINUX:  # the thread that watches the parent ends here
            os.environ[PARENT_VARIABLE] = str(os.getppid())
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])

    def on_stop_signals(loop: asyncio.AbstractEventLoop, callback: Callable[[str], None]) -> None:
        """Call `callback` on the loop with the name of each signal that asks this process to stop."""
        echoes = Echoes()

        def handle(name: str) -> None:
            if echoes.is_new_request():
                callback(name)

        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, handle, number.name)

    def lower_priority(pid: int, niceness: int) -> None:
        """Make a process nicer than this one."""
        with suppress(ProcessLookupError, PermissionError):  # it has ended, or its priority is lower already
            os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + niceness)

    def describe_socket(connection: socket.socket, pid: int) -> bytes:
        """What process `pid` needs for `socket_from`. Empty: the socket travels with `send_with_socket` instead."""
        return b""

    def send_with_socket(link: socket.socket, data: bytes, connection: socket.socket) -> int:
        """Send a part of `data`, and a copy of `connection` with its first byte. Returns the number of bytes."""
        try:
            return socket.send_fds(link, [data], [connection.fileno()])
        except OSError as error:
            if error.errno == errno.EMSGSIZE:  # macOS, when the buffer is nearly full
                raise BlockingIOError from error
            raise

    def receive_with_socket(link: socket.socket, size_bytes: int) -> tuple[bytes, socket.socket | None]:
        """Receive bytes, and the socket that came with them. A socket is lost if this process has no free descriptor."""
        try:
            data, descriptors, _, _ = socket.recv_fds(link, size_bytes, 1)
        except OSError as error:
            if error.errno in (errno.EMSGSIZE, errno.EMFILE):  # macOS drops the socket and keeps the bytes
                raise BlockingIOError from error
            raise
        if not descriptors:
            return data, None
        os.set_inheritable(descriptors[0], False)
        return data, socket.socket(fileno=descriptors[0])

    def socket_from(described: bytes) -> socket.socket:
        raise OSError(errno.ENOTSUP, "only Windows describes sockets")


def fork_or_start(run: Callable[[socket.socket], int], command: Sequence[str], link: socket.socket, log: Path) -> Process | Fork:
    """Start a child that is killed when this process ends, and that appends its output to `log`.

    On Linux it is a fork that calls `run(link)`, which saves the imports. Elsewhere it runs `command`, which must call `run_started(run)`:
    Windows cannot fork, and the libraries of macOS may crash in a fork.
    """
    with open(log, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as output:
        if sys.platform == "linux" and LINUX:
            return Fork(os.fork() or _run_fork(run, link, output.fileno()))
        process = start(command, link=link, stdout=output, stderr=output)
    _kill_with_this_process(process.pid)
    return process


def run_started(run: Callable[[socket.socket], int]) -> int:
    """See `fork_or_start`. Returns the exit code."""
    signal_when_parent_ends(KILL)
    return run(inherited_link())


def _run_fork(run: Callable[[socket.socket], int], link: socket.socket, output: int) -> NoReturn:
    code = 1
    try:
        signal_when_parent_ends(KILL)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.closerange(3, link.fileno())
        os.closerange(link.fileno() + 1, _DESCRIPTORS_MAX)
        code = run(link)
    except BaseException:  # noqa: BLE001 - code above the fork must not continue in this process
        traceback.print_exc()
    finally:
        os._exit(code)
