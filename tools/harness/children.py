"""Child processes that end with the program that has started them: a benchmark, or one of the longer tests.

Each child leads its own session, so that Ctrl-C reaches only that program, which then stops whole process groups. On Linux the kernel also kills the
children when the program is killed. Children must be started by the main thread.
"""

from __future__ import annotations

import atexit
import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

ROOT = Path(__file__).parents[2]
STOP_SECONDS = 15.0
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None) if sys.platform == "linux" else None


def _die_with_parent() -> None:
    if _libc is not None:
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _signal_group(process: subprocess.Popen[Any], number: signal.Signals) -> None:
    try:
        os.killpg(process.pid, number)
    except ProcessLookupError, PermissionError:
        pass  # all processes of the group have exited


class Interrupted(BaseException):
    """A signal stops the program. Not an Exception, because those are reported as failed workloads."""


class Children:
    """All child processes of one run."""

    __slots__ = ("_running",)

    def __init__(self) -> None:
        self._running: list[subprocess.Popen[Any]] = []

    def guard(self) -> None:
        """Stop all children at exit and after SIGINT, SIGTERM and SIGHUP."""
        atexit.register(self.stop_all)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._interrupted)

    def _interrupted(self, number: int, _frame: object) -> None:
        # A second signal must not interrupt the clean-up.
        for other in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(other, signal.SIG_IGN)
        raise Interrupted(signal.Signals(number).name)

    def start(
        self,
        command: Sequence[str],
        *,
        output: IO[bytes] | int | None = None,
        errors: IO[bytes] | int | None = subprocess.STDOUT,
        source: int = subprocess.DEVNULL,
        environment: Mapping[str, str] | None = None,
    ) -> subprocess.Popen[bytes]:
        """Start `command` in the checkout's directory. `environment`: additional variables."""
        process = subprocess.Popen(
            list(command),
            stdin=source,
            stdout=output,
            stderr=errors,
            cwd=ROOT,
            env={**os.environ, **(environment or {})},
            start_new_session=True,
            preexec_fn=_die_with_parent,
        )
        self._running.append(process)
        return process

    def stop(self, process: subprocess.Popen[Any], seconds: float = STOP_SECONDS) -> None:
        """Send SIGTERM to the process group, and SIGKILL after `seconds`. Resumes a suspended process first."""
        if process.poll() is None:
            _signal_group(process, signal.SIGCONT)
            _signal_group(process, signal.SIGTERM)
            try:
                process.wait(seconds)
            except subprocess.TimeoutExpired:
                pass
        self.kill(process)

    def kill(self, process: subprocess.Popen[Any]) -> None:
        """Send SIGKILL to the process group, and wait."""
        _signal_group(process, signal.SIGKILL)
        process.wait()
        for stream in (process.stdin, process.stdout, process.stderr):
            if stream is not None:
                stream.close()
        if process in self._running:
            self._running.remove(process)

    def stop_all(self) -> None:
        """Kill all remaining children, without a clean stop."""
        for process in self._running:
            _signal_group(process, signal.SIGKILL)
        for process in list(self._running):
            self.kill(process)

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._running]
