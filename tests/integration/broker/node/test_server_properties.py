"""Kafka's configurations of the usual shapes start real nodes, which serve real clients."""

import os
import shutil
import socket
import subprocess

import grpc
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ConfigResource,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)

import chronik
from cli.exits import Exit
from tests.integration.support.commands import PASSWORD, kraft_ctl
from tests.support.certificates import make_authority, make_certificate, make_pkcs12
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.ports import free_ports
from wal.system import tls_context

pytestmark = pytest.mark.slow

COMMON = """
# A broker that is also a controller
process.roles=broker,controller
node.id={node.node}
controller.listener.names=CONTROLLER
log.dirs={node.directory}/data
num.network.threads=3
num.recovery.threads.per.data.dir=2
share.coordinator.state.topic.replication.factor=1
log.retention.hours=72
"""
PLAIN = """
listeners=PLAINTEXT://127.0.0.1:{node.kafka},CONTROLLER://127.0.0.1:{node.raft}
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,\\
    SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
"""
SINGLE = """
controller.quorum.bootstrap.servers=localhost:{node.raft}
advertised.listeners=PLAINTEXT://localhost:{node.kafka},CONTROLLER://localhost:{node.raft}
"""
SECURED = """
controller.quorum.voters=1@127.0.0.1:{node.raft}
listeners=SASL_SSL://127.0.0.1:{node.kafka},CONTROLLER://127.0.0.1:{node.raft}
listener.security.protocol.map=CONTROLLER:SSL,SASL_SSL:SASL_SSL
inter.broker.listener.name=SASL_SSL
sasl.enabled.mechanisms=SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
    username="admin" password="hunter2";
ssl.keystore.type=PKCS12
ssl.keystore.location={store}
ssl.keystore.password=hunter2
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin
"""
LOGINS = """
controller.quorum.bootstrap.servers={servers}
listeners=INSIDE://127.0.0.1:{node.kafka},CONTROLLER://127.0.0.1:{node.raft}
listener.security.protocol.map=CONTROLLER:PLAINTEXT,INSIDE:SASL_PLAINTEXT
inter.broker.listener.name=INSIDE
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.inside.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\
    username="node{node.node}" password="secret{node.node}" user_node1="secret1" user_node2="secret2" user_node3="secret3";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:node1;User:node2;User:node3
default.replication.factor=3
"""
CONTROLLER_TLS = """
controller.quorum.voters={voters}
listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:PLAINTEXT
listener.name.controller.ssl.client.auth=required
listener.name.controller.ssl.keystore.location={store}
listener.name.controller.ssl.keystore.password=hunter2
listener.name.controller.ssl.truststore.location={trusted}
listener.name.controller.ssl.truststore.password=hunter2
"""


def start(node, **variables):
    node.settings = lambda: {"CHRONIK_ADMIN_HOST": node.host, "CHRONIK_ADMIN_PORT": str(node.admin), **variables}
    node.program = ["sh", "-c", 'cd "$0" && exec "$@"', str(node.directory), *chronik.program()]  # away from any ./chronik-data
    node.start()


def start_with_file(cluster, text, **values):
    for node in cluster.nodes.values():
        path = node.directory.with_suffix(".properties")
        path.write_text((COMMON + text).format(node=node, **values))
        start(node, CHRONIK_CONFIG=str(path))
    for node in cluster.nodes.values():
        node.wait_ready()


@pytest.fixture
def nodes(tmp_path):
    """Makes a cluster that is not started yet."""
    made = []
    yield lambda count, **more: made.append(ProcessCluster(tmp_path, count, **more)) or made[-1]
    for cluster in made:
        for node in cluster.nodes.values():
            node.kill()


def write(client):
    """The error code, or None."""
    results = []
    producer = Producer(client)
    producer.produce("orders", b"one", partition=0, on_delivery=lambda error, _: results.append(error and error.code()))
    producer.flush(60)
    return results[0]


def read(client):
    consumer = Consumer(client | {"group.id": "g", "enable.auto.commit": False})
    try:
        consumer.assign([TopicPartition("orders", 0, 0)])
        return consumer.poll(60).value()
    finally:
        consumer.close()


