"""An upgrade without stopping: nodes of an older version, taken from git, and of this one work side by side."""

from __future__ import annotations

import json
from pathlib import Path

import grpc
import pytest

import chronik
from broker.backup.archive import Archive
from broker.config import RemoteConfig
from broker.remote.bucket import open_bucket
from raft.transport.tls import Pem, channel_credentials
from tests.integration.support.buckets import TIERED, VALUES, environment_of, replacing, wait_saved, wait_tier
from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.commands import administer, ctl
from tests.integration.support.load import Load
from tests.integration.support.nodes import FEW_COORDINATORS, get, in_sync
from tests.integration.support.older import LAST_RELEASE, RELEASE_0_4, older_version
from tests.support.certificates import make_authority, make_certificate, make_pkcs12
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.area("backup"), pytest.mark.slow]

OLDER = "c5fb51d"
"""The oldest commit from which a cluster can be upgraded without stopping. Raise it only with a note in CHANGELOG.md."""


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_nodes_are_upgraded_one_after_the_other_under_load(tmp_path: Path) -> None:
    older = older_version(tmp_path / "older", OLDER)
    cluster = ProcessCluster(tmp_path, environment=FEW_COORDINATORS)
    for node in cluster.nodes.values():
        node.program = older
    with cluster:
        with Load(cluster) as load:
            for node in cluster.nodes.values():
                wait_until("all replicas to be in sync", lambda: in_sync(cluster))
                assert node.terminate() == 0
                node.program = chronik.program()
                node.start()
                node.wait_ready()
                make_topic(cluster, f"made-with-{node.node}-upgraded")
                load.wait_progress()
                if node.node == 2:
                    while (refused := node.post("/admin/cluster/rebalance"))[0] == 503:  # an election
                        node.wait_ready()
                    assert (refused[0], refused[1]["error"]) == (409, "older_version"), refused
        assert load.problems() == [] and cluster.surprises() == []

        # Nothing prevents a return until the first task is stored.
        wait_until("the new level", lambda: administer(cluster, "rebalance").returncode == 0)
        third = cluster.nodes[3]
        third.terminate()
        third.program = older
        third.start()
        assert third.process is not None and third.process.wait(60) != 0
        assert "start the version that wrote it or a later one" in third.log_tail() or "install the version of the other nodes" in third.log_tail()
        third.program = chronik.program()
        third.start()
        third.wait_ready()
        assert json.loads(third.get("/admin/tasks")[1])[0]["state"] == "done"


def roll_forward_and_back(cluster, load, released, after_each=lambda: None):
    """Upgrade all nodes. The first one goes back to the release in between."""
    current = chronik.program()
    for step, (number, program) in enumerate([(1, current), (2, current), (1, released), (3, current), (1, current)]):
        wait_until("all replicas to be in sync", lambda: in_sync(cluster))
        node = cluster.nodes[number]
        assert node.terminate() == 0
        node.program = program
        node.start()
        node.wait_ready()
        make_topic(cluster, f"step-{step}")
        load.wait_progress()
        after_each()


def cluster_of(program, directory, environment):
    cluster = ProcessCluster(directory, environment=environment)
    for node in cluster.nodes.values():
        node.program = program
    return cluster


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_oldest_release_that_allows_it_is_upgraded_under_load_and_a_node_can_go_back_meanwhile(tmp_path):
    released = older_version(tmp_path / "older", "c7e7c31e")
    with cluster_of(released, tmp_path, FEW_COORDINATORS) as cluster:
        with Load(cluster) as load:
            roll_forward_and_back(cluster, load, released)
        assert load.problems() == [] and cluster.surprises() == []


