"""Compares the memory of the workers with its limits. Logs and decides; the supervisor restarts."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass

from broker.config import WorkersConfig
from broker.io.machine import memory_bytes
from supervisor.load import Growth
from supervisor.worker import Worker

log = logging.getLogger("chronik_server")


def total_memory(config: WorkersConfig) -> int:
    """Bytes for all workers together."""
    available = max(memory_bytes() - config.memory_reservation, 0)
    return min(config.memory_limit_total or available, available)


@dataclass(frozen=True, slots=True)
class Excess:
    """`worker` must be restarted. `urgent`: the limit itself is exceeded, so also if the cluster does not become healthy."""

    worker: Worker
    reason: str
    urgent: bool


class MemoryGuard:
    def __init__(self, config: WorkersConfig) -> None:
        self._config = config
        self.total_bytes = total_memory(config)
        self._growth: dict[int, Growth] = {}
        self._warned: set[str] = set()

    def check(self, now_s: float, workers: Sequence[Worker]) -> Excess | None:
        """Call it after each health check. A warning is logged once, when its threshold is crossed."""
        config = self._config
        used = {worker: worker.memory_bytes for worker in workers if worker.pid}
        self._growth = {worker.pid: self._growth.get(worker.pid) or Growth(config.memory_limit) for worker in used}
        for worker, size in used.items():
            if text := self._growth[worker.pid].add(now_s, size):
                log.warning("%s may have a memory leak: %s; see `chronik memory-stats`", worker.name, text)
        uses = [(f"{worker.name} uses", size, config.memory_limit, "workers.memory_limit") for worker, size in used.items()]
        is_reserved = config.memory_reservation and self.total_bytes != config.memory_limit_total
        total_key = "what workers.memory_reservation leaves" if is_reserved else "workers.memory_limit_total"
        uses.append(("all workers use", sum(used.values()), self.total_bytes, total_key))
        high = {
            who: (size / limit, f"{who} {size >> 20} MB of memory, {size / limit:.0%} of {key} ({limit >> 20} MB)")
            for who, size, limit, key in uses
            if size > limit * config.memory_warning_percent / 100
        }
        for who in sorted(high.keys() - self._warned):
            log.warning("%s; a restart follows at %.0f%%", high[who][1], config.memory_critical_percent)
        self._warned = set(high)
        share, reason = max(high.values(), default=(0.0, ""))
        return Excess(max(used, key=used.__getitem__), reason, share > 1) if share > config.memory_critical_percent / 100 else None
