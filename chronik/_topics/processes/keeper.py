"""The keeper is a small process beside a worker process. It kills that process if it freezes, and its children when it has ended.

It reads a pipe, which has the JSON messages of `guard.py` and the stacks of a crash. A frozen process sends no beats. The keeper counts its own
ticks without one, and leaves out those in which the process is stopped. So the time of a suspension does not count.

It runs as a script without site packages, and so imports only the standard library.
"""

from __future__ import annotations

import json
import mmap
import os
import re
import signal
import sys
import threading
import time
from contextlib import suppress
from math import inf
from queue import Empty, SimpleQueue
from typing import Any

TICK_S = 1.0
GRACE_S = 5.0
"""A call may freeze its process for so long beyond its timeout."""
UNTIMED_S = 300.0
"""A call without a timeout protects a frozen process for this time if a call with one waits beside it. By then its locks are long lost."""
LAST_CHANCE_S = 0.5
"""Children have this time between SIGTERM and SIGKILL."""
FLAGS_BYTES = 65_536
"""The two processes share this memory. It has a byte for each handler, which is 1 while that has calls."""
NOTE_LENGTH_MAX = 3000
KILL = getattr(signal, "SIGKILL", 9)
DUMP_SIGNAL = getattr(signal, "SIGVTALRM", KILL)
"""Applications hardly use it, and it ends a process without a core file."""
HAS_CHILD_LISTS = os.path.isdir("/proc/self/task") and os.path.exists(f"/proc/self/task/{os.getpid()}/children")
BEATS_PER_LOOK = 1 if HAS_CHILD_LISTS else 10
"""Without Linux's lists, each look for children starts `ps`."""


class Keeper:
    """Follows one worker process by the lines of its pipe."""

    def __init__(self, pid: int, has_parent: bool, flags: mmap.mmap) -> None:
        self._pid = pid
        self._has_parent = has_parent
        self._flags = flags
        self._facts: dict[str, Any] = {"timeouts_s": [], "is_exempt": False, "children": [], "suspect": None}
        """The messages update these. `timeouts_s` has that of each handler, or None."""
        self._beats = 0
        self._silent_s = 0.0
        self._dump: list[str] = []
        self._freeze: str | None = None
        """It says why the keeper is ending the process."""

    def read(self, line: str) -> None:
        if not line.startswith("{"):
            if line.strip():
                self._dump.append(line)
            return
        self._silent_s = 0.0
        with suppress(ValueError):  # a dump has cut into it
            message = json.loads(line)
            self._facts |= message
            is_beat = "is_exempt" in message
            self._beats += is_beat
            if is_beat and self._beats % BEATS_PER_LOOK == 0:
                self._look_for_children()

    def tick(self) -> None:
        """Call it after each `TICK_S` without a line."""
        if self._freeze is not None:  # it has ignored the first signal
            _maybe_signal(self._pid, KILL)
        elif not _is_stopped(self._pid):
            self._silent_s += TICK_S
            if self._silent_s >= self._limit_s() + GRACE_S:
                self._end_frozen_process()

    def report_end(self) -> None:
        """Log the stacks of the calls. The parent gets them, too, for the dead letter of the job that was under suspicion."""
        if not self._dump:
            return
        event = self._freeze or "has crashed"
        parts = re.split(r"\n(?=Thread |Current thread |Extension modules)", "".join(self._dump).strip())
        crashed = [part for part in parts if part.startswith(("Fatal", "Current thread"))]
        in_calls = [part for part in parts if 'calling.py", line' in part or part.endswith("...")]  # a deep stack is cut off
        stacks = "\n".join((in_calls if self._freeze else crashed) or parts)
        self._log(f"was at:\n{stacks}" if self._freeze else f"{event}:\n{stacks}")
        if self._facts["suspect"] is not None:
            note = f"The process {event}:\n{stacks}"[:NOTE_LENGTH_MAX]
            with suppress(OSError):
                os.write(1, ("\n" + json.dumps({"crashes": {self._facts["suspect"]: note}}) + "\n").encode())

    def end_children(self) -> None:
        """SIGTERM comes first, because the resource tracker of multiprocessing ignores it, and cleans up after the others."""
        children = self._facts["children"]
        for number in (signal.SIGTERM, KILL):
            children = [pid for pid in children if _maybe_signal(pid, number)]
            if children and number != KILL:
                time.sleep(LAST_CHANCE_S)

    def _end_frozen_process(self) -> None:
        """The signal makes it dump its stacks and die. No dump comes earlier, because one beside running threads can crash the process."""
        self._look_for_children()
        self._freeze = f"has been frozen for {self._silent_s:.0f} s by a call that holds the GIL, and is ended"
        self._log(self._freeze)
        _maybe_signal(self._pid, DUMP_SIGNAL)

    def _look_for_children(self) -> None:
        children = descendants(self._pid)
        if children != self._facts["children"] and not _has_ended(self._pid):  # then they have another parent
            self._facts["children"] = children

    def _limit_s(self) -> float:
        """Return how long the process may be frozen. Nobody knows who holds the GIL, so each call that runs must have passed its timeout."""
        timeouts_s = self._facts["timeouts_s"]
        if self._facts["is_exempt"] or not timeouts_s:
            return inf
        running_s = [timeout_s for index, timeout_s in enumerate(timeouts_s) if self._flags[index]]
        untimed_s = UNTIMED_S if self._has_parent or any(running_s) else inf
        return float(max((timeout_s or untimed_s for timeout_s in running_s), default=untimed_s))

    def _log(self, text: str) -> None:
        with suppress(OSError):
            print(f"{time.strftime('%Y-%m-%d %H:%M:%S')} ERROR chronik: Process {self._pid} {text}", file=sys.stderr, flush=True)


