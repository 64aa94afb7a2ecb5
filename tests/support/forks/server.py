"""The fork server: imports the programs once, and forks itself for each connection to its socket.

It kills a fork when the connection closes, and all forks when its standard input does. So nothing outlives the tests, even after `kill -9`.
"""

from __future__ import annotations

import gc
import json
import os
import select
import shutil
import signal
import socket
import sys
from importlib import import_module

import chronik
from tests.support.forks.process import NUMBER_BYTES, number

PROGRAMS = {
    "chronik": ("_command/__main__.py", "chronik._command.__main__"),
    "chronik-server": ("__main__.py", "cli.main"),
    "kraft-ctl": ("ctl.py", "cli.ctl.app"),
}
"""For each program, its script in `chronik`, and the module whose `main` that script calls."""
PRELOADED = (
    "cli.main",
    "cli.start",
    "cli.app",
    "cli.ctl.app",
    "broker.node.node",
    "raft.transport.network",
    "admin_api.server",
    "admin_api.app",
    "admin_api.connections",
    "admin_api.live",
    "uvicorn",
    "uvloop",
)
READ_AT_START = ("CHRONIK_COMPILED", "GRPC_", "LD_", "MALLOC_", "PYTHONHASHSEED", "PYTHONPATH", "TZ")
"""Beginnings of the variables that a fork would ignore."""
RECENT_MS = 5_000
"""A pause of a busy machine degrades a fork's health for this long, instead of a minute."""


class Server:
    """Invariant: `_forks` has the connection of each fork that has not been waited for, or None once it is closed."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._forks: dict[int, socket.socket | None] = {}
        self._signals, self._signalled = socket.socketpair()
        self._signalled.setblocking(False)
        signal.set_wakeup_fd(self._signalled.fileno())
        signal.signal(signal.SIGCHLD, lambda *_: None)

    def serve(self) -> dict | None:
        """Returns a request in each fork, and None in the server when it ends."""
        while True:
            connections = {connection: pid for pid, connection in self._forks.items() if connection}
            readable, _, _ = select.select([sys.stdin, self._listener, self._signals, *connections], [], [])
            if sys.stdin in readable:
                self._end()
                return None
            for closed in connections.keys() & readable:
                self._abandon(connections[closed])
            if self._signals in readable:
                self._signals.recv(4096)
                self._report_ended()
            if self._listener in readable and (request := self._fork()):
                return request

    def _fork(self) -> dict | None:
        connection, _ = self._listener.accept()
        length, streams, _, _ = socket.recv_fds(connection, NUMBER_BYTES, 3)
        try:
            request = json.loads(connection.recv(int.from_bytes(length, "big"), socket.MSG_WAITALL))
        except ValueError:  # the client was killed
            request = None
        pid = os.fork() if request else None
        if pid == 0:
            for target, stream in enumerate(streams):
                os.dup2(stream, target)
        for stream in streams:
            os.close(stream)
        if pid:
            self._forks[pid] = connection
            _send(connection, pid)
            return None
        connection.close()
        if pid == 0:
            self._leave()
        return request

    def _leave(self) -> None:
        """Drop what belongs to the server, in a fork."""
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        for one in filter(None, (self._listener, self._signals, self._signalled, *self._forks.values())):
            one.close()

    def _abandon(self, pid: int) -> None:
        os.kill(pid, signal.SIGKILL)
        self._forks[pid].close()
        self._forks[pid] = None

    def _report_ended(self) -> None:
        for pid in list(self._forks):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended and (connection := self._forks.pop(pid)):
                _send(connection, os.waitstatus_to_exitcode(status))
                connection.close()

    def _end(self) -> None:
        for pid in self._forks:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


def _send(connection: socket.socket, value: int) -> None:
    try:
        connection.sendall(number(value))
    except ConnectionError:
        pass  # the client has gone; the next `select` shows it


def _read_at_start(environment: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if name.startswith(READ_AT_START)}


def run(request: dict, at_start: dict[str, str]) -> None:
    """Become the requested program. It starts afresh if it has other values for variables that were read at the server's start."""
    name, *arguments = request["arguments"]
    script, module = PROGRAMS[name]
    *python, server = chronik.program()
    sys.argv = [os.path.join(os.path.dirname(server), script), *arguments]
    sys.orig_argv = [*python, *sys.argv]
    os.chdir(request["directory"])
    if not _read_at_start(request["environment"]).items() <= at_start.items():
        os.execve(sys.executable, sys.orig_argv, request["environment"])
    os.environ.clear()
    os.environ.update(at_start | request["environment"])
    sys.stdin = open(0, closefd=False)  # noqa: SIM115
    sys.stdout = open(1, "w", closefd=False)  # noqa: SIM115
    sys.stderr = open(2, "w", buffering=1, errors="backslashreplace", closefd=False)  # noqa: SIM115
    gc.enable()
    import_module(module).main()


def main() -> None:
    gc.disable()
    for module in PRELOADED:
        import_module(module)
    import_module("broker.io.recent").RECENT_MS = RECENT_MS
    gc.freeze()
    descriptor, path = sys.argv[1:]
    request = Server(socket.socket(fileno=int(descriptor))).serve()
    if request is None:
        shutil.rmtree(os.path.dirname(path))
    else:
        run(request, _read_at_start(dict(os.environ)))


if __name__ == "__main__":
    main()
