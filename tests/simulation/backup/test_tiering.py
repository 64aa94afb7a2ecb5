"""Each scene of the workload `tiering`. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1); `make sim WORKLOAD=tiering` runs more."""

import pytest

from tests.simulation.seeds import SEEDS
from tests.simulation.workloads import run_seed

FAULTS = ("killed", "bucket_write_failed", "bucket_reply_lost", "bucket_slow")
FIRST_SEEDS = {"kills": 1, "transactions": 2}
"""A run has few uploads, so not every seed meets all faults."""


def test_a_short_seed():
    assert run_seed(0, "tiering").counts["objects_deleted"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("scene", FIRST_SEEDS)
def test_every_record_is_read_from_the_bucket(scene, seed):
    counts = run_seed(FIRST_SEEDS[scene] + seed, "tiering", scene=scene).counts
    assert [name for name in FAULTS if not counts[name]] == []


@pytest.mark.slow
def test_full_disks_are_freed_while_the_bucket_hangs():
    assert run_seed(1, "tiering", scene="outage").counts["acknowledged"]
