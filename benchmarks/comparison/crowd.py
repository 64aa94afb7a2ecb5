"""Runs a crowd of real producers with TLS and logins (go/crowd) on a secured cluster."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from typing import Any, NamedTuple

from benchmarks.comparison import golang
from benchmarks.context import Context, WorkloadError

ANSWER_SECONDS = 300.0


class Return(NamedTuple):
    seconds: float
    """Until every client had a new record acknowledged."""
    bystander_p99_s: float
    """Latency of a client that sent a hundred records a second meanwhile, and whose connections were not cut."""


class Crowd:
    """Clients that connect with their first record. With `every_ms`, each sends one so often; otherwise only when it is asked to."""

    def __init__(self, context: Context, topic: str, partitions: int, clients: int, every_ms: int = 0) -> None:
        job = {"access": context.system.access(), "topic": topic, "partitions": partitions, "clients": clients, "every_ms": every_ms}
        self._children = context.children
        command = [golang.program("crowd"), json.dumps(job)]
        self._process = context.children.start(command, output=subprocess.PIPE, source=subprocess.PIPE, errors=None)

    def call_roll(self) -> Return:
        """Let every client send a record, and wait for all of them."""
        return Return(**self._ask("call"))

    def reconnect(self) -> Return:
        """The same, after all their connections were reset at once."""
        return Return(**self._ask("cut"))

    def finish(self) -> list[int]:
        """Stop the clients, and return how many records each has sent. All are acknowledged. The bystander is the last."""
        counts: list[int] = self._ask("end")
        self._children.kill(self._process)
        return counts

    def _ask(self, command: str) -> Any:
        """Raises WorkloadError."""
        process = self._process
        assert process.stdin is not None and process.stdout is not None
        limit = threading.Timer(ANSWER_SECONDS, process.kill)
        limit.start()
        try:
            os.write(process.stdin.fileno(), f"{command}\n".encode())  # a buffer would fail again when it is closed
            answer = process.stdout.readline()
        except BrokenPipeError:
            answer = b""
        finally:
            limit.cancel()
        if not answer:
            raise WorkloadError(f"a client has failed, as printed above, or not all had their records acknowledged within {ANSWER_SECONDS:.0f} s")
        return json.loads(answer)
