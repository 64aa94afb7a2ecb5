"""Kills a helper process before its container runs out of memory (docs/adr/0131-spare-memory.md).

The kernel must not be the one that does: in Kubernetes, it kills all processes of the container. This is the last resort. Helpers size their work by
the spare memory, and a query is stopped as soon as none is left. The guard acts when half of the reserve is gone, too.
"""

from __future__ import annotations

import logging
import threading
import time
from contextlib import suppress
from functools import cache

from broker.io.machine import MIB
from broker.io.spare import Memory, this_memory
from chronik import _processes as processes

log = logging.getLogger("chronik_server")

GROWTH_BYTES_PER_S = 1024 * MIB
INTERVAL_S_MIN, INTERVAL_S_MAX = 0.01, 1.0
FREEING_S = 0.1
"""A killed process gives its memory back within this time."""


class Guard:
    """Watches the helpers of this process. Invariant: its thread runs while `_helpers` has any."""

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._helpers: list[processes.Process] = []
        self._lock = threading.Lock()

    def watch(self, helper: processes.Process) -> None:
        if not self._memory.is_limited:  # on a machine, the kernel kills only the helper
            return
        with self._lock:
            if not self._helpers:
                threading.Thread(target=self._run, name="memory guard", daemon=True).start()
            self._helpers.append(helper)

    def _run(self) -> None:
        while pids := self._running():
            room_bytes = self._memory.below_limit_bytes() - self._memory.reserve_bytes // 2
            if room_bytes < 0:
                self._kill_one(pids)
                time.sleep(FREEING_S)
            else:
                time.sleep(min(max(room_bytes / GROWTH_BYTES_PER_S, INTERVAL_S_MIN), INTERVAL_S_MAX))

    def _running(self) -> list[int]:
        with self._lock:
            self._helpers = [one for one in self._helpers if one.poll() is None]
            return [one.pid for one in self._helpers]

    def _kill_one(self, pids: list[int]) -> None:
        """The largest one. The children of helpers, such as queries, go first."""
        import psutil

        with suppress(psutil.Error):  # one has ended meanwhile, which frees memory as well
            helpers = [psutil.Process(pid) for pid in pids]
            children = [child for helper in helpers for child in helper.children()]
            victim = max(children or helpers, key=lambda one: one.memory_info().rss)
            command = " ".join(victim.cmdline())
            victim.kill()
            text = "the container has nearly used up its %d MiB of memory, so a helper process was stopped (%s); if this repeats, give it more memory"
            log.warning(text, self._memory.limit_bytes // MIB, command)


@cache
def this_guard() -> Guard:
    return Guard(this_memory())
