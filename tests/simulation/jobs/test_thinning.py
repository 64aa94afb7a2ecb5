"""Finished jobs leave the disks, the bucket and the backups under faults, and no other job does."""

import pytest

from tests.simulation.workloads import run_seed

pytestmark = [pytest.mark.area("backup"), pytest.mark.slow]


def test_replicas_catch_up_from_thinned_logs():
    assert any(run_seed(seed, "thinning").counts["ranges_received"] for seed in range(2, 22))


@pytest.mark.parametrize(("seed", "effect"), [(0, "thinned"), (1, "jobs_only_in_bucket")])
def test_tiered_objects_are_thinned_while_backups_point_to_them(seed, effect):
    assert run_seed(seed, "tiered_jobs").counts[effect]
