"""The client of the fork server. As a script, `process.py SOCKET PROGRAM ARGUMENT…` runs a fork with its own input and output.

It imports little, and nothing of ours, so that it starts quickly.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import sys

NUMBER_BYTES = 4
"""The client sends the length of its request, then the request. The server sends the process id, and later the exit status."""


def number(value: int) -> bytes:
    return value.to_bytes(NUMBER_BYTES, "big", signed=True)


class Fork:
    """A forked process, with the methods of `subprocess.Popen` that tests use. It is killed when this object or its process ends."""

    def __init__(self, address: str, arguments: list[str], directory: str, environment: dict[str, str], streams: list[int]) -> None:
        """`arguments` begin with the program's name. `streams`: the descriptors of its standard input, output and error."""
        self.args = arguments
        self.returncode: int | None = None
        self._server = socket.socket(socket.AF_UNIX)
        self._server.connect(address)
        request = json.dumps({"arguments": arguments, "directory": directory, "environment": environment}).encode()
        socket.send_fds(self._server, [number(len(request))], streams)
        self._server.sendall(request)
        self.pid = self._receive()

    def _receive(self) -> int:
        data = self._server.recv(NUMBER_BYTES, socket.MSG_WAITALL)
        if not data:
            raise ChildProcessError("the fork server has ended; its error is in the standard error of the first test that used it")
        return int.from_bytes(data, "big", signed=True)

    def _ends_within(self, seconds: float | None) -> bool:
        if self.returncode is None:
            waiting = select.poll()
            waiting.register(self._server, select.POLLIN)
            if waiting.poll(None if seconds is None else 1000 * seconds):
                self.returncode = self._receive()
                self._server.close()
        return self.returncode is not None

    def poll(self) -> int | None:
        self._ends_within(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if not self._ends_within(timeout):
            raise TimeoutError(f"{' '.join(self.args)} did not end in {timeout} s")
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            try:
                os.kill(self.pid, number)
            except ProcessLookupError:
                self.wait()  # it has just ended

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


if __name__ == "__main__":
    status = Fork(sys.argv[1], sys.argv[2:], os.getcwd(), dict(os.environ), [0, 1, 2]).wait()
    sys.exit(status if status >= 0 else 128 - status)
