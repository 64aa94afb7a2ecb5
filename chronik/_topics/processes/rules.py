"""The exit codes, times and signals on which the parent and its worker processes agree."""

from __future__ import annotations

import signal

FAILED = 1
USAGE = 2
EXIT_S = 5.0
"""After the drain, a process has so long to give its jobs back and to clean up. Then it ends, whatever still runs."""
LAST_STEPS_S = 2.0
"""A process that ends with running calls has so long to deliver their verdicts."""
HOOKS_S = 2.0
"""A process that cannot end by itself then has so long for the application's `atexit` hooks."""
SLOW_START_S = 30.0
"""A start that takes so long gets a warning."""
FROZEN_S = 180.0
"""Unless timeouts bind, a process ends only after so long without a sign of life."""
UNTIMED_FROZEN_S = 300.0
"""Where timeouts bind, a call without one may freeze its process for so long. Otherwise one job could stop all processes for good."""


def stop_signals(with_hangup: bool) -> list[int]:
    """Return the signals that stop a process. SIGHUP is left out if `nohup` or the application has taken care of it."""
    numbers = [getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGBREAK") if hasattr(signal, name)]
    if with_hangup and hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        numbers.append(signal.SIGHUP)
    return numbers
