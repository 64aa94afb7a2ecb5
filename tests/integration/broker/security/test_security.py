"""Users, logins and TLS, with unmodified clients on real nodes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import (
    AdminClient,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from chronik._kafka.client.administration import users
from chronik._kafka.client.administration.topics import ALL_BROKERS, change_settings
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.login import Login
from chronik.testing import Cluster
from tests.integration.support.commands import PASSWORD, kraft_ctl
from tests.integration.support.feeds import ask, feed
from tests.integration.support.nodes import wait_same
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

MECHANISMS = {"SCRAM-SHA-256": ScramMechanism.SCRAM_SHA_256, "SCRAM-SHA-512": ScramMechanism.SCRAM_SHA_512}
ANN = Login("ann", PASSWORD)


def login(cluster: Cluster, user: str = "ann", password: str = PASSWORD, mechanism: str = "SCRAM-SHA-512") -> dict[str, Any]:
    return {
        "bootstrap.servers": cluster.bootstrap_servers,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": password,
    }


def set_password(admin: AdminClient, user: str, password: str = PASSWORD) -> None:
    changes = [UserScramCredentialUpsertion(user, ScramCredentialInfo(one, 4096), password.encode()) for one in MECHANISMS.values()]
    for change in changes:
        admin.alter_user_scram_credentials([change])[user].result(WAIT_S)


def require(cluster: Cluster, mechanisms: str) -> None:
    """For the whole cluster, while it runs."""
    with Client(parse_servers(cluster.bootstrap_servers)) as client:
        change_settings(client, "broker", ALL_BROKERS, {"sasl.enabled.mechanisms": mechanisms})


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three nodes that were open until they had their first user."""
    with Cluster(nodes=3) as cluster:
        anybody = AdminClient({"bootstrap.servers": cluster.bootstrap_servers})
        set_password(anybody, "ann")
        wait_same(cluster, ANN, users.find)
        require(cluster, "SCRAM-SHA-256,SCRAM-SHA-512,PLAIN")
        yield cluster
        for node in range(1, 4):
            assert "Traceback" not in cluster.log(node)
            assert PASSWORD not in cluster.log(node)


@pytest.mark.slow
def test_the_first_user_of_a_cluster_that_was_never_open(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 1, {"CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512"}) as cluster:
        assert "no users" in kraft_ctl(cluster, "user", "list").stdout
        created = kraft_ctl(cluster, "user", "create", "ann", text=PASSWORD + "\n")
        assert (created.stdout, created.stderr) == ("created user ann\n", "")
        assert "there is a user ann" in kraft_ctl(cluster, "user", "create", "ann", text="other").stderr
        assert "no password was given" in kraft_ctl(cluster, "user", "create", "bob").stderr
        assert kraft_ctl(cluster, "topic", "create", "t", "--user", "ann", CHRONIKCTL_PASSWORD=PASSWORD).returncode == 0
        assert kraft_ctl(cluster, "topic", "list", CHRONIKCTL_USER="ann", CHRONIKCTL_PASSWORD=PASSWORD).stdout.splitlines()[1].split()[0] == "t"
        wrong = kraft_ctl(cluster, "topic", "list", "--user", "ann", CHRONIKCTL_PASSWORD="wrong")
        assert (wrong.returncode, "login of user ann" in wrong.stderr) == (5, True)
        assert "set CHRONIKCTL_PASSWORD" in kraft_ctl(cluster, "topic", "list", "--user", "ann").stderr
        other = kraft_ctl(cluster, "topic", "list", "--user", "ann", "--sasl-mechanism", "PLAIN", CHRONIKCTL_PASSWORD=PASSWORD)
        assert "accepts SCRAM-SHA-512" in other.stderr
        anybody = kraft_ctl(cluster, "topic", "list", "--timeout", "0.5")
        assert (anybody.returncode, "--user" in anybody.stderr) == (3, True)
        node = cluster.nodes[1]
        assert json.loads(node.get("/admin/node/info")[1])["security_protocol"] == "SASL_PLAINTEXT"
        assert 'chronik_logins_total{result="failure"} 1' in node.get("/metrics")[1]
        with feed(node) as live:
            assert ask(live, type="login", user="ann", password="wrong")["denied"]
            assert "needs a login" in ask(live, type="subscribe", topics=["any"])["message"]
            assert ask(live, type="login", user="ann", password=PASSWORD)["type"] == "logged_in"
        assert kraft_ctl(cluster, "user", "set-password", "ann", text="new").returncode == 0
        assert kraft_ctl(cluster, "topic", "list", "--user", "ann", CHRONIKCTL_PASSWORD="new").returncode == 0
        assert kraft_ctl(cluster, "user", "delete", "ann", "--yes").stdout == "deleted user ann\n"
        assert kraft_ctl(cluster, "user", "delete", "ann", "--yes").returncode == 4
        assert kraft_ctl(cluster, "topic", "list", "--user", "ann", CHRONIKCTL_PASSWORD="new").returncode == 5
        assert cluster.surprises() == []
        assert PASSWORD not in cluster.log_tails(10_000)


