"""Starts the keeper of this process, gives it what `keeper.py` reads, and lets a crash or the keeper's signal write the stacks."""

from __future__ import annotations

import atexit
import faulthandler
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import IO

from chronik import _processes
from chronik._forks import abandon_after_fork
from chronik._topics.calling import BUSY, PULSE, SIGNS_BYTES
from chronik._topics.processes import keeper, rules
from chronik._topics.processes.link import STDERR, Link
from chronik._topics.worker import Worker


class Keeping:
    """Holds the memory and the pipe that a worker process shares with its keeper. `limits_s` has a limit for each worker."""

    def __init__(self, workers: Sequence[Worker], limits_s: Sequence[float], link: Link | None) -> None:
        self._pid = os.getpid()
        parent = None if link is None or sys.platform == "win32" else link.connection.fileno()  # on Windows, a socket is no file
        limits_s = [inf, *limits_s]  # the guard is busy while the process is exempt
        with _file_in_memory() as file:
            file.truncate(SIGNS_BYTES * len(limits_s))
            signs = memoryview(keeper.map_signs(self._pid, file.fileno(), len(limits_s)))
            self._pipe = _start_keeper(file.fileno(), limits_s, parent)
        self._signs = signs[:SIGNS_BYTES]
        for index, worker in enumerate(workers, 1):
            worker.show_signs_in(signs[SIGNS_BYTES * index :][:SIGNS_BYTES])
        abandon_after_fork(self)
        if parent is not None or not faulthandler.is_enabled():
            faulthandler.enable(parent or STDERR)
        _dump_at_signal_of_keeper(parent or STDERR)
        _processes.end_children_with_this_process()
        atexit.register(self.name_children)

    def beat(self) -> None:
        self._signs[PULSE] = 1

    def set_exempt(self, is_exempt: bool) -> None:
        self._signs[BUSY] = is_exempt

    def name_children(self) -> None:
        """Name the children to the keeper. They get another parent when this process ends, and its last look may have missed some."""
        if os.getpid() == self._pid:
            with suppress(OSError):  # somebody has killed the keeper
                os.write(self._pipe, f"{keeper.descendants(self._pid)}\n".encode())

    def abandon(self) -> None:
        """The end of the pipe tells the keeper that this process has ended, so a fork must not keep it open."""
        os.dup2(STDERR, self._pipe, inheritable=False)


def _start_keeper(signs: int, limits_s: Sequence[float], parent: int | None) -> int:
    """Return the descriptor of its input. It keeps the link open, so the parent can wait for the end of the children."""
    theirs, ours = os.pipe()
    arguments = map(json.dumps, [os.getpid(), signs, limits_s, rules.FROZEN_S])
    command = [sys.executable, "-I", "-S", keeper.__file__, *arguments]
    inherited = [] if sys.platform == "win32" else [signs]
    process = _processes.start(command, apart=True, stdin=theirs, stdout=parent or subprocess.DEVNULL, stderr=STDERR, pass_fds=inherited)
    os.close(theirs)
    if sys.platform != "win32":
        process.wait()  # it goes on in a fork, which is no child of this process
    return ours


def _file_in_memory() -> IO[bytes]:
    """A container may have no folder to write to."""
    if hasattr(os, "memfd_create"):
        with suppress(OSError):
            return open(os.memfd_create("chronik-calls"), "r+b")
    return tempfile.TemporaryFile()


def _dump_at_signal_of_keeper(descriptor: int) -> None:
    """The first process of a container dies of no signal from inside. So C's `_exit` is its handler; one in Python would need the GIL."""
    if sys.platform != "win32" and signal.getsignal(keeper.DUMP_SIGNAL) == signal.SIG_DFL:
        if os.getpid() == 1:
            import ctypes

            library = ctypes.CDLL(None)
            library.signal(int(keeper.DUMP_SIGNAL), library._exit)
        faulthandler.register(keeper.DUMP_SIGNAL, descriptor, chain=True)
