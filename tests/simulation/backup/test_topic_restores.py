"""Each scene of the workload `restores`. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1); `make sim WORKLOAD=restores` runs more."""

import pytest
from msgspec.structs import replace

from broker.backup.saved import batches
from broker.backup.saved.batches import ChainReader
from broker.restores.task import running
from tests.simulation.seeds import SEEDS
from tests.simulation.workloads import run_seed


@pytest.mark.slow
def test_each_kind_of_topic_comes_back_from_chains_that_do_not_list_their_tiered_objects(monkeypatch):
    def as_of_0_3(requests, chain, allowance):
        return ChainReader(requests, replace(chain, spans=None), allowance)

    monkeypatch.setattr(running, "ChainReader", as_of_0_3)
    counts = run_seed(0, "restores", scene="short").counts
    assert counts["restore_done"] == 3
    assert counts["closed"]


@pytest.mark.slow
def test_a_restore_does_not_wait_for_the_memory_that_its_own_downloads_hold(monkeypatch):
    download, most_of_the_budget = batches._Download, 240 << 20
    monkeypatch.setattr(batches, "_Download", lambda size_bytes, run: download(most_of_the_budget, run))
    assert run_seed(0, "restores", scene="short").counts["restore_done"] == 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_random_steps_match_the_model(seed):
    counts = run_seed(seed, "restores").counts
    assert [name for name in ("restore_done", "killed", "closed", "bucket_read_failed") if not counts[name]] == []


@pytest.mark.slow
def test_a_lost_object_fails_the_restore_with_its_name_and_leaves_no_topic():
    counts = run_seed(0, "restores", scene="lost_objects").counts
    assert counts["restore_failed"] == 6
    assert counts["restore_done"] == 2


@pytest.mark.slow
def test_a_restore_commits_decided_transactions_waits_for_disk_and_bucket_and_names_stale_partitions():
    counts = run_seed(0, "restores", scene="obstacles").counts
    assert counts["restored_with_unfinished_commit"] == 1
    assert counts["restore_done"] == 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_random_replacements_and_restores_of_positions_match_the_model(seed):
    counts = run_seed(seed, "replacements").counts
    assert [name for name in ("replaced", "replacement_cancelled", "restored_after_deletion", "group_restored", "killed") if not counts[name]] == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_transactions_stay_whole_when_later_records_are_kept(seed):
    counts = run_seed(seed, "later").counts
    assert [name for name in ("kept_all", "skipped_span", "killed") if not counts[name]] == []


@pytest.mark.area("jobs")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_later_records_and_delayed_jobs_are_kept_in_a_topic_with_fewer_partitions(seed):
    run_seed(seed, "replacements", scene="fewer_partitions")
