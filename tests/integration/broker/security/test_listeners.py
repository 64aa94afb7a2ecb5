"""Four listeners of one node, with unmodified clients."""

import json
import shutil
import ssl
import subprocess
from types import SimpleNamespace

import aiokafka
import kafka
import pytest
from confluent_kafka import Consumer, KafkaError

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from chronik._kafka.security.jaas import PLAIN_MODULE
from cli.config.sources import own_variable
from tests.integration.support.commands import kraft_ctl
from tests.integration.support.secured import context, write
from tests.support.certificates import expire, make_authority, make_certificate, make_pkcs12
from tests.support.processes import ProcessCluster, free_ports

PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
LOGINS = {"SASL_PLAINTEXT": Login("bob", "stored-hush", "SCRAM-SHA-512"), "SASL_SSL": Login("cat", "jaas-hush", "PLAIN")}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Ann, who has a certificate, is the super user. Bob, Cat and clients without a name may use one topic each."""
    folder = tmp_path_factory.mktemp("listeners")
    authority = make_authority(folder)
    for name in ("node", "Ann", "Eve", "Old", "no-rule"):
        make_certificate(authority, name)
    expire(authority, folder / "Old.pem")
    make_certificate(make_authority(folder, "other"), "Stranger")
    cluster = ProcessCluster(folder, 1)
    node = cluster.nodes[1]
    ports = dict(zip((*PROTOCOLS, "SSO"), (node.kafka, *free_ports(4)), strict=True))
    settings = {
        "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in ports.items()),
        "advertised.listeners": f"SSL://localhost:{ports['SSL']}",
        "listener.security.protocol.map": "SSO:SASL_SSL",
        "ssl.keystore.location": make_pkcs12(folder / "node.pem", "store-hush"),
        "ssl.keystore.password": "store-hush",
        "ssl.truststore.location": authority,
        "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": r"RULE:^CN=(\w+)$/$1/L",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512,PLAIN",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_cat="jaas-hush";',
        "listener.name.sso.sasl.enabled.mechanisms": "OAUTHBEARER",
        "offsets.topic.num.partitions": 1,
    }
    node.environment |= {"CHRONIK_KAFKA_SETUP": "true", **{own_variable(name): str(text) for name, text in settings.items()}}
    (folder / "both.pem").write_text((folder / "Ann.pem").read_text() + (folder / "Ann.key").read_text())
    with cluster:

        def as_ann(command):
            files = ("--tls-ca", str(authority), "--tls-cert", str(folder / "both.pem"))
            done = kraft_ctl(cluster, *command.split(), *files, CHRONIKCTL_BOOTSTRAP_SERVERS=f"localhost:{ports['SSL']}")
            assert done.returncode == 0, done.stderr

        assert kraft_ctl(cluster, "user", "create", "bob", text="stored-hush").returncode == 0
        as_ann("config set broker all super.users=User:ann authorizer.class.name=StandardAuthorizer")
        for user, topic in (("ANONYMOUS", "PLAINTEXT"), ("bob", "SASL_PLAINTEXT"), ("cat", "SASL_SSL")):
            as_ann(f"acl add {user} --operation all --topic {topic} --group {topic}")
        yield SimpleNamespace(folder=folder, ports=ports, node=node)
        assert cluster.surprises() == []
        assert "hush" not in cluster.log_tails(10_000)


def for_librdkafka(site, protocol, name="Ann"):
    found = {"bootstrap.servers": f"127.0.0.1:{site.ports[protocol]}", "security.protocol": protocol, "ssl.ca.location": f"{site.folder}/ca.pem"}
    if protocol == "SSL":
        found |= {"ssl.certificate.location": f"{site.folder}/{name}.pem", "ssl.key.location": f"{site.folder}/{name}.key"}
    if login := LOGINS.get(protocol):
        found |= {"sasl.mechanism": login.mechanism, "sasl.username": login.user, "sasl.password": login.password}
    return {**found, "broker.address.family": "v4"}


def brokers(site, listener, login=None, tls=None):
    with Connection("127.0.0.1", site.ports[listener], 60, access=Access(login, tls)) as connection:
        return [(one.host, one.port) for one in connection.ask(MetadataRequest(topics=[]), MetadataResponse).brokers]


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_clients_write_and_read(site, protocol):
    config, tls = for_librdkafka(site, protocol), context(site, "Ann" if protocol == "SSL" else "") if "SSL" in protocol else None
    options = {"bootstrap_servers": config["bootstrap.servers"], "security_protocol": protocol, "ssl_context": tls}
    if login := LOGINS.get(protocol):
        options |= {"sasl_mechanism": login.mechanism, "sasl_plain_username": login.user, "sasl_plain_password": login.password}
    assert brokers(site, protocol, login, tls) == [("localhost" if protocol == "SSL" else "127.0.0.1", site.ports[protocol])]
    assert write(config, protocol) == [None]
    async with aiokafka.AIOKafkaProducer(**options) as producer:
        await producer.send_and_wait(protocol, b"aiokafka")
    producer = kafka.KafkaProducer(**options)
    producer.send(protocol, b"kafka-python").get(60)
    producer.close()
    consumer = Consumer({**config, "group.id": protocol, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 10})
    consumer.subscribe([protocol])
    assert {one.value() for one in consumer.consume(3, 60)} == {b"confluent", b"aiokafka", b"kafka-python"}
    consumer.close()


@pytest.mark.skipif(shutil.which("kcat") is None, reason="kcat is not installed")
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_kcat(site, protocol):
    options = [f"-X{name}={text}" for name, text in for_librdkafka(site, protocol).items()]
    assert f":{site.ports[protocol]} (controller)" in subprocess.check_output(["kcat", "-L", "-m60", *options], text=True)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_acls_apply_to_the_user_of_each_listener(site, protocol):
    assert write(for_librdkafka(site, protocol, "Eve"), "SSL") == [KafkaError.TOPIC_AUTHORIZATION_FAILED]


@pytest.mark.parametrize("name", ["", "Old", "Stranger", "no-rule"])
def test_missing_expired_foreign_and_unmapped_certificates_are_refused(site, name):
    with pytest.raises((ssl.SSLError, ConnectionError)):
        brokers(site, "SSL", tls=context(site, name))


def test_logins_belong_to_their_listener(site):
    for user, password in (("cat", "wrong"), ("bob", "stored-hush")):
        with pytest.raises(RefusedError):
            brokers(site, "SASL_SSL", Login(user, password, "PLAIN"), context(site))
    with pytest.raises(RefusedError):
        brokers(site, "SASL_PLAINTEXT", LOGINS["SASL_SSL"])
    for listener, tls in (("SASL_PLAINTEXT", None), ("SASL_SSL", context(site, "Ann"))):
        with pytest.raises(ConnectionError):
            brokers(site, listener, tls=tls)


def test_a_closed_listener_is_reported_and_loopback_is_not_trusted(site):
    with pytest.raises(ConnectionRefusedError):
        brokers(site, "SSO")
    assert "checks signature" in json.loads(site.node.get("/admin/node/info")[1])["security_warnings"][0]
    for path in ("/health", "/health/ready"):
        status, body = site.node.get(path)
        assert status == 503 and "listener SSO" in body
    assert site.node.get("/admin/users")[0] in (401, 403)
