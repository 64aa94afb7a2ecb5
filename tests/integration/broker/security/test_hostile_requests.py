"""Hostile requests to a cluster that also serves an honest client: a short run of `make fuzz`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.fuzz.hostile import ENVIRONMENT, Plan, attack_on, hostile, prepare, replay
from tests.support.processes import ProcessCluster

pytestmark = pytest.mark.slow

PATIENT = {"CHRONIK_CLUSTER_RAFT_ELECTION_TIMEOUT_MS": "5000"}
"""Other tests on the same machine must not cause an election."""


def test_hostile_requests_disturb_neither_nodes_nor_an_honest_client(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 3, ENVIRONMENT | PATIENT) as cluster:
        prepare(cluster)
        found = hostile(cluster, attack_on(cluster, seed=1), plan=Plan(requests=1_500, connections=32, crowd=60, wave_seconds=1.0, quiet_seconds=1.0))
        assert found == [], "\n".join(found)
        assert replay(cluster, seed=1, number=0) == []