def map_flags(pid: int, descriptor: int) -> mmap.mmap:
    """Return the memory that a worker process shares with its keeper. Windows finds it by a name, and others by an inherited file."""
    if sys.platform == "win32":
        return mmap.mmap(-1, FLAGS_BYTES, tagname=f"chronik-calls-{pid}")
    return mmap.mmap(descriptor, FLAGS_BYTES)


def descendants(pid: int) -> list[int]:
    """Return the children of a process and theirs, except those in a session of their own. On Windows, a job object ends them instead."""
    if sys.platform == "win32":
        return []
    table = None if HAS_CHILD_LISTS else _process_table()
    found: list[int] = []
    unvisited = [pid]
    while unvisited:
        parent = unvisited.pop()
        children = _listed_children(parent) if table is None else table.get(parent, [])
        for child in children:
            with suppress(OSError):  # it has ended
                if os.getsid(child) == os.getsid(pid):
                    found.append(child)
                    unvisited.append(child)
    return found


def _listed_children(pid: int) -> list[int]:
    children: list[int] = []
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError), open(f"/proc/{pid}/task/{thread}/children", "rb", buffering=0) as listed:
                children += map(int, listed.read().split())
    return children


def _process_table() -> dict[int, list[int]]:
    """Return the children of each process."""
    table: dict[int, list[int]] = {}
    for row in _ask_ps("-A", "-o", "pid=", "-o", "ppid=").splitlines():
        child, parent = map(int, row.split())
        table.setdefault(parent, []).append(child)
    return table


def _is_stopped(pid: int) -> bool:
    """Whether SIGSTOP, Ctrl-Z or a debugger has stopped it."""
    return _state_of(pid) == b"T"


def _has_ended(pid: int) -> bool:
    return _state_of(pid) in (b"", b"X", b"Z")


def _state_of(pid: int) -> bytes:
    """Return the letter that `ps` shows, or nothing."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as status:
            state = status.read().rpartition(b")")[2]
    except OSError:
        state = _ask_ps("-o", "stat=", "-p", str(pid))
    return state.strip()[:1].upper()


def _ask_ps(*arguments: str) -> bytes:
    """Return nothing where `ps` is missing. The import takes memory, and Linux does not need it."""
    import subprocess

    try:
        return subprocess.run(["ps", *arguments], stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
    except OSError:
        return b""


def _maybe_signal(pid: int, number: int) -> bool:
    try:
        os.kill(pid, number)
    except OSError:  # it has ended
        return False
    return True


def _read_pipe(lines: SimpleQueue[str]) -> None:
    """It has a thread, because Windows cannot wait for a pipe with a timeout. An empty line is the end."""
    try:
        for line in sys.stdin.buffer:
            lines.put(line.decode(errors="replace"))
    finally:
        lines.put("")


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM):  # systemd signals all processes of a service
        signal.signal(number, signal.SIG_IGN)
    if sys.platform != "win32" and os.fork():  # an application may wait for all its children, or kill them
        os._exit(0)
    pid, descriptor, has_parent = map(int, sys.argv[1:])
    keeper = Keeper(pid, bool(has_parent), map_flags(pid, descriptor))
    lines: SimpleQueue[str] = SimpleQueue()
    threading.Thread(target=_read_pipe, args=[lines], daemon=True).start()
    while True:
        try:
            line = lines.get(timeout=TICK_S)
        except Empty:
            keeper.tick()
            continue
        if not line:
            break
        keeper.read(line)
    keeper.report_end()
    keeper.end_children()


if __name__ == "__main__":
    main()
