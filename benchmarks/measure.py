"""Measures CPU time, memory and disk traffic of the brokers, and the load of the machine.

Reads /proc with psutil. Clients run in separate processes and are not included. Each result also has the CPU use of all other processes, to detect
measurements on a busy machine.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from dataclasses import dataclass

import psutil


@dataclass(frozen=True, slots=True)
class Usage:
    """Sums over all processes since their start. `rss_mb`: current memory of the largest process."""

    cpu_s: float = 0.0
    rss_mb: float = 0.0
    read_bytes: int = 0
    written_bytes: int = 0

    def since(self, before: Usage) -> Usage:
        return Usage(self.cpu_s - before.cpu_s, self.rss_mb, self.read_bytes - before.read_bytes, self.written_bytes - before.written_bytes)


def usage(pids: Iterable[int]) -> Usage:
    """Resources used by processes, with the CPU time of children that have ended. Ignores processes that have exited."""
    cpu = rss = 0.0
    read = written = 0
    for pid in pids:
        try:
            process = psutil.Process(pid)
            times = process.cpu_times()
            counters = process.io_counters()
            cpu += times.user + times.system + times.children_user + times.children_system
            rss = max(rss, process.memory_info().rss / 1e6)
            read += counters.read_bytes
            written += counters.write_bytes
        except psutil.NoSuchProcess:
            continue
    return Usage(cpu, rss, read, written)


@dataclass(frozen=True, slots=True)
class Machine:
    """CPU seconds of the whole machine since its start."""

    busy_s: float
    stolen_s: float

    @classmethod
    def now(cls) -> Machine:
        times = psutil.cpu_times()
        idle = times.idle + getattr(times, "iowait", 0.0)
        stolen = getattr(times, "steal", 0.0)
        # User time already includes the time of guests.
        guests = getattr(times, "guest", 0.0) + getattr(times, "guest_nice", 0.0)
        return cls(sum(times) - idle - stolen - guests, stolen)


class Meter:
    """Measures the resources used by the brokers and by other processes between its creation and `read`."""

    __slots__ = ("_machine", "_pids", "_start", "_usage")

    def __init__(self, pids: Iterable[int]) -> None:
        self._pids = tuple(pids)
        self._machine = Machine.now()
        self._usage = usage(self._pids)
        self._start = time.perf_counter()

    def read(self, client_cpu_s: float = 0.0) -> Cost:
        seconds = time.perf_counter() - self._start
        used = usage(self._pids).since(self._usage)
        machine = Machine.now()
        others = machine.busy_s - self._machine.busy_s - used.cpu_s - client_cpu_s
        state = {
            "load": os.getloadavg()[0],
            "others_cpu_percent": max(0.0, others) / max(seconds, 1e-3) * 100,
            "stolen_percent": (machine.stolen_s - self._machine.stolen_s) / max(seconds, 1e-3) * 100,
        }
        return Cost(seconds, used, state, bool(self._pids))


@dataclass(frozen=True, slots=True)
class Cost:
    """Result of a `Meter`. `machine`: load average, CPU of other processes, and time stolen by the host (% of one core)."""

    seconds: float
    used: Usage
    machine: dict[str, float]
    known: bool

    def values(self, size_bytes: float = 0.0) -> dict[str, float]:
        """Metrics by name; with `size_bytes` of payload also those per GB. Empty when the brokers' processes are unknown."""
        if not self.known:
            return {}
        found = {
            "cpu_percent": self.used.cpu_s / self.seconds * 100,
            "rss_mb": self.used.rss_mb,
            "read_mb": self.used.read_bytes / 1e6,
            "written_mb": self.used.written_bytes / 1e6,
        }
        if size_bytes:
            found["cpu_s_per_gb"] = self.used.cpu_s / (size_bytes / 1e9)
            found["written_per_byte"] = self.used.written_bytes / size_bytes
        return found
