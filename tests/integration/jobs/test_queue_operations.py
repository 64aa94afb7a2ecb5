"""No operation loses, repeats or reorders a job without counting it first. `make operator SEEDS=0-49` runs other seeds than those of the gate."""

import os
import re
import subprocess
import sys

import pytest

from tests.integration.jobs.queue_operations import mutants, started
from tests.integration.jobs.queue_operations.operator import OPERATIONS, SEEDS_PER_DEAL, operate, operations_of
from tests.support import forks
from tests.support.processes import ROOT

pytestmark = pytest.mark.area("backup")

GATE_SEEDS = (3, 4, 5)
"""Seeds 0 to 2 have the remaining operations."""


def chosen_seeds():
    if not os.environ.get("OPERATOR_SEEDS"):
        return GATE_SEEDS
    first, _, last = os.environ["OPERATOR_SEEDS"].partition("-")
    return range(int(first), int(last or first) + 1)


def test_the_first_seeds_have_each_operation_twice():
    dealt = [operation for seed in range(SEEDS_PER_DEAL) for operation in operations_of(seed)]
    assert sorted(dealt, key=OPERATIONS.index) == sorted(2 * OPERATIONS, key=OPERATIONS.index)


@pytest.mark.slow
@pytest.mark.parametrize("seed", chosen_seeds())
def test_each_job_follows_the_table_of_operations(tmp_path, seed):
    operate(tmp_path, seed, operations_of(seed))


@pytest.mark.slow
@pytest.mark.parametrize("operation", started.OPERATIONS)
def test_a_started_task_follows_its_table(tmp_path, operation):
    started.operate(tmp_path, operation)


def test_every_mutant_replaces_something_that_exists():
    patches = [patch for mutant in mutants.MUTANTS.values() for patch in mutant.patches()]
    assert [(owner, attribute) for owner, attribute, _ in patches if not hasattr(owner, attribute)] == []


@pytest.mark.slow
@pytest.mark.interpreted("replaces functions of the code under test")
@pytest.mark.parametrize("name", mutants.MUTANTS)
def test_the_mutant_is_noticed(tmp_path, name):
    (tmp_path / "sitecustomize.py").write_text(mutants.SITE_CUSTOMIZE.format(name=name))
    variables = forks.environment() | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])}
    command = [sys.executable, "-m", mutants.__name__, name, str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    assert re.match(mutants.MUTANTS[name].finding, done.stdout), done.stdout + done.stderr