def brokers(client):
    return {one.id: (one.host, one.port) for one in AdminClient(client).list_topics(timeout=WAIT_S).brokers.values()}


def described(client):
    admin = AdminClient(client)
    (future,) = admin.describe_configs([ConfigResource("broker", "1")]).values()
    return {name: entry.value for name, entry in future.result(WAIT_S).items()}


def test_a_single_node(nodes):
    cluster = nodes(1)
    start_with_file(cluster, PLAIN + SINGLE)
    node, client = cluster.nodes[1], {"bootstrap.servers": cluster.bootstrap, "broker.address.family": "v4"}
    assert (write(client), read(client), brokers(client)) == (None, b"one", {1: ("localhost", node.kafka)})
    assert described(client).items() >= {"log.retention.hours": "72", "log.dirs": str(node.directory / "data")}.items()
    (line,) = [line for line in node.log.read_text().splitlines() if "no effect" in line]
    assert line.endswith(": num.network.threads, num.recovery.threads.per.data.dir, share.coordinator.state.topic.replication.factor")


def test_three_kraft_nodes(nodes):
    cluster = nodes(3, first_id=0)
    voters = ",".join(f"{node.node}@127.0.0.1:{node.raft}" for node in cluster.nodes.values())
    start_with_file(cluster, PLAIN + f"controller.quorum.voters={voters}\ndefault.replication.factor=3\nmin.insync.replicas=2")
    client = {"bootstrap.servers": cluster.bootstrap}
    wait_until("three brokers", lambda: brokers(client) == {node.node: (node.host, node.kafka) for node in cluster.nodes.values()})
    assert (write(client), read(client)) == (None, b"one")
    assert sorted(AdminClient(client).list_topics("orders", 30).topics["orders"].partitions[0].replicas) == [0, 1, 2]


