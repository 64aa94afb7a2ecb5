"""TLS of the Kafka port, with unmodified clients on real nodes."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from websockets.exceptions import InvalidStatus

from tests.integration.support.commands import PASSWORD, kraft_ctl
from tests.integration.support.feeds import ask, feed, records
from tests.support.certificates import make_authority, make_certificate
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until
from wal.system import tls_context

RECORDS = 200
VALUE = bytes(range(256)) * 400


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def cluster(authority: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Three nodes with a login, and TLS on all connections."""
    certificate, key = make_certificate(authority, "node")
    environment = {
        "CHRONIK_KAFKA_TLS_CERT_FILE": str(certificate),
        "CHRONIK_KAFKA_TLS_KEY_FILE": str(key),
        "CHRONIK_KAFKA_TLS_LIVE_CA_FILE": str(authority),
        "CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": "PLAIN",
        "CHRONIK_CLUSTER_NETWORK_TLS_CERT_FILE": str(certificate),
        "CHRONIK_CLUSTER_NETWORK_TLS_KEY_FILE": str(key),
        "CHRONIK_CLUSTER_NETWORK_TLS_CA_FILE": str(authority),
    }
    with ProcessCluster(tmp_path_factory.mktemp("nodes"), 3, environment) as cluster:
        assert kraft_ctl(cluster, "user", "create", "ann", text=PASSWORD).returncode == 0
        yield cluster
        assert cluster.surprises() == []
        assert "PLAIN sends passwords in clear text" not in cluster.log_tails(10_000)


def settings(cluster: ProcessCluster, authority: Path) -> dict[str, Any]:
    return {
        "bootstrap.servers": cluster.bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(authority),
        "sasl.mechanism": "PLAIN",
        "sasl.username": "ann",
        "sasl.password": PASSWORD,
    }


def test_large_records_pass_through_tls(cluster: ProcessCluster, authority: Path) -> None:
    client = settings(cluster, authority)
    admin = AdminClient(client)
    admin.create_topics([NewTopic("large", 3, 3)])["large"].result(WAIT_S)
    producer = Producer(client)
    for number in range(RECORDS):
        producer.produce("large", b"%d " % number + VALUE)
    assert producer.flush(60) == 0
    consumer = Consumer(client | {"group.id": "g", "auto.offset.reset": "earliest"})
    consumer.subscribe(["large"])
    found = set()
    while len(found) < RECORDS:
        message = consumer.poll(WAIT_S)
        assert message is not None and message.error() is None
        number, _, value = message.value().partition(b" ")
        assert value == VALUE
        found.add(int(number))
    consumer.close()


def test_kafka_python_and_kraft_ctl_use_tls(cluster: ProcessCluster, authority: Path) -> None:
    from kafka import KafkaProducer

    login = {"sasl_mechanism": "PLAIN", "sasl_plain_username": "ann", "sasl_plain_password": PASSWORD}
    producer = KafkaProducer(bootstrap_servers=cluster.bootstrap.split(","), security_protocol="SASL_SSL", ssl_cafile=str(authority), **login)
    assert producer.send("python", b"x").get(WAIT_S).offset == 0
    producer.close()
    flags = ("--user", "ann", "--sasl-mechanism", "PLAIN", "--tls-ca", str(authority))
    assert "python" in kraft_ctl(cluster, "topic", "list", *flags, CHRONIKCTL_PASSWORD=PASSWORD).stdout
    unknown = kraft_ctl(cluster, "topic", "list", "--tls-ca", "system", "--timeout", "0.5")
    assert (unknown.returncode, "certificate verify failed" in unknown.stderr) == (3, True), unknown


def test_the_live_feed_logs_in_over_tls(cluster: ProcessCluster, authority: Path) -> None:
    admin = AdminClient(settings(cluster, authority))
    admin.create_topics([NewTopic("live", 3, 3)])["live"].result(WAIT_S)
    wait_until("the topic", lambda: all('"live"' in node.get("/admin/cluster/partitions")[1] for node in cluster.nodes.values()))
    with feed(cluster.nodes[1]) as client:
        assert ask(client, type="login", user="ann", password=PASSWORD)["type"] == "logged_in"
        assert ask(client, type="produce", topic="live", records=[{"key": str(key), "value": "x" * 50_000} for key in range(9)])["written"]
        ask(client, type="subscribe", topics=["live"], **{"from": "beginning"})
        assert sorted(int(one["key"]) for one in records(client, 9)) == list(range(9))