@pytest.mark.slow
def test_clients_log_in_again_while_they_work(tmp_path: Path) -> None:
    """KIP-368: on the same connections, without a failed request."""
    environment = {"CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512", "CHRONIK_KAFKA__CONNECTIONS_MAX_REAUTH_MS": "1500"}
    with ProcessCluster(tmp_path, 1, environment) as cluster:
        assert kraft_ctl(cluster, "user", "create", "ann", text=PASSWORD).returncode == 0
        failed: list[object] = []
        settings = {"bootstrap.servers": cluster.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
        producer = Producer(settings | {"sasl.username": "ann", "sasl.password": PASSWORD, "error_cb": failed.append})

        def logins() -> int:
            producer.produce("t", b"x", on_delivery=lambda error, _: failed.append(error) if error else None)
            producer.poll(0.01)
            lines = cluster.nodes[1].get("/metrics")[1].splitlines()
            opened = next(int(float(line.split()[1])) for line in lines if line.startswith("chronik_connections_opened_total"))
            return next(int(float(line.split()[1])) for line in lines if line.startswith('chronik_logins_total{result="success"')) - opened

        wait_until("three more logins than connections", lambda: logins() >= 3)
        assert producer.flush(WAIT_S) == 0
        assert failed == []


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> AdminClient:
    return AdminClient(login(cluster))


def refusal(settings: dict[str, Any]) -> KafkaError:
    """Why a client cannot log in."""
    errors: list[KafkaError] = []
    client = Producer(settings | {"error_cb": errors.append})
    for _ in range(300):
        client.poll(0.1)
        if errors:
            return errors[0]
    raise AssertionError("no error")


@pytest.mark.parametrize("mechanism", [*MECHANISMS, "PLAIN"])
def test_confluent_kafka_logs_in(cluster: Cluster, admin: AdminClient, mechanism: str) -> None:
    topic = f"confluent-{mechanism}"
    admin.create_topics([NewTopic(topic, 3, 3)])[topic].result(WAIT_S)
    wait_same(cluster, ANN, lambda client: client.topic(topic).name)
    producer = Producer(login(cluster, mechanism=mechanism))
    for number in range(30):
        producer.produce(topic, str(number))
    assert producer.flush(WAIT_S) == 0
    consumer = Consumer(login(cluster, mechanism=mechanism) | {"group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    found: set[bytes] = set()
    while len(found) < 30:
        message = consumer.poll(WAIT_S)
        assert message is not None and message.error() is None
        found.add(message.value())
    consumer.close()


@pytest.mark.parametrize("mechanism", [*MECHANISMS, "PLAIN"])
def test_kafka_python_logs_in(cluster: Cluster, mechanism: str) -> None:
    from kafka import KafkaProducer

    options = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": mechanism, "sasl_plain_username": "ann", "sasl_plain_password": PASSWORD}
    producer = KafkaProducer(bootstrap_servers=cluster.bootstrap_servers.split(","), **options)
    assert producer.send("python", b"x").get(WAIT_S).offset >= 0
    producer.close()


@pytest.mark.parametrize("mechanism", [*MECHANISMS, "PLAIN"])
def test_aiokafka_logs_in(cluster: Cluster, mechanism: str) -> None:
    from aiokafka import AIOKafkaProducer

    async def send() -> int:
        options = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": mechanism, "sasl_plain_username": "ann", "sasl_plain_password": PASSWORD}
        async with AIOKafkaProducer(bootstrap_servers=cluster.bootstrap_servers, **options) as producer:
            found = await producer.send_and_wait("aio", b"x")
            return int(found.offset)

    assert asyncio.run(send()) >= 0


@pytest.mark.parametrize("mechanism", [*MECHANISMS, "PLAIN"])
@pytest.mark.parametrize(("user", "password"), [("ann", "wrong"), ("nobody", PASSWORD)])
def test_a_wrong_password_is_refused(cluster: Cluster, mechanism: str, user: str, password: str) -> None:
    assert refusal(login(cluster, user, password, mechanism)).code() == KafkaError._AUTHENTICATION


def test_without_a_login_nothing_works(cluster: Cluster) -> None:
    with pytest.raises(KafkaException):
        AdminClient({"bootstrap.servers": cluster.bootstrap_servers}).list_topics(timeout=2)
    cluster.wait_for(lambda: "it has sent Metadata, but must log in first" in "".join(map(cluster.log, (1, 2, 3))))


def test_users_are_described_and_lose_their_access_when_they_are_deleted(cluster: Cluster, admin: AdminClient) -> None:
    set_password(admin, "bob")
    wait_same(cluster, ANN, users.find)
    bob = AdminClient(login(cluster, "bob"))
    assert bob.list_topics(timeout=WAIT_S).brokers.keys() == {1, 2, 3}
    found = bob.describe_user_scram_credentials(["bob"])["bob"].result(WAIT_S)
    assert {(one.mechanism, one.iterations) for one in found.scram_credential_infos} == {(one, 4096) for one in MECHANISMS.values()}
    assert set(admin.describe_user_scram_credentials().result(WAIT_S)) == {"ann", "bob"}
    for mechanism in MECHANISMS.values():
        admin.alter_user_scram_credentials([UserScramCredentialDeletion("bob", mechanism)])["bob"].result(WAIT_S)

    def refused() -> bool:
        try:
            bob.list_topics(timeout=1)
        except KafkaException:
            return True
        return False

    cluster.wait_for(refused)  # a moment later on the other nodes
    wait_same(cluster, ANN, users.find)
    assert refusal(login(cluster, "bob")).code() == KafkaError._AUTHENTICATION


def test_users_and_the_setting_outlive_a_restart(cluster: Cluster) -> None:
    cluster.restart()
    assert AdminClient(login(cluster)).list_topics(timeout=WAIT_S).brokers.keys() == {1, 2, 3}
    with pytest.raises(KafkaException):
        AdminClient({"bootstrap.servers": cluster.bootstrap_servers}).list_topics(timeout=2)
