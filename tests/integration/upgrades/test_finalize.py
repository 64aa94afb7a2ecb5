"""The upgrade from 0.2.0 under load: forward, all the way back, forward again, and finalize."""

import json

import pytest

import chronik
from tests.integration.support.clients import make_topic
from tests.integration.support.commands import administer
from tests.integration.support.load import Load
from tests.integration.support.nodes import FEW_COORDINATORS, get, in_sync
from tests.integration.support.older import older_version
from tests.support.processes import ProcessCluster, wait_until


@pytest.mark.long
@pytest.mark.timeout(900)
def test_every_node_can_go_back_until_an_administrator_finalizes(tmp_path):
    released, current = older_version(tmp_path / "older", "54cb00bf"), chronik.program()
    cluster = ProcessCluster(tmp_path, environment=FEW_COORDINATORS)
    first, second, third = nodes = list(cluster.nodes.values())
    for node in nodes:
        node.program = released

    def stop(node):
        wait_until("all replicas to be in sync", lambda: in_sync(cluster))
        assert node.terminate(60) == 0

    def start(node, program):
        node.program = program
        node.start()
        cluster.wait_ready()

    def roll(program, *chosen):
        for node in chosen:
            stop(node)
            start(node, program)
            load.wait_progress()

    def refusal():
        done = administer(cluster, "upgrade", "finalize", "--yes")
        assert done.returncode == 1, done
        return done.stderr

    with cluster:
        assert "no node of version 0.3.0" in refusal()
        with Load(cluster) as load:
            roll(current, third)
            assert "node 1 runs an older version, node 2 runs an older version" in refusal()
            assert third.post("/admin/upgrade/finalize")[1]["error"] == "not_upgraded"
            roll(current, second, first)
            make_topic(cluster, "large", settings={"max.message.bytes": str(32 << 20)})
            wait_until("a client to raise the level as far as it can", lambda: get(first, "/admin/upgrade")["feature_level"] == 7)
            assert [node.post("/admin/snapshot")[0] for node in nodes] == [200] * 3
            assert "chronik upgrade finalize" in administer(cluster, "status").stdout
            assert "--yes" in administer(cluster, "upgrade", "finalize").stderr
            assert first.post("/admin/upgrade/finalize", dry_run=True)[0] == 422

            stop(third)
            wait_until("the stopped node to count", lambda: get(first, "/admin/upgrade")["obstacles"])
            assert "node 3 does not respond" in refusal()
            start(third, released)
            assert "node 3 runs an older version" in refusal()
            roll(released, first, second)
            assert {get(node, "/admin/node/info")["version"] for node in nodes} == {"0.2.0"}

            roll(current, *nodes)
            wait_until("no obstacle", lambda: not get(first, "/admin/upgrade")["obstacles"])
            for _ in range(2):
                done = administer(cluster, "upgrade", "finalize", "--yes")
                assert (done.returncode, "is finalized" in done.stdout) == (0, True), done
            load.wait_progress()
        assert load.problems() == [] and cluster.surprises() == []
        assert "finalize" not in administer(cluster, "status").stdout

        stop(third)
        third.program = released
        third.start()
        assert third.process.wait(60) != 0
        assert "install the version of the other nodes" in third.log_tail() or "start the version that wrote it" in third.log_tail()
        start(third, current)
        assert json.loads(third.get("/admin/upgrade")[1])["can_go_back_to"] is None
