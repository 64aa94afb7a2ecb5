"""Runs `chronik dev`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

import chronik
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT
from tools.harness.ports import free_base


class Dev:
    """Runs `chronik dev` like a user."""

    def __init__(self, directory: Path, *arguments: str, nodes: int = 3, more_ports: Iterable[int] = ()) -> None:
        self.base = free_base([*(10 * node + offset for node in range(nodes) for offset in (0, 1, 5)), *more_ports])
        command = [*chronik.program(), "dev", "--nodes", str(nodes), "--format", "json", "--data-dir", str(directory)]
        command += ["--kafka-port", str(self.base), "--admin-port", str(self.base + 5), *arguments]
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        self.process = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment)

    def ready(self) -> dict[str, object]:
        assert self.process.stdout is not None and self.process.stderr is not None
        line = self.process.stdout.readline()
        assert line, self.process.stderr.read()
        found: dict[str, object] = json.loads(line)
        return found

    def said(self, text: str, seconds: float = WAIT_S) -> str:
        """The next line on stderr that contains `text`."""
        assert self.process.stderr is not None
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            line = self.process.stderr.readline()
            if text in line:
                return line
        raise AssertionError(f"it never said {text!r}")

    def stop(self) -> int:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
        try:
            return self.process.wait(WAIT_S)
        finally:
            self.process.kill()
            for stream in (self.process.stdout, self.process.stderr):
                if stream is not None:
                    stream.close()


def alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
