"""A worker's process: started here, or taken over from a supervisor that has ended.

A process is watched by its pidfd, which works for both, or by polling where there is none.
The pid of a running worker is in the lock file of its data directory.
"""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from chronik._processes import POLL_S
from wal import system

log = logging.getLogger("chronik_server")


@dataclass(frozen=True, slots=True)
class WorkerPlan:
    """How to start worker `number`. `broker_id`: its id in the cluster. `kafka_port`: its own port, beside the one that all workers share."""

    number: int
    broker_id: int
    kafka_port: int
    socket: Path
    data_dir: Path
    command: Sequence[str]
    environment: Mapping[str, str]
    other_dirs: Sequence[Path] = ()
    """Its snapshots, segments and journal, if they are outside `data_dir`."""

    @property
    def lock_file(self) -> Path:
        return self.data_dir / "lock"


def running_pid(plan: WorkerPlan) -> int:
    """Pid of the process that uses the worker's data directory; 0 if there is none."""
    try:
        with plan.lock_file.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        text = plan.lock_file.read_text().strip()
        return int(text) if text.isdecimal() else 0
    except OSError:
        return 0
    return 0


def remove_files(plan: WorkerPlan, drained: bool) -> None:
    """Remove the directories of a stopped worker. Unless it is known to be `drained`, they are only renamed."""
    plan.socket.unlink(missing_ok=True)
    for directory in (*plan.other_dirs, plan.data_dir):
        if directory.exists():
            aside = directory.rename(f"{directory}.removed-{time.time_ns()}")  # a half deleted directory must not look like a worker's
            if drained:
                shutil.rmtree(aside)
            else:
                log.warning(
                    "broker %d is not a member of the cluster; its files are now in %s. Delete them if nothing is missing", plan.broker_id, aside
                )


def _runs(process: psutil.Process) -> bool:
    """A zombie holds its locks and ports until its last thread has ended."""
    try:
        return process.is_running() and (process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1)
    except psutil.NoSuchProcess:
        return False


class WorkerProcess:
    """`ended` is set when the process has ended. `exit_code` is None for a process that another supervisor has started."""

    def __init__(self, pid: int, child: subprocess.Popen[bytes] | None = None) -> None:
        self.pid = pid
        self.ended = asyncio.Event()
        self._child = child
        self._loop = asyncio.get_running_loop()
        self._pidfd = system.process_descriptor(pid)
        self._polled: psutil.Process | None = None
        if self._pidfd >= 0:
            self._loop.add_reader(self._pidfd, self._on_end)
            return
        try:
            self._polled = psutil.Process(pid)
        except psutil.NoSuchProcess as error:
            raise ProcessLookupError(f"there is no process {pid}") from error
        self._loop.call_soon(self._poll, self._polled)

    @classmethod
    def start(cls, plan: WorkerPlan) -> WorkerProcess:
        """Start a process in a session of its own: signals from the terminal reach the supervisor only, and the worker survives its end."""
        child = subprocess.Popen(plan.command, stdin=subprocess.DEVNULL, start_new_session=True, env=dict(plan.environment))
        return cls(child.pid, child)

    def _poll(self, process: psutil.Process) -> None:
        if _runs(process) if self._child is None else self._child.poll() is None:
            self._loop.call_later(POLL_S, self._poll, process)
        else:
            self._polled = None
            self.ended.set()

    def _on_end(self) -> None:
        self._loop.remove_reader(self._pidfd)
        os.close(self._pidfd)
        self._pidfd = -1
        if self._child is not None:
            self._child.wait()
        self.ended.set()

    @property
    def exit_code(self) -> int | None:
        """As in a shell: 128 + the number of the signal that has killed the process."""
        code = self._child.returncode if self._child is not None else None
        return 128 - code if code is not None and code < 0 else code

    def send(self, number: signal.Signals) -> None:
        """Send a signal, if the process still runs. Both the pidfd and psutil tell it from another one that got the same pid."""
        with suppress(ProcessLookupError, psutil.NoSuchProcess):  # it has just ended; `ended` follows
            if self._pidfd >= 0:
                signal.pidfd_send_signal(self._pidfd, number)
            elif self._polled is not None:
                self._polled.send_signal(number)

    async def stop(self, seconds: float) -> bool:
        """SIGTERM, and SIGKILL after `seconds`. Whether it stopped by itself."""
        self.send(signal.SIGTERM)
        try:
            await asyncio.wait_for(self.ended.wait(), seconds)
        except TimeoutError:
            self.send(signal.SIGKILL)
            await self.ended.wait()
            return False
        return True

    def memory_bytes(self) -> int:
        """Resident memory; 0 if the process has ended."""
        try:
            return int(psutil.Process(self.pid).memory_info().rss)
        except psutil.Error:
            return 0
