"""`chronik-server compact PID VERSION`: compacts a log for the node that has started it (`broker.partition.cleaning.helper`)."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

from broker.io.helper import NICENESS, become_helper
from broker.partition.cleaning.helper import serve
from broker.version import VERSION
from cli.exits import Exit, StartError
from cli.pace import PacedFileSystem, paced
from wal.system import signal_when_parent_ends
from wal.tools.faults import file_system


def run(node: int, version: str) -> int:
    """`node`: process id. `version`: of its program. Returns the exit code."""
    become_helper()
    signal_when_parent_ends(signal.SIGKILL)
    if os.getppid() != node:
        return Exit.OK  # it has ended before the line above
    if version != VERSION:  # its files may have another format
        raise StartError(Exit.USAGE, f"cannot compact logs: version {VERSION} is installed, but the node runs version {version}: restart the node")
    with suppress(OSError):  # where Linux shares the processor among sessions first, its niceness only puts it behind its own node
        os.setsid()
        Path("/proc/self/autogroup").write_text(str(NICENESS))
    # With PYTHONUNBUFFERED, `sys.stdout` would drop the rest of a write that a signal interrupts.
    with open(sys.stdout.fileno(), "wb", closefd=False) as sink, paced() as pace:
        serve(sys.stdin.buffer, sink, PacedFileSystem(file_system(), pace), pace.allow)
    return Exit.OK
