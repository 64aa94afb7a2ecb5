"""Retention and compaction in the simulator. `CHRONIK_SIM_CLEANING_SEEDS` sets how many seeds run (4).

A failure names its seed: `make sim SEED=n WORKLOAD=cleaning` shows it again.
"""

from __future__ import annotations

import os
from collections import Counter

import pytest

from tests.simulation.cleaning.workload import CLEANING
from tests.simulation.cluster import Result
from tests.simulation.mutants import hunt
from tests.simulation.run import run_caught

SEEDS = int(os.environ.get("CHRONIK_SIM_CLEANING_SEEDS", "4"))
EFFECTS = (
    "aborted",
    "agreements",
    "compacted_entries_received",
    "compactions",
    "ranges_received",
    "records_expired",
    "start_installed",
    "tombstones_removed",
)


@pytest.mark.timeout(900)
def test_seeds() -> None:
    """Every seed must pass. More seeds run until each effect has occurred, because any change of timing moves the rare ones."""
    counts: Counter[str] = Counter()
    for seed in range(SEEDS + 12):
        if seed >= SEEDS and all(counts[name] for name in EFFECTS):
            break
        outcome = run_caught((seed, CLEANING))
        assert isinstance(outcome, Result), outcome
        counts.update(outcome.counts)
    assert [name for name in EFFECTS if not counts[name]] == []


@pytest.mark.interpreted("replaces functions of the code under test")
@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_forgotten_producer_is_noticed() -> None:
    assert "ProducerForgotten" in hunt(("cleaning: a producer's last sequence is forgotten", 30))[2]
