"""`python -m tests.release_check [WORD…]`: `make test-all` and the longer tests (`make release-check`). Words select the checks that contain one.

Each check is a target of the Makefile, in a short form. Several with real nodes run at a time, and those that compute run beside them with a
lower priority. Those with limits of time run last, alone. It goes on after a failure, and ends with a list of what failed or was skipped.
The exit code is 0 only if each check has passed, and none has left out a part for lack of a tool.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

from chronik._packages import CHECKOUT, VARIABLE
from tests.conformance.applications.guide import recipes
from tests.run import CORES, lower_session

SUITES = re.search(r"(?m)^SUITES := (.*)", (CHECKOUT / "Makefile").read_text())[1].split()
PARTS_OF_SUITES = {"applications": " ".join(recipes()), "celery_tests": "t/integration/test_tasks.py", "kafka_tests": "short"}
"""As a whole, each of these takes over half an hour."""
WITHOUT_NODES = ("tests/property", "tests/simulation", "tests/unit")
IN_OTHER_CHECKS = (*WITHOUT_NODES, "tests/integration", "tests/packaging", "tests/containers")
COMPUTING = (
    f"test-long TESTS='{' '.join(WITHOUT_NODES)}'",
    "mutants",
    "sim SEEDS=3 FIRST=1000",
    "test-random",
    "test-versions VERSIONS=oldest",
    "test-compiled TESTS='tests/unit -m \"not slow and not long\"'",
)
WITH_NODES = (
    "test-long TESTS=tests/integration",
    "containers",
    "test-long TESTS=tests/packaging",
    *(f"conformance SUITE={suite} ONLY='{parts}'" for suite, parts in PARTS_OF_SUITES.items()),
    f"test-long TESTS='{' '.join(f'--ignore={folder}' for folder in IN_OTHER_CHECKS)}'",
    *(f"conformance SUITE={suite}" for suite in SUITES if suite not in PARTS_OF_SUITES),
    "chaos CYCLES=20",
    "moves ROUNDS=20",
    "soak ROUNDS=2",
    "power-cuts CYCLES=8",
    "damage DAMAGES=100 ROUNDS=6",
    "retention SECONDS=180",
    "commits COMMITS=1000000",
)
"""The longest come first, so that the lanes end together."""
UNDER_WINE = "test-windows"
"""Beside other checks, its nodes need over a minute to start, and it cannot reserve their ports."""
LAST = ("test-all", "disk-full SECONDS=30", "networks ROUNDS=16", "fuzz REQUESTS=50000 FRAMES=10000")
ALONE = (UNDER_WINE, *LAST)
PARTS = {"part-1": (*COMPUTING, *WITH_NODES, UNDER_WINE), "part-2": LAST}
"""For a machine that is free for only two hours at a time."""
NICENESS = 10
LOG_NAME_MAX = 60
CHECK_S_MAX = 150 * 60
"""About twice the longest check."""
CLEAN_UP_S = 30
POLL_S = 0.2
SKIP = re.compile(r"(?m)^SKIPPED\b(?!.*only of sources).*")
SKIP_OF_PYTEST = "SKIPPED ["
OF_THE_CALLER = ("MAKEFLAGS", "AREA", "SEED", "WORKLOAD", "ONLY", "TESTS", "PLOT", "PYTEST_ADDOPTS")
"""These variables would change what a check covers."""


class Outcome(NamedTuple):
    """`code`: None if the check was ended, or has not begun."""

    check: str
    code: int | None
    seconds: float
    skips: list[str]

    @property
    def verdict(self):
        if self.code is None:
            return "STOPPED"
        if self.code:
            return "FAILED"
        lacks_a_part = any(not line.startswith(SKIP_OF_PYTEST) for line in self.skips)
        return "PARTIAL" if lacks_a_part else "passed"

    def __str__(self):
        return f"{self.verdict:7} {self.seconds / 60:5.1f} min  make {self.check}"


def run(check, folder, stopping, is_computing=False):
    """Real nodes run compiled, as in the image. Mutants cannot replace parts of compiled modules."""
    if stopping.is_set():
        return Outcome(check, None, 0, [])
    log = folder / "build/release-check" / (re.sub(r"\W+", "-", check).strip("-")[:LOG_NAME_MAX] + ".log")
    log.parent.mkdir(parents=True, exist_ok=True)
    command = ["nice", "-n", str(NICENESS if is_computing else 0), "make", *shlex.split(check)]
    environment = {name: value for name, value in os.environ.items() if name not in OF_THE_CALLER}
    environment |= {"TEST_EXAMPLES": "few", VARIABLE: "0" if is_computing else "auto"}
    began = time.monotonic()
    with log.open("wb") as file:
        process = subprocess.Popen(command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True)
    if is_computing:
        lower_session(process.pid, NICENESS)
    while process.poll() is None and time.monotonic() - began < CHECK_S_MAX and not stopping.is_set():
        time.sleep(POLL_S)
    code = process.returncode
    if code is None:
        end_group(process)
    outcome = Outcome(check, code, time.monotonic() - began, SKIP.findall(log.read_text(errors="replace")))
    print(outcome, flush=True)
    return outcome


def end_group(process):
    """SIGTERM lets a check remove its nodes and mounts."""
    os.killpg(process.pid, signal.SIGTERM)
    end_s = time.monotonic() + CLEAN_UP_S
    with suppress(ProcessLookupError):  # all have ended
        while time.monotonic() < end_s:
            process.poll()
            os.killpg(process.pid, 0)
            time.sleep(POLL_S)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def run_all(computing, with_nodes, alone, stopping, folder=CHECKOUT):
    """Returns the exit code. The event `stopping` ends the checks that run, and no further one starts."""
    began = time.monotonic()
    with ThreadPoolExecutor(CORES) as lanes, ThreadPoolExecutor(1) as beside:
        running = [lanes.submit(run, check, folder, stopping) for check in with_nodes]
        running += [beside.submit(run, check, folder, stopping, is_computing=True) for check in computing]
        outcomes = [one.result() for one in running]
    outcomes += [run(check, folder, stopping) for check in alone]
    others = [outcome for outcome in outcomes if outcome.verdict != "passed"]
    minutes = (time.monotonic() - began) / 60
    print(f"\n{len(outcomes) - len(others)} of {len(outcomes)} checks passed, in {minutes:.0f} minutes. The logs are in build/release-check.")
    for outcome in outcomes:
        for line in outcome.skips:
            print(f"make {outcome.check}: {line}")
    for outcome in others:
        print(outcome)
    return 1 if others else 0


def select(words):
    """The checks of each lane that the words name, or all without words."""
    checks = (*COMPUTING, *WITH_NODES, *ALONE)
    selected = set() if words else set(checks)
    for word in words:
        named = PARTS.get(word) or [check for check in checks if word in check]
        if not named:
            sys.exit(f"no check is named {word}; choose from: {', '.join((*PARTS, *checks))}")
        selected.update(named)
    return [[check for check in lane if check in selected] for lane in (COMPUTING, WITH_NODES, ALONE)]


def main(words):
    lanes = select(words)
    stopping = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: stopping.set())
    return run_all(*lanes, stopping)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
