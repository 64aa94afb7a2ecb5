"""`python -m tests.release_check [WORD…]`: everything that CI leaves out (`make release-check`). Words select the checks that contain one.

Each check is a target of the Makefile, in a short form. Several with real nodes run at a time, and those that compute run beside them with a
lower priority. Those with limits of time run last, alone. It goes on after a failure, and ends with a list of what failed or was skipped.
"""

import os
import re
import shlex
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from chronik._packages import CHECKOUT, VARIABLE
from tests.conformance.applications.guide import recipes
from tests.run import CLUSTERS, NICENESS

SUITES = re.search(r"(?m)^SUITES := (.*)", (CHECKOUT / "Makefile").read_text())[1].split()
PARTS_OF_SUITES = {"applications": " ".join(recipes()), "celery_tests": "t/integration/test_tasks.py"}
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
    "test-windows",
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
ALONE = ("disk-full SECONDS=30", "networks ROUNDS=16", "fuzz REQUESTS=50000 FRAMES=10000")
LOG_NAME_MAX = 60
SKIP = re.compile(r"(?m)^SKIPPED\b.*")


class Outcome(NamedTuple):
    check: str
    has_passed: bool
    seconds: float
    skips: list[str]

    def __str__(self):
        return f"{'passed' if self.has_passed else 'FAILED'} {self.seconds / 60:5.1f} min  make {self.check}"


def run(check, folder, is_computing=False):
    """Real nodes run compiled, as in the image. Mutants cannot replace parts of compiled modules."""
    log = folder / "build/release-check" / (re.sub(r"\W+", "-", check).strip("-")[:LOG_NAME_MAX] + ".log")
    log.parent.mkdir(parents=True, exist_ok=True)
    command = ["nice", "-n", str(NICENESS if is_computing else 0), "make", *shlex.split(check)]
    environment = os.environ | {"TEST_EXAMPLES": "few", VARIABLE: "0" if is_computing else "auto"}
    began = time.monotonic()
    with log.open("wb") as file:
        done = subprocess.run(command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file, check=False)
    outcome = Outcome(check, done.returncode == 0, time.monotonic() - began, SKIP.findall(log.read_text(errors="replace")))
    print(outcome, flush=True)
    return outcome


def run_all(computing, with_nodes, alone, folder=CHECKOUT):
    """Returns the exit code."""
    began = time.monotonic()
    with ThreadPoolExecutor(CLUSTERS) as lanes, ThreadPoolExecutor(1) as beside:
        running = [lanes.submit(run, check, folder) for check in with_nodes]
        running += [beside.submit(run, check, folder, is_computing=True) for check in computing]
        try:
            outcomes = [one.result() for one in running]
        finally:
            for one in running:
                one.cancel()  # after Ctrl-C, no further check starts
    outcomes += [run(check, folder) for check in alone]
    failed = [outcome for outcome in outcomes if not outcome.has_passed]
    print(f"\n{len(failed)} of {len(outcomes)} checks failed, in {(time.monotonic() - began) / 60:.0f} minutes. The logs are in build/release-check.")
    for outcome in outcomes:
        for line in outcome.skips:
            print(f"make {outcome.check}: {line}")
    for outcome in failed:
        print(outcome)
    return 1 if failed else 0


def main(words):
    lanes = [[check for check in lane if not words or any(word in check for word in words)] for lane in (COMPUTING, WITH_NODES, ALONE)]
    if unknown := [word for word in words if not any(word in check for lane in lanes for check in lane)]:
        sys.exit(f"no check is named {unknown[0]}; choose from: {', '.join((*COMPUTING, *WITH_NODES, *ALONE))}")
    return run_all(*lanes)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
