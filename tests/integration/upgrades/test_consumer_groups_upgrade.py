"""A classic group works throughout a rolling upgrade, and becomes a consumer group only after it."""

from contextlib import ExitStack

import pytest

import chronik
from chronik._kafka.client.errors import RefusedError, check
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse
from tests.conformance.consumer_groups import SETTINGS, Application
from tests.integration.support.commands import administer
from tests.integration.support.older import older_version
from tests.support.processes import ProcessCluster, wait_until
from tests.unit.handlers.consumer_groups import JOIN


@pytest.mark.long
def test_rolling_upgrade(tmp_path):
    released = older_version(tmp_path / "older", "c7e7c31e")
    cluster = ProcessCluster(tmp_path, environment=SETTINGS)
    for node in cluster.nodes.values():
        node.program = released

    def upgrade(node):
        assert node.terminate() == 0
        node.program = chronik.program()
        node.start()
        node.wait_ready()
        app.settle(f"upgrade of node {node.node}", "classic")

    def coordinate_on(number):
        done = administer(cluster, "transfer-leadership", "--topic", "__consumer_offsets", "--partition", "0", "--to", str(number))
        assert done.returncode == 0, done.stderr
        cluster.wait_leader("__consumer_offsets", node=number)

    def join():
        request = ConsumerGroupHeartbeatRequest(**JOIN | {"group_id": app.group})
        check(app.client.broker(1).send(request, ConsumerGroupHeartbeatResponse, 1).error_code, "join")

    with cluster, ExitStack() as stack:
        app = Application(cluster, "confluent-kafka", tmp_path, stack)
        app.start("classic")
        app.settle("before the upgrade", "classic")
        upgrade(cluster.nodes[1])
        coordinate_on(1)
        with pytest.raises(RefusedError) as refused:
            app.client.retry(join)
        assert refused.value.code == ErrorCode.UNSUPPORTED_VERSION
        app.settle("a new coordinator", "classic")
        coordinate_on(3)
        upgrade(cluster.nodes[2])
        upgrade(cluster.nodes[3])
        app.start("plain")
        app.settle("conversion")
        members = 'chronik_group_members{state="Stable",type="consumer"} 2.0'
        wait_until("the metrics", lambda: any(members in node.get("/metrics")[1] for node in cluster.nodes.values()))
        described = administer(cluster, "group", "describe", app.group, "--bootstrap-server", cluster.bootstrap)
        assert "Type: consumer, assignor uniform, 1 member with the classic protocol" in described.stdout
        assert cluster.surprises() == []
