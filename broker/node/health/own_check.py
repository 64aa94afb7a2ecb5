"""The operator's own health check: a command or a URL that takes this node out of readiness while it fails.

It comes only from the node's configuration, which no request can change. It decides nothing but health: the node keeps its replicas and leaders.
Each attempt blocks a thread of its own. The time limit is kept on the event loop, because a lookup of a name or a stuck process has none.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import IO

from broker.config import HealthCheckConfig
from broker.io.tasks import OneAtATime, Spawn
from broker.node.health.problems import UNHEALTHY, Problem

CODE = "own_check_failed"
OUTPUT_BYTES_KEPT = 4096
REASON_CHARS_MAX = 200
OUTPUT_WAIT_S = 1.0


class OwnCheck:
    """Loop thread only. Invariant: at most one attempt has a thread."""

    def __init__(self, config: HealthCheckConfig, node_id: int, spawn: Spawn) -> None:
        self._config = config
        self._node_id = node_id
        self._is_set = bool(config.command.strip() or config.url)
        self._attempts = OneAtATime(spawn)
        self._blocking: Future[str] | None = None
        self._next_ms = 0
        self._failures = config.failures  # a node is not ready before its check has passed
        self._reason = "it has not run yet"

    def run(self, now_ms: int) -> None:
        if self._is_set and now_ms >= self._next_ms and self._attempts.maybe_start(self._attempt):
            self._next_ms = now_ms + self._config.interval_ms

    def problems(self) -> list[Problem]:
        if not self._is_set or self._failures < self._config.failures:
            return []
        key = "health_check.command" if self._config.command.strip() else "health_check.url"
        action = "mend what it checks; the node is ready again when it passes"
        return [Problem(CODE, UNHEALTHY, f"{key} does not pass: {self._reason}", action, self._node_id)]

    async def _attempt(self) -> None:
        reason = await self._why_failing()
        self._failures = self._failures + 1 if reason else 0
        self._reason = reason

    async def _why_failing(self) -> str:
        """Returns "" if the check passes."""
        config = self._config
        too_slow = f"it has not ended within {config.timeout_ms} ms"
        if self._blocking is not None and not self._blocking.done():
            return too_slow
        command = _Command(config.command)
        self._blocking = _on_thread(command.run if config.command.strip() else partial(_ask, config.url, config.timeout_ms))
        result = asyncio.wrap_future(self._blocking)
        try:
            await asyncio.wait([result], timeout=config.timeout_ms / 1000)
            return result.result() if result.done() else too_slow
        finally:
            result.cancel()
            command.end()


def _on_thread(check: Callable[[], str]) -> Future[str]:
    """The thread is a daemon, so that a check which hangs does not delay the stop of the node."""
    result: Future[str] = Future()
    result.set_running_or_notify_cancel()

    def work() -> None:
        try:
            result.set_result(check())
        except Exception as error:  # noqa: BLE001 - whatever keeps a check from running is a failure of it
            result.set_result(str(error) or type(error).__name__)

    threading.Thread(target=work, name="health-check", daemon=True).start()
    return result


def _ask(url: str, timeout_ms: int) -> str:
    from chronik._base.download import download  # slow to import

    download(url, timeout_s=timeout_ms / 1000 + 1)
    return ""


class _Command:
    """One run of a shell command. `run` blocks; any thread may call `end`."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._process: subprocess.Popen[bytes] | None = None
        self._is_ended = False
        self._output = b""

    def run(self) -> str:
        """Returns "" after exit code 0, otherwise the code and the last line of the output."""
        process = subprocess.Popen(
            self._text, shell=True, start_new_session=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0
        )
        self._process = process
        if self._is_ended:
            self.end()
        reader = threading.Thread(target=self._read, args=(process.stdout,), name="health-check", daemon=True)
        reader.start()
        code = process.wait()
        self.end()
        reader.join(OUTPUT_WAIT_S if code else 0)
        if not code:
            return ""
        ending = f"exit code {code}" if code > 0 else f"killed by signal {-code}"
        last_line = self._output.decode(errors="replace").strip().rpartition("\n")[2][:REASON_CHARS_MAX]
        printable = "".join(char if char.isprintable() else " " for char in last_line)
        return f"{ending}: {printable}" if printable else ending

    def _read(self, output: IO[bytes]) -> None:
        with output:
            while piece := output.read(OUTPUT_BYTES_KEPT):
                self._output = (self._output + piece)[-OUTPUT_BYTES_KEPT:]

    def end(self) -> None:
        """Kill the command, and what it has left running."""
        self._is_ended = True
        process = self._process
        if process is None:
            return
        self._process = None
        with suppress(OSError):  # all of them have ended
            if sys.platform == "win32":
                process.kill()
            else:
                os.killpg(process.pid, signal.SIGKILL)
