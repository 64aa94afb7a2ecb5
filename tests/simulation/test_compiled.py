"""A seed leads to the same events in the same order: in another process, with another hash seed, compiled or interpreted."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from broker.version import running
from chronik._packages import VARIABLE
from tests.simulation.workloads import WORKLOADS, run_seed

PROGRAM = """
import sys
from tests.simulation.workloads import run_seed  # first: the package `tests` selects the modules
from broker.version import running
result = run_seed(int(sys.argv[1]), sys.argv[2])
print(running(), result.fingerprint, result.events, sorted(result.counts.items()))
"""
SEED = 4
ROOT = Path(__file__).parents[2]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # may have to wait for the compiler


def check_the_same_trace(seed: int, workload: str, modules: str) -> None:
    environment = os.environ | {VARIABLE: str(int(modules == "compiled")), "PYTHONHASHSEED": "random"}
    command = [sys.executable, "-c", PROGRAM, str(seed), workload]
    done = subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    result = run_seed(seed, workload)
    assert done.stdout.strip() == f"{modules} {result.fingerprint} {result.events} {sorted(result.counts.items())}"


def test_same_seed_same_trace_in_every_process() -> None:
    """Nothing may depend on the order of a set or on an address. This test needs no compiler."""
    check_the_same_trace(SEED, "replication", "interpreted")


@pytest.mark.usefixtures("wheel")
@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.parametrize("seed", [SEED, pytest.param(17, marks=pytest.mark.long), pytest.param(27, marks=pytest.mark.long)])
def test_same_seed_same_trace_compiled_and_interpreted(seed: int, workload: str) -> None:
    check_the_same_trace(seed, workload, "compiled" if running() == "interpreted" else "interpreted")
