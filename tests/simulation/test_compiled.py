"""A seed leads to the same events in the same order: in another process, with another hash seed, compiled or interpreted."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from broker.version import running
from chronik._packages import VARIABLE
from tests.simulation.seeds import SHORT_RUNS
from tests.simulation.workloads import WORKLOADS, run_seed
from tests.support.examples import some

PROGRAM = """
import json, sys
from tests.simulation.workloads import run_seed  # first: the package `tests` selects the modules
from broker.version import running
result = run_seed(int(sys.argv[1]), sys.argv[2], **json.loads(sys.argv[3]))
print(running(), result.fingerprint, result.events, sorted(result.counts.items()))
"""
OTHER_MODULES = "compiled" if running() == "interpreted" else "interpreted"
ROOT = Path(__file__).parents[2]

pytestmark = [pytest.mark.area("packaging"), pytest.mark.slow, pytest.mark.timeout(900)]  # may have to wait for the compiler


def check_the_same_trace(seed: int, workload: str, modules: str, **options: object) -> None:
    environment = os.environ | {VARIABLE: str(int(modules == "compiled")), "PYTHONHASHSEED": "random"}
    command = [sys.executable, "-c", PROGRAM, str(seed), workload, json.dumps(options)]
    done = subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    result = run_seed(seed, workload, **options)
    assert done.stdout.strip() == f"{modules} {result.fingerprint} {result.events} {sorted(result.counts.items())}"


def test_same_seed_same_trace_in_every_process() -> None:
    """Nothing may depend on the order of a set or on an address. This test needs no compiler."""
    check_the_same_trace(4, "replication", "interpreted")


@pytest.mark.usefixtures("wheel")
@pytest.mark.parametrize("workload", WORKLOADS)
def test_same_seed_same_trace_compiled_and_interpreted(workload: str) -> None:
    seed, options = SHORT_RUNS.get(workload, (0, {}))
    check_the_same_trace(seed, workload, OTHER_MODULES, **options)


@pytest.mark.long
@pytest.mark.usefixtures("wheel")
@pytest.mark.parametrize(("seed", "workload"), some([(seed, workload) for workload in WORKLOADS for seed in (7, 17, 27)]))
def test_more_seeds_have_the_same_trace(seed: int, workload: str) -> None:
    check_the_same_trace(seed, workload, OTHER_MODULES)
