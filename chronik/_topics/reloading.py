"""Runs a command, and starts it again when a Python file below the working directory changes. For development."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

STOP_SIGNALS = [getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGBREAK") if hasattr(signal, name)]
POLL_S = 0.3
DRAIN_S = 5.0
_SKIPPED = frozenset({"__pycache__", "node_modules", "chronik-dev"})


def run_with_reload(command: list[str]) -> int:
    """Returns at a signal. A command that fails is started again after the next change."""
    signals: list[int] = []
    for number in STOP_SIGNALS:
        signal.signal(number, lambda number, _: signals.append(number))
    while not signals:
        before = _sources()
        with subprocess.Popen(command) as child:
            changed = _wait_for_change(before, signals)
            if changed:
                print(f"{changed} has changed; starting again", file=sys.stderr, flush=True)
            _stop(child)
    return 0


def _wait_for_change(before: dict[str, int], signals: list[int]) -> str | None:
    while not signals:
        time.sleep(POLL_S)
        differences = _sources().items() ^ before.items()
        if differences:
            return min(differences)[0]
    return None


def _stop(child: subprocess.Popen[bytes]) -> None:
    child.terminate()
    try:
        child.wait(DRAIN_S)
    except subprocess.TimeoutExpired:
        child.kill()


def _sources() -> dict[str, int]:
    """The time of each file's last change. It leaves out hidden folders and virtual environments."""
    found: dict[str, int] = {}
    for folder, folders, names in os.walk("."):
        is_environment = "pyvenv.cfg" in names and folder != "."
        folders[:] = [] if is_environment else [name for name in folders if not name.startswith(".") and name not in _SKIPPED]
        for path in [os.path.join(folder, name) for name in names if name.endswith(".py")]:
            with suppress(OSError):  # an editor is replacing it
                found[os.path.normpath(path)] = os.stat(path).st_mtime_ns
    return found