SECURED_BETWEEN_NODES = """
process.roles=broker,controller
node.id={node.node}
log.dirs={node.directory}/data
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:{node.kafka},CONTROLLER://127.0.0.1:{node.raft}
listener.security.protocol.map=CONTROLLER:SASL_SSL,PLAINTEXT:PLAINTEXT
sasl.mechanism.controller.protocol=PLAIN
listener.name.controller.sasl.enabled.mechanisms=PLAIN
listener.name.controller.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\
    username="node" password="secret" user_node="secret";
listener.name.controller.ssl.client.auth=required
listener.name.controller.ssl.keystore.location={store}
listener.name.controller.ssl.keystore.password=hunter2
listener.name.controller.ssl.truststore.location={trusted}
listener.name.controller.ssl.truststore.password=hunter2
"""


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_rolling_upgrade_keeps_tls_and_logins_between_nodes(tmp_path):
    released, authority = older_version(tmp_path / "older", RELEASE_0_4), make_authority(tmp_path, plain=True)
    stores = {"store": make_pkcs12(make_certificate(authority, "node")[0], "hunter2"), "trusted": make_pkcs12(authority, "hunter2", "-nokeys")}
    cluster = cluster_of(released, tmp_path / "nodes", FEW_COORDINATORS)
    voters = ",".join(f"{node.node}@127.0.0.1:{node.raft}" for node in cluster.nodes.values())
    for node in cluster.nodes.values():
        path = tmp_path / f"{node.node}.properties"
        path.write_text(SECURED_BETWEEN_NODES.format(node=node, voters=voters, **stores))
        settings = {"CHRONIK_CONFIG": str(path), "CHRONIK_ADMIN_HOST": node.host, "CHRONIK_ADMIN_PORT": str(node.admin)}
        node.settings = settings.copy
    cluster.nodes[3].environment["CHRONIK_CLUSTER_NETWORK_STREAM"] = "grpcio"
    with cluster:
        with Load(cluster) as load:
            roll_forward_and_back(cluster, load, released)
        assert load.problems() == [] and cluster.surprises() == []
        pem = Pem(*((tmp_path / name).read_bytes() for name in ("ca.pem", "node.key", "node.pem")))
        for node in cluster.nodes.values():
            assert "only grpcio" not in node.log.read_text()
            with grpc.secure_channel(f"127.0.0.1:{node.raft}", channel_credentials(pem)) as channel, pytest.raises(grpc.RpcError, match="UNAUTH"):
                channel.unary_unary("/chronik.raft.RaftService/Heartbeat")(b"", timeout=WAIT_S)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_last_release_is_upgraded_under_load_while_both_versions_tier_and_back_up(tmp_path):
    released = older_version(tmp_path / "older", LAST_RELEASE)
    remote = RemoteConfig(url=f"file://{tmp_path}/bucket")
    archive = Archive(open_bucket(remote))
    written = []

    def tier_and_save():
        values = VALUES[len(written) : len(written) + 200]
        produce(producer_of(cluster), "clicks", values)
        written.extend(values)
        wait_tier(cluster, "local_start_offset", len(written) - 190)
        wait_saved(cluster, archive)

    with cluster_of(released, tmp_path / "nodes", environment_of(remote)) as cluster:
        assert {get(node, "/admin/node/info")["version"] for node in cluster.nodes.values()} == {"0.8.0"}
        make_topic(cluster, "ticks")
        make_topic(cluster, "clicks", settings={**TIERED, "local.retention.bytes": "1", "segment.ms": "500"})
        cluster.nodes[2].environment["CHRONIK_KAFKA__LOG_RETENTION_HOURS"] = "200"
        with Load(cluster) as load:
            tier_and_save()
            roll_forward_and_back(cluster, load, released, tier_and_save)
        assert {get(node, "/admin/node/info")["version"] for node in cluster.nodes.values()} == {chronik.__version__}
        assert load.problems() == [] and cluster.surprises() == []
        difference = "log.retention.ms differs: 604800000 on nodes 1, 3, but 720000000 on node 2; meanwhile 720000000 counts"
        wait_until("all nodes to know each other's settings", lambda: all(difference in one.get("/health")[1] for one in cluster.nodes.values()))
        assert consume(cluster, "clicks", len(written)) == written
        wait_saved(cluster, archive)
        assert "problems: 0" in ctl(cluster, "remote verify")

    with replacing(tmp_path / "restored", 1, remote) as restored:
        assert consume(restored, "clicks", len(written)) == written
        assert load.problems(restored) == [] and restored.surprises() == []