def certificate_of(node: Any, authority: Path, client: tuple[Path, Path] | None = None) -> str:
    """Connect, send an ApiVersions request, and return the name in the node's certificate."""
    context = tls_context(ca_file=str(authority))
    if client is not None:
        context.load_cert_chain(*client)
    with socket.create_connection((node.host, node.kafka), WAIT_S) as plain, context.wrap_socket(plain, server_hostname=node.host) as connection:
        connection.sendall(bytes.fromhex("0000000a 0012 0000 00000007 ffff"))
        if connection.recv(8)[4:] != b"\0\0\0\7":
            raise ConnectionError("no answer")
        found: Any = connection.getpeercert()
        return str(dict(one for part in found["subject"] for one in part)["commonName"])


def test_clients_without_tls_and_hanging_handshakes_disturb_nobody(cluster: ProcessCluster, authority: Path) -> None:
    node = cluster.nodes[1]
    hanging = [socket.create_connection((node.host, node.kafka), WAIT_S) for _ in range(20)]
    with socket.create_connection((node.host, node.kafka), WAIT_S) as plain:
        plain.sendall(bytes.fromhex("0000000a 0012 0000 00000007 ffff"))
        while plain.recv(100):
            pass  # a TLS alert, then the end
    assert certificate_of(node, authority) == "node"
    wait_until("the reason in the log", lambda: "the TLS handshake failed" in node.log.read_text())
    for one in hanging:
        one.close()


def test_only_nodes_with_a_certificate_can_talk_to_nodes(cluster: ProcessCluster, authority: Path) -> None:
    """Raft works: the other tests write with acks=all. Here others try."""
    ca, certificate, key = (path.read_bytes() for path in (authority, *make_certificate(authority, "other")))
    stranger = make_authority(authority.parent / "strangers")
    strange_certificate, strange_key = (path.read_bytes() for path in make_certificate(stranger, "stranger"))

    def responds(credentials: grpc.ChannelCredentials | None) -> bool:
        address = f"127.0.0.1:{cluster.nodes[1].raft}"
        with grpc.secure_channel(address, credentials) if credentials is not None else grpc.insecure_channel(address) as channel:
            try:
                return HealthStub(channel).Check(HealthCheckRequest(), timeout=5).status == HealthCheckResponse.SERVING
            except grpc.RpcError as error:
                assert error.code() == grpc.StatusCode.UNAVAILABLE, error  # type: ignore[attr-defined]
                return False

    assert responds(grpc.ssl_channel_credentials(ca, key, certificate))
    assert not responds(None)
    assert not responds(grpc.ssl_channel_credentials(ca))
    assert not responds(grpc.ssl_channel_credentials(ca, strange_key, strange_certificate))


@pytest.mark.slow
def test_client_certificates_and_new_certificates_without_a_restart(tmp_path: Path) -> None:
    authority = make_authority(tmp_path)
    client, own = make_certificate(authority, "client"), make_certificate(authority, "before")
    environment = {
        "CHRONIK_KAFKA_TLS_CERT_FILE": str(own[0]),
        "CHRONIK_KAFKA_TLS_KEY_FILE": str(own[1]),
        "CHRONIK_KAFKA_TLS_CLIENT_CA_FILE": str(authority),
    }
    with ProcessCluster(tmp_path / "nodes", 1, environment) as cluster:
        node = cluster.nodes[1]
        with pytest.raises(InvalidStatus) as live, feed(node):
            pass
        assert b"set kafka_tls.live_ca_file" in live.value.response.body
        assert certificate_of(node, authority, client) == "before"
        with pytest.raises(OSError, match=r"certificate required|reset|Broken pipe|EOF|no answer"):
            certificate_of(node, authority)
        stranger = make_certificate(make_authority(tmp_path / "other"), "stranger")
        with pytest.raises(OSError, match=r"unknown ca|decrypt error|reset|Broken pipe|EOF|no answer"):
            certificate_of(node, authority, stranger)
        after = make_certificate(authority, "after")
        own[0].write_bytes(after[0].read_bytes())  # its key follows later
        wait_until("the invalid pair to be noticed", lambda: "still get the old certificate" in node.log.read_text())
        assert certificate_of(node, authority, client) == "before"
        own[1].write_bytes(after[1].read_bytes())
        wait_until("the new certificate", lambda: certificate_of(node, authority, client) == "after")
        assert cluster.surprises() == []


def test_a_node_with_wrong_files_does_not_start(tmp_path: Path) -> None:
    node = ProcessCluster(tmp_path, 1, {"CHRONIK_KAFKA_TLS_CERT_FILE": str(tmp_path / "missing.pem")}).nodes[1]
    node.start()
    try:
        assert node.process is not None and node.process.wait(60) == 2
        assert "missing.pem: No such file or directory" in node.log_tail()
    finally:
        node.kill()
