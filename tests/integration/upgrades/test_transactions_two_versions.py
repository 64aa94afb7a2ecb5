"""Transactions while their calls change from unary ones to the sessions between nodes."""

from __future__ import annotations

import pytest

import chronik
from tests.integration.support.commands import administer
from tests.integration.support.load import Load
from tests.integration.support.nodes import FEW_COORDINATORS, in_sync
from tests.integration.support.older import RELEASE_0_7, older_version
from tests.support.processes import ProcessCluster, wait_until


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_transactions_go_on_through_an_upgrade_its_finalization_and_a_kill(tmp_path):
    released = older_version(tmp_path / "older", RELEASE_0_7)
    cluster = ProcessCluster(tmp_path / "nodes", environment=FEW_COORDINATORS)
    for node in cluster.nodes.values():
        node.program = released

    def start_current(node):
        node.program = chronik.program()
        node.start()
        node.wait_ready()
        wait_until("all replicas to be in sync", lambda: in_sync(cluster))
        load.wait_progress()

    with cluster:
        with Load(cluster) as load:
            for node in cluster.nodes.values():
                assert node.terminate() == 0
                start_current(node)
            wait_until("the finalization", lambda: administer(cluster, "upgrade", "finalize", "--yes").returncode == 0)
            load.wait_progress()
            cluster.nodes[1].kill()
            load.wait_progress()
            start_current(cluster.nodes[1])
        assert load.problems() == [] and cluster.surprises() == []
