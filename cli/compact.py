"""`python -m chronik compact PID VERSION`: compacts a log for the node that has started it (`broker.partition.cleaning.helper`)."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from broker.io.helper import NICENESS, become_helper
from broker.partition.cleaning.helper import serve
from broker.version import VERSION
from chronik import _processes as processes
from cli.exits import Exit, StartError
from cli.pace import PacedFileSystem, paced
from wal.tools.faults import file_system


def run(node: int, version: str) -> int:
    """`node`: process id. `version`: of its program. Returns the exit code."""
    become_helper()
    processes.signal_when_parent_ends(processes.KILL)
    if os.getppid() != node:
        return Exit.OK  # it has ended before the line above
    if version != VERSION:  # its files may have another format
        raise StartError(Exit.USAGE, f"cannot compact logs: version {VERSION} is installed, but the node runs version {version}: restart the node")
    if sys.platform == "linux":
        with suppress(OSError):  # where Linux shares the processor among sessions first, its niceness only puts it behind its own node
            os.setsid()
            Path("/proc/self/autogroup").write_text(str(NICENESS))
    with processes.inherited_link() as link, link.makefile("rb") as source, link.makefile("wb") as sink, paced() as pace:
        serve(source, sink, PacedFileSystem(file_system(), pace), pace.allow)
    return Exit.OK
