"""Runs `chronik` and its older programs as forks of a process that has imported them, because the imports take most of their start.

A fork is an ordinary process with its own files, ports and fsyncs. It runs the same `main` as the command.
"""

from __future__ import annotations

import atexit
import functools
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.forks import process

ROOT = Path(__file__).parents[3]
BACKLOG = 64


@functools.cache
def address() -> str:
    """Start the fork server of this process, once, and return the path of its socket. Requests wait there until the imports are done."""
    path = os.path.join(tempfile.mkdtemp(prefix="chronik-forks-"), "socket")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen(BACKLOG)
        server = subprocess.Popen(
            [sys.executable, "-m", "tests.support.forks.server", str(listener.fileno()), path],  # `doctor` looks for "chronik" in it
            cwd=ROOT,
            env=environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,  # no terminal, so that no command asks for a password there
        )
    atexit.register(server.communicate)
    return path


def environment() -> dict[str, str]:
    """The variables of this process for another one. Bytecode is cached, as in ordinary installations."""
    return {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}


def command(name: str) -> list[str]:
    """A command line that runs `chronik`, `kraft-ctl` or `chronik-server` in a fork, for `subprocess` and shells. Append the arguments.

    Its process only stands in for the fork, which ends with it. To send signals, use `process.Fork` or `chronik.program()`.
    """
    return [sys.executable, "-I", "-S", process.__file__, address(), name]
