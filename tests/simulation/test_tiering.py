"""Each scene of the workload `tiering`. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1); `make sim WORKLOAD=tiering` runs more."""

import pytest

from tests.simulation.seeds import SEEDS
from tests.simulation.workloads import run_seed

FAULTS = ("killed", "bucket_write_failed", "bucket_reply_lost", "bucket_slow")


def test_a_short_seed():
    assert run_seed(0, "tiering").counts["objects_deleted"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
@pytest.mark.parametrize("scene", ["kills", "transactions"])
def test_every_record_is_read_from_the_bucket(scene, seed):
    counts = run_seed(seed, "tiering", scene=scene).counts
    assert [name for name in FAULTS if not counts[name]] == []


@pytest.mark.slow
def test_full_disks_are_freed_while_the_bucket_hangs():
    assert run_seed(1, "tiering", scene="outage").counts["acknowledged"]
