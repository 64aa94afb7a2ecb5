"""Helper processes do heavy work for a node, so that it does not hold Python's lock there. This module starts, prepares and ends them.

Messages of a `Channel` travel through the link of the process: a length of four bytes, then the content. An empty message from the process means
that it is still working.
"""

from __future__ import annotations

import errno
import os
import shutil
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, Protocol

import chronik
from broker.io.guard import this_guard
from broker.io.interpreter import resume_collector
from chronik import _processes as processes
from wal.system import die_first_without_memory

LENGTH_BYTES = 4
READ_BYTES = 64 << 10
KILL_S = 5.0
OTHER_SIGNALS = tuple(signal.Signals[name] for name in ("SIGHUP", "SIGUSR1", "SIGUSR2") if hasattr(signal, name))
"""Ordinary signals that must not end a node or its helpers."""
NICENESS = 10
"""Clients come first, but a helper still gets a tenth of a busy processor."""


def launch(*arguments: str, script: str = "__main__.py", **options: Any) -> processes.Process:
    """Run a command of `chronik-server`, or of `kraft-ctl` with the script `ctl.py`. `options`: of `processes.start`. Raises ChildProcessError."""
    *python, server = chronik.program()
    try:
        process = processes.start([*python, Path(server).with_name(script), *arguments], bufsize=0, **options)
    except OSError as error:  # a missing file would look like a deleted log
        raise ChildProcessError(errno.ECHILD, f"cannot start a process: {error}") from error
    this_guard().watch(process)
    return process


def become_helper() -> None:
    """Call this in the new process, after its imports."""
    for number in (signal.SIGINT, signal.SIGTERM, *OTHER_SIGNALS):  # sent to all processes of a terminal or service; the node ends this one
        signal.signal(number, signal.SIG_IGN)
    processes.lower_priority(os.getpid(), NICENESS)
    die_first_without_memory()
    resume_collector()


def end(process: processes.Process, grace_s: float = 0.0) -> None:
    """Kill the process, unless it ends within `grace_s`. Blocks."""
    with suppress(subprocess.TimeoutExpired):
        process.wait(grace_s)
    process.kill()
    with suppress(subprocess.TimeoutExpired):  # it waits for a broken disk, and ends after that
        process.wait(KILL_S)


def receive(source: BinaryIO) -> bytes:
    """The next message, b"" at the end."""
    return source.read(int.from_bytes(source.read(LENGTH_BYTES), "big"))


def frame(message: bytes) -> bytes:
    return len(message).to_bytes(LENGTH_BYTES, "big") + message


class Channel(Protocol):
    """A running helper process, with one answer to each message. Only `close` blocks."""

    def send(self, message: bytes) -> None: ...

    def poll(self) -> bytes | None:
        """The answer; b"" if the process is still working, None if it has said nothing since the last call. Raises OSError when it has ended."""

    def close(self) -> None:
        """Kill the process, and delete the files that it has left."""


class HelperProcess:
    """Implements `Channel`. One thread at a time may use it."""

    def __init__(self, arguments: Sequence[str], directory: str) -> None:
        """`directory`: of the files that the process writes. Raises ChildProcessError."""
        self._directory = directory
        self._unsent = b""
        self._received = b""
        ours, theirs = processes.socket_pair()
        with ours, theirs:
            self._link = ours.dup()
            self._process = launch(*arguments, link=theirs)
        self._link.setblocking(False)
        self.pid = self._process.pid

    def send(self, message: bytes) -> None:
        self._unsent += frame(message)

    def poll(self) -> bytes | None:
        if self._unsent:
            with suppress(BlockingIOError, ConnectionError):  # it has not read the rest, or has ended
                self._unsent = self._unsent[self._link.send(self._unsent) :]
        try:
            data = self._link.recv(READ_BYTES)
        except BlockingIOError:
            return None
        except ConnectionError:
            data = b""
        if not data:
            raise ChildProcessError(errno.ECHILD, f"the process has ended with status {self._process.wait()}")
        self._received += data
        return self._next_message()

    def _next_message(self) -> bytes:
        """Remove the next message that is not empty from `_received`. Returns b"" if it is not complete."""
        while len(self._received) >= LENGTH_BYTES:
            end = LENGTH_BYTES + int.from_bytes(self._received[:LENGTH_BYTES], "big")
            if len(self._received) < end:
                break
            message, self._received = self._received[LENGTH_BYTES:end], self._received[end:]
            if message:
                return message
        return b""

    def close(self) -> None:
        end(self._process)
        self._link.close()
        shutil.rmtree(self._directory, ignore_errors=True)
