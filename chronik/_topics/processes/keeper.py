"""The keeper is a small process beside a worker process. It kills that process if it freezes, and its children when it has ended.

The two share two bytes for each handler: whether it has calls, and a pulse, which the keeper clears. It counts its own ticks without a pulse, and
leaves out those in which the process is stopped. So the time of a suspension does not count. Its input ends with the process.

It runs as a script without site packages, and so imports only the standard library.
"""

from __future__ import annotations

import json
import mmap
import os
import signal
import sys
import threading
import time
from contextlib import suppress

TICK_S = 0.5
WARN_S = 30.0
LAST_CHANCE_S = 0.5
"""Children have this time between SIGTERM and SIGKILL."""
KILL = getattr(signal, "SIGKILL", 9)
DUMP_SIGNAL = getattr(signal, "SIGVTALRM", KILL)
"""Applications hardly use it, and it ends a process without a core file."""
STOPPED = b"T"
"""The state of a process after SIGSTOP or Ctrl-Z, or in a debugger."""
ENDED = (b"", b"X", b"Z")


def _can_read_child_lists() -> bool:
    """A sandbox may show the lists, and yet refuse to open them."""
    try:
        os.listdir("/proc/self/task")
        with open(f"/proc/self/task/{os.getpid()}/children", "rb"):
            return True
    except OSError:
        return False


HAS_CHILD_LISTS = _can_read_child_lists()
TICKS_PER_LOOK = 1 if HAS_CHILD_LISTS else 10
"""Without Linux's lists, each look for children starts `pgrep`."""


class Keeper:
    """Follows one worker process. It may be silent for the longest limit of the handlers that have calls, or else for `idle_limit_s`."""

    def __init__(self, pid: int, signs: mmap.mmap, limits_s: list[float], idle_limit_s: float) -> None:
        self._pid = pid
        self._signs = signs
        self._limits_s = limits_s
        self._idle_limit_s = idle_limit_s
        self._children: list[int] = []
        self._ticks = 0
        self._silent_s = 0.0
        self._is_frozen = False

    def read_input(self) -> None:
        """Return when the process has ended. Just before, it may name its children."""
        for line in sys.stdin.buffer:
            self._children = json.loads(line)

    def tick(self) -> None:
        self._ticks += 1
        if self._ticks % TICKS_PER_LOOK == 0:
            self._look_for_children()
        if self._is_frozen:  # it has ignored the first signal
            _maybe_signal(self._pid, KILL)
        elif any(self._signs[1::2]):
            self._signs[1::2] = bytes(len(self._limits_s))
            self._silent_s = 0.0
        elif _state_of(self._pid) != STOPPED:
            self._count_silence()

    def _count_silence(self) -> None:
        """Nobody knows who holds the GIL, so each call that runs must have passed its limit. No dump comes earlier, because one can crash."""
        self._silent_s += TICK_S
        running_s = (limit_s for limit_s, is_busy in zip(self._limits_s, self._signs[::2], strict=True) if is_busy)
        if self._silent_s >= max(running_s, default=self._idle_limit_s):
            self._is_frozen = True
            self._log("ERROR", f"has been frozen for {self._silent_s:.0f} s by a call that holds the GIL, and is ended")
            _maybe_signal(self._pid, DUMP_SIGNAL)
        elif self._silent_s == WARN_S:
            self._log("WARNING", f"has shown no sign of life for {WARN_S:.0f} s, because C code holds the GIL. Only a timeout ends such a call")

    def end_children(self) -> None:
        """SIGTERM comes first, because the resource tracker of multiprocessing ignores it, and cleans up after the others."""
        children = self._children
        for number in (signal.SIGTERM, KILL):
            children = [pid for pid in children if _maybe_signal(pid, number)]
            if children and number != KILL:
                time.sleep(LAST_CHANCE_S)

    def _look_for_children(self) -> None:
        children = descendants(self._pid)
        if children != self._children and _state_of(self._pid) not in ENDED:  # otherwise they have another parent
            self._children = children

    def _log(self, level: str, text: str) -> None:
        with suppress(OSError):
            print(f"{time.strftime('%Y-%m-%d %H:%M:%S')} {level} chronik: Process {self._pid} {text}", file=sys.stderr, flush=True)


def map_signs(pid: int, descriptor: int, count: int) -> mmap.mmap:
    """Return the memory that a worker process shares with its keeper. Windows finds it by a name, and others by an inherited file."""
    if sys.platform == "win32":
        return mmap.mmap(-1, 2 * count, tagname=f"chronik-calls-{pid}")
    return mmap.mmap(descriptor, 2 * count)


def descendants(pid: int) -> list[int]:
    """Return the children of a process and theirs, except those in a session of their own. On Windows, a job object ends them instead."""
    if sys.platform == "win32":
        return []
    found: list[int] = []
    for child in _children_of(pid):
        with suppress(OSError):  # it has ended
            if os.getsid(child) == os.getsid(pid):
                found += [child, *descendants(child)]
    return found


def _children_of(pid: int) -> list[int]:
    if not HAS_CHILD_LISTS:
        return list(map(int, _output_of("pgrep", "-P", str(pid)).split()))
    children: list[int] = []
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError), open(f"/proc/{pid}/task/{thread}/children", "rb", buffering=0) as listed:
                children += map(int, listed.read().split())
    return children


def _state_of(pid: int) -> bytes:
    """Return the letter that `ps` shows, or nothing."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as status:
            state = status.read().rpartition(b")")[2]
    except OSError:
        state = _output_of("ps", "-o", "stat=", "-p", str(pid))
    return state.strip()[:1].upper()


def _output_of(*command: str) -> bytes:
    """Return nothing if the program is missing. The import takes memory, and Linux does not need it."""
    import subprocess

    try:
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
    except OSError:
        return b""


def _maybe_signal(pid: int, number: int) -> bool:
    try:
        os.kill(pid, number)
    except OSError:  # it has ended
        return False
    return True


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM):  # systemd signals all processes of a service
        signal.signal(number, signal.SIG_IGN)
    if sys.platform != "win32" and os.fork():  # an application may wait for all its children, or kill them
        os._exit(0)
    pid, descriptor, limits_s, idle_limit_s = map(json.loads, sys.argv[1:])
    keeper = Keeper(pid, map_signs(pid, descriptor, len(limits_s)), limits_s, idle_limit_s)
    reader = threading.Thread(target=keeper.read_input, daemon=True)  # Windows cannot wait for a pipe with a timeout
    reader.start()
    while reader.is_alive():
        keeper.tick()
        reader.join(TICK_S)
    keeper.end_children()


if __name__ == "__main__":
    main()
