"""Runs the commands of docs/operations/membership.md on a cluster with a topic that has too few replicas."""

import json

import pytest

from tests.integration.support.commands import ctl
from tests.integration.support.pages import Runner
from tests.support.processes import ROOT, ProcessCluster, wait_until


@pytest.mark.slow
def test_the_page_adds_and_moves_replicas(tmp_path, request):
    with ProcessCluster(tmp_path / "nodes") as cluster:
        ctl(cluster, "topic create orders --partitions 3 --replicas 1 --timeout 60")
        rewrite = request.config.getoption("--rewrite-golden", default=False)
        Runner(cluster, tmp_path, {}, rewrite).run(ROOT / "docs" / "operations" / "membership.md")

        def replicas():
            rows = json.loads(cluster.nodes[1].get("/admin/cluster/partitions")[1])
            return {row["partition"]: row["replicas"] for row in rows if row["topic"] == "orders"}

        wait_until("the chosen replicas", lambda: replicas()[0] == [2, 3, 1])
        assert [sorted(nodes) for nodes in replicas().values()] == [[1, 2, 3]] * 3
