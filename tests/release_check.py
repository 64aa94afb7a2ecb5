"""`python -m tests.release_check [WORD…]`: everything that CI leaves out (`make release-check`). Words select the checks that contain one.

Each check is a target of the Makefile, in a short form. Those that compute run beside those with real nodes, with a lower priority. Those with
limits of time run last, alone. It goes on after a failure, and ends with a list of what failed or was skipped.
"""

import re
import shlex
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from chronik._packages import CHECKOUT
from tests.run import NICENESS

SUITES = re.search(r"(?m)^SUITES := (.*)", (CHECKOUT / "Makefile").read_text())[1].split()
COMPUTING = ("test-random", "sim SEEDS=100", "mutants", "test-versions", "test-compiled TESTS='tests/unit tests/property'")
WITH_NODES = (
    "test-long",
    "containers",
    "test-windows",
    "chaos CYCLES=20",
    "moves ROUNDS=20",
    "soak ROUNDS=2",
    "power-cuts CYCLES=8",
    "damage DAMAGES=100 ROUNDS=6",
    "retention SECONDS=300",
    "commits COMMITS=1000000",
    *(f"conformance SUITE={suite}" for suite in SUITES),
)
ALONE = ("disk-full SECONDS=30", "networks ROUNDS=16", "fuzz REQUESTS=100000 FRAMES=10000")
SKIP = re.compile(r"(?m)^SKIPPED\b.*")


class Outcome(NamedTuple):
    check: str
    has_passed: bool
    seconds: float
    skips: list[str]

    def __str__(self):
        return f"{'passed' if self.has_passed else 'FAILED'} {self.seconds / 60:5.1f} min  make {self.check}"


def run_in_turn(checks, folder, prefix=()):
    outcomes = []
    for check in checks:
        log = folder / "build/release-check" / (re.sub(r"\W+", "-", check).strip("-") + ".log")
        log.parent.mkdir(parents=True, exist_ok=True)
        began = time.monotonic()
        with log.open("wb") as file:
            done = subprocess.run([*prefix, "make", *shlex.split(check)], cwd=folder, stdin=subprocess.DEVNULL, stdout=file, stderr=file, check=False)
        outcomes.append(Outcome(check, done.returncode == 0, time.monotonic() - began, SKIP.findall(log.read_text(errors="replace"))))
        print(outcomes[-1], flush=True)
    return outcomes


def run_all(computing, with_nodes, alone, folder=CHECKOUT):
    """Returns the exit code."""
    began = time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        beside = pool.submit(run_in_turn, computing, folder, ("nice", "-n", str(NICENESS)))
        outcomes = run_in_turn(with_nodes, folder) + beside.result()
    outcomes += run_in_turn(alone, folder)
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
