"""The cost of restoring one topic into a running node: `python -m benchmarks.topic_restore`. Exits with 1 if the memory grows with the topic.

One node restores a small topic and one of ten times the size, from a bucket on loopback that delays each response.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.request import Request, urlopen

from benchmarks.backup import SavedChronik
from benchmarks.measure import usage
from benchmarks.processes import Children
from benchmarks.tiering import DELAY_MS, Run, _create, _write

GROWTH_MAX = 1.2
POLL_S = 0.1


def _post(system: SavedChronik, path: str, body: dict[str, object]) -> Any:
    request = Request(f"http://127.0.0.1:{system.ports[1][2]}{path}", json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urlopen(request) as response:
        return json.load(response)


def _restore(system: SavedChronik, topic: str, megabytes: int) -> float:
    """Print the cost, and return the node's largest memory in MB."""
    before = usage(system.pids().values())
    start = time.perf_counter()
    task_id = _post(system, "/admin/backups/restore", {"topic": topic, "name": f"{topic}-restored"})["task"]
    peak_mb = before.rss_mb
    while (task := system.get(f"/admin/tasks/{task_id}"))["state"] == "running":
        peak_mb = max(peak_mb, usage(system.pids().values()).rss_mb)
        time.sleep(POLL_S)
    if task["state"] != "done":
        sys.exit(f"the restore has failed: {task['message']}")
    rate = megabytes / (time.perf_counter() - start)
    cpu_s = usage(system.pids().values()).since(before).cpu_s
    print(f"{megabytes} MB: {rate:.0f} MB/s with {DELAY_MS} ms per request, {cpu_s:.1f} CPU s; memory from {before.rss_mb:.0f} to {peak_mb:.0f} MB")
    return peak_mb


class RestoreRun(Run):
    def measure(self, megabytes: int) -> bool:
        sizes = {"small": megabytes // 10, "large": megabytes}
        with self._distant_bucket() as remote, self._running(SavedChronik(self._children, 1, remote)) as system:
            for topic, size in sizes.items():
                _create(system, topic, {})
                _write(system, topic, size)
            _post(system, "/admin/backups", {"timeout_ms": 300_000})
            small_mb, large_mb = (_restore(system, topic, size) for topic, size in sizes.items())
        return large_mb <= GROWTH_MAX * small_mb


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000, help="of the large topic")
    arguments = parser.parse_args()
    children = Children()
    children.guard()
    with TemporaryDirectory() as directory:
        met = RestoreRun(arguments, children, Path(directory)).measure(arguments.megabytes)
    sys.exit(0 if met else 1)


if __name__ == "__main__":
    main()
