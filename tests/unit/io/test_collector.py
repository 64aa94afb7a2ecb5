"""Settings of the garbage collector. They apply to the process, so the test starts one."""

from __future__ import annotations

import subprocess
import sys

SCRIPT = """
import gc
from broker.io import interpreter

calls = []
interpreter.pause_collector()
assert not gc.isenabled()
ready = interpreter.collect_when_ready(lambda seconds, call: calls.append((seconds, call)))
assert [seconds for seconds, _ in calls] == [interpreter.START_LIMIT_S]
calls[0][1]()
assert gc.isenabled() and gc.get_freeze_count() == 0, "a node that is never ready collects all the same"
interpreter.pause_collector()
ready()
frozen = gc.get_freeze_count()
assert gc.isenabled() and frozen > 1000 and gc.get_threshold()[0] == interpreter.YOUNG_OBJECTS
kept = [[] for _ in range(5000)]
assert calls[1][0] == interpreter.SETTLED_S
calls[1][1]()
assert gc.get_freeze_count() >= frozen + 5000, "what came until then stays, too"
cycle = []
cycle.append(cycle)
del cycle
assert gc.collect() >= 1, "what is made later is still freed"
interpreter.pause_collector()
interpreter.resume_collector()
assert gc.isenabled()
"""


def test_garbage_collection_is_off_during_the_start_and_skips_frozen_objects() -> None:
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
