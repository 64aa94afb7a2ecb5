"""Protocol between a client process and the benchmark: the job as JSON in the first argument, events as JSON lines on standard output.

The events `begin` and `end` limit the measurement, so that it excludes the start of Python, connecting and metadata requests. `end` has the results
and the CPU seconds used by the client. The benchmark responds to other events with lines on standard input.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Mapping
from typing import Any

BATCH = {"log_level": 0, "linger.ms": 5, "batch.size": 1_000_000, "queue.buffering.max.messages": 1_000_000, "queue.buffering.max.kbytes": 100_000}
"""Producer settings for throughput, the same for every system."""
PROMPT = {"log_level": 0, "linger.ms": 0, "socket.nagle.disable": True}
"""Producer settings for low latency."""
READ = {"log_level": 0, "fetch.message.max.bytes": 4 << 20, "queued.max.messages.kbytes": 256 << 10, "queued.min.messages": 1_000_000}
"""Settings of all consumers, including kcat."""


class Job:
    """The parameters of a client process, and its connection to the benchmark."""

    def __init__(self, text: str) -> None:
        self._given: Mapping[str, Any] = json.loads(text)
        self.kind = str(self._given["kind"])
        self.bootstrap = str(self._given["bootstrap"])
        self.access = {"bootstrap.servers": self.bootstrap, **self.mapping("access")}  # librdkafka's settings to connect and log in
        self.topic = str(self._given.get("topic", ""))
        self.partitions = int(self._given.get("partitions", 0))
        self._cpu = 0.0

    def number(self, name: str, default: float = 0) -> float:
        return float(self._given.get(name, default))

    def count(self, name: str, default: int = 0) -> int:
        return int(self._given.get(name, default))

    def text(self, name: str, default: str = "") -> str:
        return str(self._given.get(name, default))

    def mapping(self, name: str) -> Mapping[str, Any]:
        found = self._given.get(name, {})
        return found if isinstance(found, dict) else {}

    def send(self, event: str, **what: Any) -> None:
        print(json.dumps({"event": event, **what}), flush=True)

    def begin(self) -> None:
        self._cpu = time.process_time()
        self.send("begin")

    def end(self, phase: str = "", /, **values: float) -> None:
        """End the measurement and send its results. Jobs with several phases name each."""
        self.send("end", phase=phase, client_cpu_s=time.process_time() - self._cpu, values=values)

    def receive(self) -> Any:
        """The next message of the benchmark; None when it has closed the connection."""
        line = sys.stdin.readline()
        return json.loads(line) if line else None


def percentile(ordered: list[float], percent: float) -> float:
    """Percentile of an ascending list by nearest rank; 0 for an empty list."""
    return ordered[min(len(ordered) - 1, int(len(ordered) * percent / 100))] if ordered else 0.0


def latencies_ms(taken: list[float], warm_up_share: float = 0.2) -> dict[str, float]:
    """Percentiles in ms. `taken`: latencies in seconds, in order of time; the first `warm_up_share` of them is ignored."""
    steady = sorted(taken[int(len(taken) * warm_up_share) :])
    found = {f"p{name}_ms": percentile(steady, percent) * 1000 for name, percent in (("50", 50), ("99", 99), ("999", 99.9))}
    return {**found, "max_ms": steady[-1] * 1000 if steady else 0.0, "n": len(steady)}
