"""Whole nodes in the simulator, as part of the ordinary tests. `CHRONIK_SIM_CLUSTER_SEEDS` sets how many seeds run (6).

A failure names its seed: `make sim SEED=n WORKLOAD=cluster` shows it again.
"""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.simulation.cluster import Result, run_seed
from tests.simulation.invariants import Broken
from tests.simulation.mutants import mutated
from tests.simulation.run import run_caught
from tests.simulation.whole import damage
from tests.simulation.whole.cluster import WHOLE

SEEDS = int(os.environ.get("CHRONIK_SIM_CLUSTER_SEEDS", "6"))
FIRST = 4
EFFECTS = (
    "acknowledged",
    "checkpoints",
    "created",
    "deleted",
    "disk_replaced",
    "event_freeze",
    "event_isolate",
    "event_kill_all",
    "event_remake_and_kill",
    "event_remake_on_slow_disk",
    "event_restart_orderly",
    "joined_late",
    "move_accepted",
    "moved_and_killed",
    "refused_for_good",
    "removed_while_frozen",
    "snapshot_sent",
    "throttled",
)


@pytest.mark.timeout(900)
@pytest.mark.slow
def test_seeds() -> None:
    counts: Counter[str] = Counter()
    failed: list[str] = []
    with multiprocessing.Pool(2) as pool:
        for outcome in pool.imap_unordered(run_caught, [(seed, WHOLE) for seed in range(FIRST, FIRST + SEEDS)]):
            if isinstance(outcome, Result):
                counts.update(outcome.counts)
            else:
                failed.append(outcome)
    assert not failed, f"{len(failed)} of {SEEDS} seeds failed; the first:\n{failed[0]}"
    if SEEDS >= 50:
        missing = [name for name in EFFECTS if not counts[name]]
        assert not missing, f"never happened in {SEEDS} seeds: {missing}"


@pytest.mark.timeout(900)
@pytest.mark.slow
def test_damaged_files_are_noticed_and_repaired() -> None:
    """A short form of `make damage`."""
    assert damage.run(damages=40) == []


def test_partitions_have_leaders_while_nobody_can_replace_damaged_metadata() -> None:
    damage.Damaged(seed=1).run_without_metadata()


def test_old_damage_in_the_metadata_is_found_at_the_start() -> None:
    damage.Damaged(seed=1).run_old_metadata()


@pytest.mark.timeout(900)
@pytest.mark.slow
@pytest.mark.long
def test_same_seed_same_trace_in_every_process() -> None:
    program = "from tests.simulation.cluster import run_seed; r = run_seed(4, 'cluster'); print(r.fingerprint, r.events, sorted(r.counts.items()))"
    found = set()
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        root = Path(__file__).parents[2]
        done = subprocess.run([sys.executable, "-c", program], env=environment, cwd=root, capture_output=True, text=True, check=True)
        found.add(done.stdout)
    assert len(found) == 1


@pytest.mark.interpreted("replaces functions of the code under test")
@pytest.mark.timeout(900)
@pytest.mark.slow
def test_replicas_made_from_old_metadata_are_found() -> None:
    """Less than half of all seeds find it; the first ones here do."""
    with mutated("nodes: replicas are made from metadata that may be old"), pytest.raises(Broken):
        for seed in (3, 5, 7, *range(8, 30)):
            run_seed(seed, WHOLE)


def test_a_delayed_call_does_not_reach_a_process_that_has_ended() -> None:
    assert run_seed(25012, "cluster").counts["acknowledged"]
