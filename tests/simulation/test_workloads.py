"""Seeds of each workload. `make sim SEED=n WORKLOAD=name` repeats a failure, and `make sim` runs many more."""

import pytest

from tests.simulation.cluster import Cluster
from tests.simulation.effects import EFFECTS
from tests.simulation.regressions import REGRESSIONS
from tests.simulation.seeds import SHORT_RUNS
from tests.simulation.workloads import run_seed

SEEDS_MAX = 100


@pytest.mark.parametrize("workload", SHORT_RUNS)
def test_a_short_seed(workload):
    seed, options = SHORT_RUNS[workload]
    run_seed(seed, workload, **options)


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("workload", EFFECTS)
def test_seeds_pass_until_every_fault_and_effect_has_happened(workload):
    missing = set(EFFECTS[workload].split())
    for seed in range(SEEDS_MAX):
        missing -= set(+run_seed(seed, workload).counts)
        if not missing:
            break
    assert not missing, f"never happened in {SEEDS_MAX} seeds"


@pytest.mark.slow
@pytest.mark.parametrize(("workload", "seed"), [(workload, seed) for workload, seeds in REGRESSIONS.items() for seed in seeds])
def test_a_seed_that_has_found_a_bug(workload, seed):
    run_seed(seed, workload)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "effect"), [("stop_leader", "suspected"), ("damage_replacement", "truncation_damaged"), ("damage_after_recovery", "rebuilt")]
)
def test_faults_that_others_would_interrupt(fault, effect):
    seeds = (seed for seed in range(15, 100) if Cluster(seed).victim)  # in the others, no files are damaged
    assert any(run_seed(seed, only_fault=fault).counts[effect] for seed in seeds)


@pytest.mark.slow
def test_calls_of_an_isolated_coordinator_are_held_back():
    """Among all other faults, this takes dozens of seeds."""
    assert any(run_seed(seed, "coordinators", only_fault="isolate_coordinator").counts["call_held_back"] for seed in range(4, 20))
