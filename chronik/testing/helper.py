"""Starts the helper process and sends it requests. The helper starts and stops the nodes, and implements all Kafka requests.

Each test process has one helper. It exits when the test process ends, and removes all nodes and their data. Imports the standard library only.
"""

from __future__ import annotations

import atexit
import json
import os
import shutil
import subprocess
import tempfile
import threading
from contextlib import suppress
from typing import IO, Any

import chronik
from chronik import _processes as processes

STOP_S = 10.0
__tracebackhide__ = True  # as in `cluster`
_HIDDEN = ("COV_CORE_", "COVERAGE_", "PYTHONDONTWRITEBYTECODE", "PYTHONWARNINGS", "PYTHONDEVMODE")
"""Variables to hide from the helper: they would add the broker's code to the user's coverage and checks of warnings, or prevent cached bytecode."""


class ClusterError(Exception):
    """An error of the cluster. The text says what happened, why, and what to do."""


class UnknownTopicError(ClusterError):
    """The topic does not exist (yet)."""


class Helper:
    """One helper process. The constructor does not wait for its start; the first call does."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._errors: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 - closed with the helper
        self._received = bytearray()
        self._last_id = 0
        self._interrupted = False
        self._directory = ""
        # Plain pipes: pytest-socket forbids sockets, and under gevent those of `subprocess` work on one thread only.
        its_input, requests = os.pipe()
        responses, its_output = os.pipe()
        self._requests = open(requests, "wb")  # noqa: SIM115
        self._responses = open(responses, "rb")  # noqa: SIM115
        with open(its_input, "rb") as stdin, open(its_output, "wb") as stdout:
            self._process = processes.start(
                [*chronik.program(), "testing"],
                stdin=stdin,
                stdout=stdout,
                stderr=self._errors,
                apart=True,  # Ctrl-C must reach the tests only, which then stop the nodes
                env={name: value for name, value in os.environ.items() if not name.startswith(_HIDDEN)},
            )

    def call(self, name: str, /, **arguments: Any) -> Any:
        """Send a request and return its result (see `cli/testing/helper.py`). Raises ClusterError."""
        with self._lock:
            try:
                if self._interrupted:  # by Ctrl-C or a time limit: end its request, and skip its response, which may block the helper
                    self._requests.write(b"\n")
                    self._exchange("ping", {})
                self._interrupted = True
                answer = self._exchange(name, arguments)
                self._interrupted = False
            except OSError as error:
                raise self._ended() from error
        if "error" in answer:
            raise (UnknownTopicError if answer["unknown_topic"] else ClusterError)(answer["error"])
        return answer["result"]

    def _exchange(self, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
        self._last_id += 1
        self._requests.write(json.dumps({"id": self._last_id, "call": name, "with": arguments}).encode() + b"\n")
        self._requests.flush()
        while True:
            answer = self._line()
            self._directory = answer.get("directory", self._directory)
            if answer.get("id") == self._last_id:
                return answer

    def _line(self) -> dict[str, Any]:
        """The next message; empty for a blank line, or one of which an interruption has lost a part."""
        searched = 0
        while self._received.find(b"\n", searched) < 0:
            searched = len(self._received)
            data = self._responses.read1(1 << 20)
            if not data:
                raise ConnectionResetError("the helper closed the connection")
            self._received += data
        line, _, self._received = self._received.partition(b"\n")
        try:
            found: dict[str, Any] = json.loads(line)
        except ValueError:
            return {}
        return found

    def _ended(self) -> ClusterError:
        code = self._process.wait(STOP_S)
        self._errors.seek(0)
        text = self._errors.read().decode(errors="replace").strip()[-4000:]
        return ClusterError(f"the process that runs the brokers exited with status {code}:\n{text or '(no output; was it killed?)'}")

    @property
    def running(self) -> bool:
        return self._process.poll() is None

    def close(self) -> None:
        """Stop the helper, which removes all nodes and their data."""
        with suppress(OSError):  # it has ended
            self._requests.write(b'\n{"call": "exit"}\n')  # it sees no end of its input while a fork of this process has the pipe
        for pipe in (self._requests, self._responses):
            with suppress(OSError):  # it has ended before it has read all
                pipe.close()
        try:
            self._process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._errors.close()
        if self._directory:  # exists only if the helper was killed
            shutil.rmtree(self._directory, ignore_errors=True)


_helpers: dict[int, Helper] = {}
_making = threading.Lock()


def helper() -> Helper:
    """The helper of this process; started if necessary. A fork gets its own."""
    pid = os.getpid()
    with _making:
        found = _helpers.get(pid)
        if found is not None and found.running:
            return found
        if found is not None:
            found.close()
        _helpers.clear()
        found = _helpers[pid] = Helper()
        return found


@atexit.register
def _close() -> None:
    found = _helpers.pop(os.getpid(), None)
    if found is not None:
        found.close()
