"""A plain function gives its work to a pool of processes, and waits for all children of its own process at the end."""

import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress

from results import report

import chronik

numbers = chronik.Topic("numbers", int)


@numbers.handler(group="sums", concurrency=1, attempts=1)
def add_up(count):
    with ProcessPoolExecutor(2, multiprocessing.get_context(os.environ["START_METHOD"])) as pool:
        total = sum(pool.map(abs, range(-count, 0)))
    if os.environ["START_METHOD"] == "fork":  # the other methods keep a resource tracker
        with suppress(ChildProcessError):
            while True:
                os.wait()
    report([count, total])
