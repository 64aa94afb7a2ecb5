"""The workload `queues` with reads that take turns. Its batches are small, so the limit for a large one is lowered."""

import pytest

from broker.shares.base.large_reads import LargeReads
from broker.shares.reading import loader
from tests.simulation.seeds import SEEDS, SHORT_RUNS
from tests.simulation.workloads import run_seed

FIRST_SEED, OPTIONS = SHORT_RUNS["queues"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_queues_keep_their_rules_and_finish_when_most_reads_are_large(seed, monkeypatch):
    turns = []
    add = LargeReads.add

    def counted(reads, reader, start):
        turns.append(reader)
        add(reads, reader, start)

    monkeypatch.setattr(LargeReads, "add", counted)
    monkeypatch.setattr(loader, "LARGE_BYTES", 100)
    monkeypatch.setattr(loader, "WINDOWS_BYTES", 1_000)
    run_seed(seed, "queues", **OPTIONS)
    assert turns
