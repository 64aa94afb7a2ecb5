"""CPU profile of this process, made by py-spy. Unlike a profiler in Python, it also sees the compiled modules and the time inside libraries.

py-spy runs as a child process and reads our memory. It interrupts the node for about a millisecond per sample.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import shlex
import shutil
import signal
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from broker.refused import Refused
from chronik._base.place import advice_for, how_to_install
from wal import system

SAMPLES_PER_SECOND = 50
SECONDS_MAX = 600
STOP_S = 60.0
"""py-spy looks up the names of all functions when it ends."""
FAILS_WITHIN_S = 0.5
"""A profiler that may not read our memory ends at once."""
_PR_SET_PTRACER = 0x59616D61
_ANY = ctypes.c_ulong(-1)


class Profiler:
    """One profile at a time. Keeps the last one."""

    def __init__(self) -> None:
        self._process: asyncio.subprocess.Process | None = None
        self._directory: tempfile.TemporaryDirectory[str] | None = None
        self._changing = asyncio.Lock()
        self._flamegraph = b""

    async def start(self) -> None:
        """Raises Refused."""
        async with self._changing:
            if self._process is not None and self._process.returncode is None:
                raise Refused("profile_running", "a profile is running", "POST /admin/profile/stop ends it")
            if system.WINDOWS:
                raise Refused("no_profiler", "a node on Windows cannot start py-spy", f"run it yourself: py-spy record --pid {os.getpid()}")
            program = shutil.which("py-spy", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}")
            if program is None:
                command = shlex.join([sys.executable, "-m", "pip", "install", "py-spy"])
                advice = how_to_install("profile", machine=f"run this on the machine of the node, which needs no restart: {command}")
                raise Refused("no_profiler", "py-spy is not installed", advice)
            self._clean_up()
            self._directory = tempfile.TemporaryDirectory(prefix="chronik-profile-")
            self._flamegraph = b""
            _allow_tracing(True)
            self._process = process = await self._record(program, Path(self._directory.name))
            with suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), FAILS_WITHIN_S)
                self._finish()

    async def _record(self, program: str, directory: Path) -> asyncio.subprocess.Process:
        flags = ["--pid", os.getpid(), "--output", directory / "profile.svg", "--rate", SAMPLES_PER_SECOND, "--duration", SECONDS_MAX, "--threads"]
        if system.LINUX:
            flags.append("--native")
        nothing = asyncio.subprocess.DEVNULL
        with _create(directory / "errors") as errors:
            return await asyncio.create_subprocess_exec(program, "record", *map(str, flags), stdin=nothing, stdout=nothing, stderr=errors)

    async def stop(self) -> int:
        """End the profile. Returns the size of the flame graph in bytes. Raises Refused."""
        async with self._changing:
            process = self._process
            if process is None:
                raise Refused("no_profile", "no profile is running", "POST /admin/profile/start begins one")
            if process.returncode is None:
                process.send_signal(signal.SIGINT)
            try:
                await asyncio.wait_for(process.wait(), STOP_S)
            except TimeoutError:
                process.kill()
            self._finish()
            return len(self._flamegraph)

    def _finish(self) -> None:
        """Keep the result of py-spy, which has ended. Raises Refused if there is none."""
        directory = Path(self._directory.name if self._directory is not None else "")
        path, errors = directory / "profile.svg", directory / "errors"
        self._flamegraph = path.read_bytes() if path.exists() else b""
        why = errors.read_text(errors="replace").strip().rpartition("\n")[2] if errors.exists() else ""
        self.close()
        if not self._flamegraph:
            allow = "in a container, allow the system call ptrace (--cap-add SYS_PTRACE)"
            hint = advice_for(machine=allow, container=allow, pod="run py-spy in a container of `kubectl debug --profile=general --target=chronik`")
            raise Refused("profile_failed", f"py-spy failed: {why or 'it has recorded nothing'}", hint)

    def flamegraph(self) -> bytes:
        """The last profile as SVG. Raises Refused."""
        if self._process is not None:
            raise Refused("profile_running", "the profile is still running", "POST /admin/profile/stop ends it")
        if not self._flamegraph:
            raise Refused("not_found", "there is no profile yet", "POST /admin/profile/start begins one")
        return self._flamegraph

    def close(self) -> None:
        """End a running profile without a result."""
        if self._process is None:
            return
        if self._process.returncode is None:
            self._process.kill()
        self._process = None
        _allow_tracing(False)
        self._clean_up()

    def _clean_up(self) -> None:
        if self._directory is not None:
            self._directory.cleanup()
            self._directory = None


def _create(path: Path) -> BinaryIO:
    return path.open("wb")


def _allow_tracing(allowed: bool) -> None:
    """Let a child process read our memory. By default, some systems allow this only to parents."""
    if system.LINUX:
        ctypes.CDLL(None).prctl(_PR_SET_PTRACER, _ANY if allowed else 0, 0, 0, 0)
