"""The Celery application of the benchmark. As a program, it is a caller: `python -m benchmarks.tasks.app COUNT PAUSE_S`.

Without arguments, it sends one task and prints the seconds that this took.
"""

from __future__ import annotations

import json
import os
import struct
import sys
import time

from celery import Celery

import chronik.celery  # noqa: F401

SETTINGS, JOURNAL = "BENCH_CELERY", "BENCH_JOURNAL"
TIMES = struct.Struct("dd")
"""In the journal, for each task: when `delay()` was called, and when the task started."""


def stamp(sent_s: float) -> None:
    started_s = time.time()
    with open(os.environ[JOURNAL], "ab", buffering=0) as journal:
        journal.write(TIMES.pack(sent_s, started_s))


app = Celery("bench")
app.conf.update({"task_acks_late": True, "task_ignore_result": True} | json.loads(os.environ.get(SETTINGS, "{}")))
task = app.task(name="stamp")(stamp)


def call(count: int, pause_s: float) -> None:
    """Connects, and waits for the end of its input, so that several callers begin together."""
    task.delay(0.0)
    sys.stdin.read()
    for _ in range(count):
        task.delay(time.time())
        if pause_s:
            time.sleep(pause_s)


def time_first_send() -> None:
    began_s = time.perf_counter()
    task.delay(0.0)
    print(time.perf_counter() - began_s)


if __name__ == "__main__":
    if sys.argv[1:]:
        call(int(sys.argv[1]), float(sys.argv[2]))
    else:
        time_first_send()