@pytest.mark.slow
def test_a_dynamic_quorum_whose_nodes_log_in(nodes):
    cluster = nodes(3)
    start_with_file(cluster, LOGINS, servers=",".join(f"127.0.0.1:{node.raft}" for node in reversed(cluster.nodes.values())))
    client = {"bootstrap.servers": cluster.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
    client |= {"sasl.username": "node1", "sasl.password": "secret1"}
    wait_until("three brokers", lambda: len(brokers(client)) == 3)
    assert write(client) is None
    first = cluster.nodes[1]
    first.kill()
    first.start()
    first.wait_ready()
    assert read(client) == b"one"
    with grpc.insecure_channel(f"127.0.0.1:{first.raft}") as channel, pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
        channel.unary_unary("/chronik.raft.RaftService/Heartbeat")(b"", timeout=WAIT_S)
    assert "secret" not in first.log.read_text()


def raft_port_greets(node, authority, *identity):
    context = tls_context(ca_file=authority)
    context.set_alpn_protocols(["h2"])
    if identity:
        context.load_cert_chain(*identity)
    try:
        with context.wrap_socket(socket.create_connection((node.host, node.raft), 30), server_hostname=node.host) as connection:
            return bool(connection.recv(1))
    except OSError:
        return False


@pytest.mark.slow
def test_with_tls_of_the_controller_listener_a_node_leaves_and_returns_empty(nodes, tmp_path):
    cluster, authority = nodes(3), make_authority(tmp_path)
    own, foreign = make_certificate(authority, "node"), make_certificate(make_authority(tmp_path, "other"), "stranger")
    voters = ",".join(f"{node.node}@127.0.0.1:{node.raft}" for node in cluster.nodes.values())
    stores = {"store": make_pkcs12(own[0], "hunter2"), "trusted": make_pkcs12(authority, "hunter2", "-nokeys")}
    start_with_file(cluster, PLAIN + CONTROLLER_TLS, voters=voters, **stores)
    first, _, last = cluster.nodes.values()
    assert [raft_port_greets(first, authority, *identity) for identity in (own, foreign, ())] == [True, False, False]
    wait_until("the task to begin", lambda: first.post("/admin/cluster/decommission", node_id=3)[0] == 202)
    assert last.process.wait(90) == Exit.DATA_DIRECTORY
    shutil.rmtree(last.directory / "data")
    last.start()
    last.wait_ready()
    client = {"bootstrap.servers": cluster.bootstrap}
    admin = AdminClient(client)
    admin.create_topics([NewTopic("orders", 1, replica_assignment=[[3, 1]])])["orders"].result(WAIT_S)
    assert (write(client), read(client), cluster.surprises()) == (None, b"one", [])


def test_inside_and_outside_listeners_from_variables_also_after_a_restart(nodes):
    node = nodes(1).nodes[1]
    (port,) = free_ports(1)
    start(
        node,
        CHRONIK_DATA_DIR=str(node.directory / "data"),
        KAFKA_NODE_ID="5",
        KAFKA_LISTENERS=f"INSIDE://127.0.0.1:{node.kafka},CONTROLLER://127.0.0.1:{node.raft},PLAINTEXT_HOST://127.0.0.1:{port}",
        KAFKA_ADVERTISED_LISTENERS=f"INSIDE://127.0.0.1:{node.kafka},PLAINTEXT_HOST://localhost:{port}",
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP="CONTROLLER:PLAINTEXT,INSIDE:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
        KAFKA_INTER_BROKER_LISTENER_NAME="INSIDE",
        KAFKA_CFG_CONTROLLER_LISTENER_NAMES="CONTROLLER",
        KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=f"5@127.0.0.1:{node.raft}",
    )
    node.wait_ready()
    inside, outside = ({"bootstrap.servers": f"127.0.0.1:{one}", "broker.address.family": "v4"} for one in (node.kafka, port))
    assert (write(inside), brokers(inside)) == (None, {5: ("127.0.0.1", node.kafka)})
    node.terminate()
    node.start()
    node.wait_ready()
    assert (read(outside), brokers(outside)) == (b"one", {5: ("localhost", port)})


def test_sasl_ssl_with_acls(nodes, tmp_path):
    authority, store = make_authority(tmp_path), tmp_path / "node.p12"
    certificate, key = make_certificate(authority, "node")
    subprocess.run(["openssl", "pkcs12", "-export", "-in", certificate, "-inkey", key, "-out", store, "-passout", "pass:hunter2"], check=True)
    cluster = nodes(1)
    start_with_file(cluster, SECURED, store=store)
    for user in ("admin", "ann"):
        assert kraft_ctl(cluster, "user", "create", user, text=PASSWORD).returncode == 0
    tls = {"bootstrap.servers": cluster.bootstrap, "ssl.ca.location": str(authority)}
    login = tls | {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.password": PASSWORD}
    boss, ann = (login | {"sasl.username": user} for user in ("admin", "ann"))
    admin = AdminClient(boss)
    admin.create_topics([NewTopic("orders", 1, 1)])["orders"].result(WAIT_S)
    for protocol in ("PLAINTEXT", "SSL"):
        with pytest.raises(KafkaException):
            AdminClient(tls | {"security.protocol": protocol}).list_topics(timeout=1)
    assert write(ann) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    right = AclBinding(ResourceType.TOPIC, "orders", ResourcePatternType.LITERAL, "User:ann", "*", AclOperation.WRITE, AclPermissionType.ALLOW)
    admin.create_acls([right])[right].result(WAIT_S)
    assert (write(ann), read(boss)) == (None, b"one")
    settings, log = described(boss), cluster.nodes[1].log.read_text()
    assert (settings["super.users"], settings["listeners"]) == ("User:admin", f"SASL_SSL://{cluster.bootstrap}")
    assert settings["security.inter.broker.protocol"] == "SASL_SSL"
    assert "hunter2" not in str(settings) + log


def test_a_directory_of_kafka_is_left_untouched(nodes):
    node = nodes(1).nodes[1]
    logs = node.directory / "logs"
    logs.mkdir(parents=True)
    (logs / "meta.properties").write_text("version=1\nnode.id=1\n")
    start(node, KAFKA_LOG_DIRS=str(logs), KAFKA_LISTENERS=f"PLAINTEXT://127.0.0.1:{node.kafka}")
    assert (node.process.wait(60), os.listdir(logs)) == (Exit.DATA_DIRECTORY, ["meta.properties"])
