"""Runs a crowd of real producers with TLS and logins (go/crowd) on a secured cluster."""

from __future__ import annotations

import json
import os
import subprocess
import threading
import time
from typing import Any

from benchmarks.comparison import golang
from benchmarks.context import Context, WorkloadError

ANSWER_SECONDS = 300.0


class NotBackError(WorkloadError):
    """Not all clients had their records acknowledged within ANSWER_SECONDS."""


class Crowd:
    """Clients that connect with their first record. With `every_ms`, each sends one so often; otherwise only when it is asked to."""

    def __init__(self, context: Context, topic: str, partitions: int, clients: int, every_ms: int = 0) -> None:
        job = {"access": context.system.access(), "topic": topic, "partitions": partitions, "clients": clients, "every_ms": every_ms}
        self._children = context.children
        command = [golang.program("crowd"), json.dumps(job)]
        self._process = context.children.start(command, output=subprocess.PIPE, source=subprocess.PIPE, errors=None)

    def join(self) -> None:
        """Let the clients send their first records, a few hundred at a time."""
        self._ask("join")

    def call_roll(self) -> float:
        """Let every client send a record, and return the seconds until all are acknowledged."""
        return float(self._ask("call"))

    def reconnect(self) -> float:
        """The same, after all their connections were reset at once."""
        return float(self._ask("cut"))

    def watch(self) -> None:
        """Let the first client send a hundred records a second."""
        self._ask("watch")

    def end_watch(self) -> float:
        """Return the p99 of their latency, in seconds."""
        return float(self._ask("p99"))

    def finish(self) -> list[int]:
        """Stop the clients, and return how many records each has sent. All are acknowledged."""
        counts: list[int] = self._ask("end")
        self._children.kill(self._process)
        return counts

    def _ask(self, command: str) -> Any:
        """Raises WorkloadError."""
        process = self._process
        assert process.stdin is not None and process.stdout is not None
        limit = threading.Timer(ANSWER_SECONDS, process.kill)
        deadline = time.monotonic() + ANSWER_SECONDS
        limit.start()
        try:
            os.write(process.stdin.fileno(), f"{command}\n".encode())  # a buffer would fail again when it is closed
            answer = process.stdout.readline()
        except BrokenPipeError:
            answer = b""
        finally:
            limit.cancel()
        if not answer and time.monotonic() >= deadline:
            raise NotBackError(f"not all clients had their records acknowledged within {ANSWER_SECONDS:.0f} s")
        if not answer:
            raise WorkloadError("a client has failed, as printed above")
        return json.loads(answer)
