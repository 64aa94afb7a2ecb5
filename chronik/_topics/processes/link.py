"""Connects the parent with one worker process. A message is a JSON object on one line; other lines are the stacks of a dying process."""

from __future__ import annotations

import json
import os
import socket
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from chronik import _processes
from chronik._forks import abandon_after_fork

VARIABLE = "CHRONIK_PARENT_LINK"
"""It tells a process that it has a parent, and the descriptor of its link."""
STDERR = 2


class Link:
    """A link is one end of a pair of sockets. Any thread may send, and one receives."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.dump = b""
        """The stacks that `faulthandler` has written in the other process."""
        self._sending = threading.Lock()
        abandon_after_fork(self)

    def send(self, **message: object) -> None:
        """Drop the message if the other process has ended. It blocks if that one has long stopped reading."""
        with self._sending, suppress(OSError):
            self.connection.sendall(json.dumps(message).encode() + b"\n")

    def receive(self) -> Iterator[dict[str, Any]]:
        """Yield the messages until the other process has ended."""
        with suppress(OSError), self.connection.makefile("rb") as lines:
            for line in lines:
                try:
                    yield json.loads(line)
                except ValueError:
                    if not line.startswith(b"{"):  # otherwise its sender died in the middle of it
                        self.dump += line

    def abandon(self) -> None:
        """`faulthandler` still writes to this descriptor if the fork crashes."""
        with suppress(OSError):
            os.dup2(STDERR, self.connection.detach(), inheritable=False)


def start_linked(command: Sequence[str]) -> tuple[_processes.Process, Link]:
    """Start a process that finds its end with `link_to_parent`. It shares the terminal, so a debugger works in it."""
    ours, theirs = _processes.socket_pair()
    with theirs:
        environment = {**os.environ, VARIABLE: str(theirs.fileno())}
        if sys.platform == "win32":
            process = _processes.start(command, link=theirs, env=environment)
        else:
            process = _processes.start(command, pass_fds=[theirs.fileno()], env=environment)
    return process, Link(ours)


def link_to_parent() -> Link | None:
    """Return None if no parent has started this process. Call it once."""
    descriptor = os.environ.pop(VARIABLE, None)
    if descriptor is None:
        return None
    if sys.platform == "win32":
        connection = _processes.inherited_link()
        with suppress(OSError):  # there is no console
            sys.stdin = open(_processes.TERMINAL)  # noqa: SIM115 - the link has used up the standard input
    else:
        connection = socket.socket(fileno=int(descriptor))
    connection.set_inheritable(False)
    return Link(connection)
