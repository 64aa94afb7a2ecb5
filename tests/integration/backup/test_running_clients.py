"""Clients keep running through random restarts, restores and forced recoveries (docs/adr/0157). `SEEDS='7 8'` runs other seeds."""

import os

import pytest

from tests.integration.support.histories import run_history
from tests.integration.support.surviving import Aiokafka, KafkaPython, Librdkafka

SEEDS = [int(seed) for seed in os.environ.get("SEEDS", "").split()]
RUNS = [(nodes, events, seed) for nodes, events in ((1, 10), (3, 4)) for seed in SEEDS] or [(1, 10, 6), (3, 4, 1)]
"""The default for one node has each kind of event."""


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "events", "seed"), RUNS)
def test_nothing_that_running_clients_remember_has_a_second_meaning(tmp_path, nodes, events, seed):
    run_history(tmp_path, seed, nodes, events, (Librdkafka, KafkaPython, Aiokafka))
