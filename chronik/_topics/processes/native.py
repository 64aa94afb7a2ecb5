"""Starts and pauses threads of the operating system. gevent makes greenlets of those of `threading`, which stand still beside a busy one."""

from __future__ import annotations

from collections.abc import Callable

from chronik._kafka.client.sharing.loop import native


def start_thread(function: Callable[[], object]) -> None:
    """Start a daemon thread."""
    native("start_new_thread")(function, ())


def pause(seconds: float) -> None:
    held = native("allocate_lock")()
    held.acquire()
    held.acquire(timeout=seconds)


def run_at_most(seconds: float, function: Callable[[], object]) -> None:
    """Run a function that may hang, and leave it behind after this time."""
    running = native("allocate_lock")()
    running.acquire()

    def run() -> None:
        try:
            function()
        finally:
            running.release()

    start_thread(run)
    running.acquire(timeout=seconds)
