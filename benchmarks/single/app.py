"""An empty job, and its one blocking caller: `python -m benchmarks.single.app`. Any release from 0.6.0 on can run it.

The caller reads lines `FIRST COUNT RATE`, sends so many jobs, and answers with the seconds. A rate of 0 has no limit.
"""

from __future__ import annotations

import os
import sys
import time
from random import Random

import chronik
from benchmarks.peers.journal import note_begin, shared

jobs = chronik.Topic("jobs", int)
unhandled = chronik.Topic("unhandled", int)


@jobs.handler(group="bench", concurrency=int(os.environ["BENCH_CONCURRENCY"]))
def job(number: int) -> None:
    note_begin(number)


def send_paced(numbers: range, rate: int) -> None:
    """The pauses vary, or the jobs would keep step with the nodes' timers. Each installation gets the same ones."""
    random = Random(numbers.start)
    due_s = time.perf_counter()
    for number in numbers:
        due_s += random.uniform(0.5, 1.5) / rate
        time.sleep(max(due_s - time.perf_counter(), 0))
        shared().sent[number] = time.time()
        jobs.send(number)


def main() -> None:
    for line in sys.stdin:
        first, count, rate = map(int, line.split())
        began_s = time.perf_counter()
        if rate:
            send_paced(range(first, first + count), rate)
        else:
            for number in range(count):
                unhandled.send(number)
        print(time.perf_counter() - began_s, flush=True)


if __name__ == "__main__":
    main()
