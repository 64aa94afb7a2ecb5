"""Compares the memory of the workers with its limits. Logs and decides; the supervisor restarts."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass

from supervisor.load import Growth
from supervisor.worker import Worker

log = logging.getLogger("chronik_server")


@dataclass(frozen=True, slots=True)
class MemoryRules:
    """`warning` and `critical` are shares of both limits."""

    worker_bytes: int = 1 << 30
    total_bytes: int = 1 << 62
    warning: float = 0.75
    critical: float = 0.9


@dataclass(frozen=True, slots=True)
class Excess:
    """`worker` must be restarted. `urgent`: the limit itself is exceeded, so also if the cluster does not become healthy."""

    worker: Worker
    reason: str
    urgent: bool


class MemoryGuard:
    def __init__(self, rules: MemoryRules) -> None:
        self._rules = rules
        self._growth: dict[int, Growth] = {}
        self._warned: set[str] = set()

    def check(self, now_s: float, workers: Sequence[Worker]) -> Excess | None:
        """Call it after each health check. A warning is logged once, when its threshold is crossed."""
        rules = self._rules
        used = {worker: worker.memory_bytes for worker in workers if worker.pid}
        self._growth = {worker.pid: self._growth.get(worker.pid) or Growth(rules.worker_bytes) for worker in used}
        for worker, size in used.items():
            if text := self._growth[worker.pid].add(now_s, size):
                log.warning("%s may have a memory leak: %s; see `kraft-ctl memory-stats`", worker.name, text)
        uses = [(f"{worker.name} uses", size, rules.worker_bytes, "workers.memory_limit") for worker, size in used.items()]
        uses.append(("all workers use", sum(used.values()), rules.total_bytes, "workers.memory_limit_total"))
        high = {
            who: (size / limit, f"{who} {size >> 20} MB of memory, {size / limit:.0%} of {key} ({limit >> 20} MB)")
            for who, size, limit, key in uses
            if size > limit * rules.warning
        }
        for who in sorted(high.keys() - self._warned):
            log.warning("%s; a restart follows at %.0f%%", high[who][1], rules.critical * 100)
        self._warned = set(high)
        share, reason = max(high.values(), default=(0.0, ""))
        return Excess(max(used, key=used.__getitem__), reason, share > 1) if share > rules.critical else None
