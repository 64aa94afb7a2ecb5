"""Each scene of the workload `backup`. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1); `make sim WORKLOAD=backup` runs more."""

import asyncio

import pytest

from broker.backup.collecting import Collector
from tests.simulation.seeds import SEEDS
from tests.simulation.workloads import run_seed

EFFECTS = {
    "faults": ("killed", "bucket_write_failed", "bucket_reply_lost", "markers_late", "objects_deleted", "restored"),
    "commits": ("restored_with_unfinished_commit",),
    "stall": ("objects_deleted", "restored"),
    "leaderless": ("restored",),
    "older_disks": ("restored",),
}


def test_a_short_seed():
    assert run_seed(0, "backup").counts["restored"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
@pytest.mark.parametrize("scene", EFFECTS)
def test_every_backup_is_whole(scene, seed):
    counts = run_seed(seed, "backup", scene=scene).counts
    assert [name for name in EFFECTS[scene] if not counts[name]] == []


@pytest.mark.slow
def test_backups_go_on_while_a_deletion_hangs(monkeypatch):
    hanging = []

    async def hang(_self, names):
        hanging.append(names)
        await asyncio.sleep(1e6)

    monkeypatch.setattr(Collector, "_delete", hang)
    assert run_seed(0, "backup", scene="commits").counts["restored"] > 8 and hanging


HISTORY_EFFECTS = {
    "wrong_restore": ("went_back", "restored_later", "objects_deleted"),
    "random_steps": ("taken_over", "restored_later", "objects_deleted"),
    "emptied": ("restored",),
    "unfinalized": ("restored",),
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
@pytest.mark.parametrize("scene", HISTORY_EFFECTS)
def test_every_kept_backup_restores_its_moment(scene, seed):
    counts = run_seed(seed, "history", scene=scene).counts
    assert [name for name in HISTORY_EFFECTS[scene] if not counts[name]] == []
