"""The simulator notices a broken rule of each feature. `make mutants` runs all mutants, and prints the seed that kills each."""

import pytest

from chronik._base.errors import InvariantError
from tests.simulation.invariants import Broken
from tests.simulation.mutants import MUTANTS, hunt
from tests.simulation.mutation import is_finding
from tests.simulation.workloads import WORKLOADS

SEEDS_MAX = 40
"""The first seed kills, unless a change of the code has shifted the runs."""
IN_CI = [(workload, name) for workload, mutants in MUTANTS.items() for name, mutant in mutants.items() if mutant.finding]


def test_every_workload_has_a_mutant_in_ci():
    assert {workload for workload, _ in IN_CI} == set(WORKLOADS)


def test_every_feature_has_a_mutant_in_ci():
    features = {name.partition(":")[0] for mutants in MUTANTS.values() for name in mutants}
    assert {name.partition(":")[0] for _, name in IN_CI} == features


def test_every_mutant_replaces_something_that_exists():
    patches = [patch for mutants in MUTANTS.values() for mutant in mutants.values() for patch in mutant.patches()]
    assert [(owner, attribute) for owner, attribute, _ in patches if not hasattr(owner, attribute)] == []


@pytest.mark.parametrize(("cause", "counts"), [(None, True), (InvariantError("a check"), True), (TypeError(), False), (KeyError(), False)])
def test_a_mistake_in_a_mutant_does_not_kill_it(cause, counts):
    stopped = Broken("node 1 stopped by itself")
    stopped.__cause__ = cause
    assert is_finding(stopped) == counts
    assert cause is None or is_finding(cause) == counts


@pytest.mark.slow
@pytest.mark.interpreted("replaces functions of the code under test")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("workload", "name"), IN_CI, ids=[name for _, name in IN_CI])
def test_the_mutant_is_killed(workload, name):
    verdict = hunt(workload, name, SEEDS_MAX)
    assert verdict.seed is not None, verdict.text
