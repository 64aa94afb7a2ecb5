"""Scheduling of the threads that work for the event loop (docs/adr/0064)."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def starting_helper_threads() -> Iterator[None]:
    """Threads that are started inside this block do not interrupt a running thread when they wake up. Their share of the CPU stays the same.

    Otherwise a thread that the event loop wakes often takes the loop's core, only to wait for the GIL or for the loop. New threads inherit the
    policy of their creator. Nothing changes if the operator has chosen a policy, or if the system does not allow it.
    """
    changed = _change_policy("SCHED_OTHER", "SCHED_BATCH")
    try:
        yield
    finally:
        if changed:
            _change_policy("SCHED_BATCH", "SCHED_OTHER")


def _change_policy(old: str, new: str) -> bool:
    """Give the calling thread the policy `new`, if it has `old`. Returns whether it did."""
    if sys.platform == "linux" and hasattr(os, "SCHED_BATCH"):
        with suppress(OSError):
            if os.sched_getscheduler(0) == getattr(os, old):
                os.sched_setscheduler(0, getattr(os, new), os.sched_param(0))
                return True
    return False
