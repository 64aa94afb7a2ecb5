"""ACLs, with unmodified clients on real nodes. Each user has exactly the rights that it needs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from chronik._kafka.client.administration import acls
from chronik._kafka.client.administration.topics import ALL_BROKERS, change_settings
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.login import Login
from chronik._kafka.security.acls import AclFilter, Operation, Pattern, Permission, Resource
from chronik.testing import Cluster
from tests.integration.support.commands import PASSWORD, kraft_ctl
from tests.integration.support.feeds import ask, feed, receive
from tests.integration.support.nodes import wait_same
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster

pytestmark = pytest.mark.smoke

EVERY_ACL = AclFilter(Resource.ANY, None, Pattern.ANY, None, None, Operation.ANY, Permission.ANY)
USERS = ("admin", "ann", "bob", "tina", "carl")
ON = {"super.users": "User:admin", "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}


def login(cluster: Cluster, user: str) -> dict[str, Any]:
    return {
        "bootstrap.servers": cluster.bootstrap_servers,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": f"password of {user}",
    }


def wait_enforced(cluster: Cluster) -> None:
    """Wait until all nodes enforce the same ACLs. Clients do not retry after a refusal."""
    wait_same(cluster, Login("admin", "password of admin", "SCRAM-SHA-256"), lambda client: acls.find(client, EVERY_ACL))


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three nodes that enforce ACLs since their users exist."""
    with Cluster(nodes=3) as cluster:
        anybody = AdminClient({"bootstrap.servers": cluster.bootstrap_servers})
        for user in USERS:
            change = UserScramCredentialUpsertion(user, ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096), f"password of {user}".encode())
            anybody.alter_user_scram_credentials([change])[user].result(WAIT_S)
        for topic in ("orders", "bills", "secret"):
            anybody.create_topics([NewTopic(topic, 2, 3)])[topic].result(WAIT_S)
        with Client(parse_servers(cluster.bootstrap_servers)) as client:
            change_settings(client, "broker", ALL_BROKERS, ON)
        wait_enforced(cluster)
        yield cluster
        assert all("Traceback" not in cluster.log(node) for node in range(1, 4))


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> AdminClient:
    return AdminClient(login(cluster, "admin"))


def as_user(cluster: Cluster, *command: str, user: str = "admin") -> tuple[int, str]:
    """Run `kraft-ctl`, and wait until all nodes enforce what it has changed. Returns (exit code, output)."""
    done = kraft_ctl(cluster, *command, "--sasl-mechanism", "SCRAM-SHA-256", CHRONIKCTL_USER=user, CHRONIKCTL_PASSWORD=f"password of {user}")
    wait_enforced(cluster)
    return done.returncode, done.stdout + done.stderr


def produced(producer: Producer, topic: str) -> int:
    """The error of one record, 0 = none."""
    codes: list[int] = []
    try:
        producer.produce(topic, b"x", on_delivery=lambda error, _: codes.append(error.code() if error else 0))
    except KafkaException as error:  # librdkafka's thread has already got the topic's metadata
        return error.args[0].code()
    assert producer.flush(WAIT_S) == 0
    return codes[0]


def consumed(consumer: Consumer) -> bytes | int:
    """The next record, or the code of the error."""
    for _ in range(60):
        message = consumer.poll(1)
        if message is not None:
            return message.error().code() if message.error() else message.value()
    raise AssertionError("nothing in a minute")


def test_without_rights_nothing_is_visible(cluster: Cluster) -> None:
    assert as_user(cluster, "topic", "list", user="carl") == (0, "no topics\n")
    assert AdminClient({"bootstrap.servers": cluster.bootstrap_servers}).list_topics(timeout=WAIT_S).topics == {}
    carl = AdminClient(login(cluster, "carl"))
    with pytest.raises(KafkaException) as refused:
        carl.create_topics([NewTopic("mine", 1, 3)])["mine"].result(WAIT_S)
    assert refused.value.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_a_producer_and_a_consumer_with_the_least_rights(cluster: Cluster, admin: AdminClient) -> None:
    def allow(user: str, resource: ResourceType, name: str, operation: AclOperation) -> AclBinding:
        return AclBinding(resource, name, ResourcePatternType.LITERAL, f"User:{user}", "*", operation, AclPermissionType.ALLOW)

    needed = [
        allow("ann", ResourceType.TOPIC, "orders", AclOperation.WRITE),
        allow("bob", ResourceType.TOPIC, "orders", AclOperation.READ),
        allow("bob", ResourceType.GROUP, "billing", AclOperation.READ),
    ]
    for made in admin.create_acls(needed).values():
        made.result(WAIT_S)
    wait_enforced(cluster)
    everything = AclBindingFilter(ResourceType.ANY, None, ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY)
    assert set(admin.describe_acls(everything).result(WAIT_S)) == set(needed)

    producer = Producer(login(cluster, "ann") | {"enable.idempotence": True})
    assert produced(producer, "orders") == 0
    assert produced(producer, "secret") == KafkaError.TOPIC_AUTHORIZATION_FAILED
    consumer = Consumer(login(cluster, "bob") | {"group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    assert consumed(consumer) == b"x"
    consumer.commit(asynchronous=False)
    other = Consumer(login(cluster, "bob") | {"group.id": "other"})
    other.subscribe(["orders"])
    assert consumed(other) == KafkaError.GROUP_AUTHORIZATION_FAILED
    other.close()

    reads = AclBindingFilter(ResourceType.TOPIC, "orders", ResourcePatternType.MATCH, "User:bob", None, AclOperation.ANY, AclPermissionType.ANY)
    assert admin.delete_acls([reads])[reads].result(WAIT_S) == [needed[1]]

    def refused() -> bool:
        produced(producer, "orders")
        return consumed(consumer) == KafkaError.TOPIC_AUTHORIZATION_FAILED

    cluster.wait_for(refused, timeout=60)
    consumer.close()


def test_a_transaction_with_the_least_rights(cluster: Cluster) -> None:
    """From consumed records to new ones, with offsets, as Kafka Streams does it."""
    settings = login(cluster, "tina") | {"transactional.id": "billing-1", "transaction.timeout.ms": 20_000}
    with pytest.raises(KafkaException) as refused:
        Producer(settings).init_transactions(WAIT_S)
    assert refused.value.args[0].code() == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    for command in (
        ("tina", "--operation", "write", "--transactional-id", "billing-", "--prefix"),
        ("tina", "--operation", "write", "--topic", "bills"),
        ("tina", "--operation", "read", "--topic", "orders", "--group", "tina"),
        ("ann", "--producer", "--topic", "orders"),
    ):
        assert as_user(cluster, "acl", "add", *command)[0] == 0
    assert produced(Producer(login(cluster, "ann")), "orders") == 0
    consumer = Consumer(login(cluster, "tina") | {"group.id": "tina", "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe(["orders"])
    assert consumed(consumer) == b"x"
    producer = Producer(settings)
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    producer.produce("bills", b"bill")
    producer.send_offsets_to_transaction(consumer.position(consumer.assignment()), consumer.consumer_group_metadata(), WAIT_S)
    producer.commit_transaction(WAIT_S)
    assert any(one.offset > 0 for one in consumer.committed([TopicPartition("orders", number) for number in range(2)], WAIT_S))
    consumer.close()


def test_kafka_python_manages_acls(cluster: Cluster) -> None:
    from kafka.admin import (
        ACL,
        ACLFilter,
        ACLOperation,
        ACLPermissionType,
        ACLResourcePatternType,
        KafkaAdminClient,
        ResourcePattern,
        ResourcePatternFilter,
    )
    from kafka.admin import ResourceType as Kind

    options = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "SCRAM-SHA-256", "sasl_plain_username": "admin"}
    client = KafkaAdminClient(bootstrap_servers=cluster.bootstrap_servers.split(","), sasl_plain_password="password of admin", **options)
    one = ACL("User:carl", "*", ACLOperation.READ, ACLPermissionType.ALLOW, ResourcePattern(Kind.TOPIC, "python"))
    assert client.create_acls([one])["succeeded"] == [one]
    wait_enforced(cluster)
    wanted = ACLFilter(
        "User:carl", None, ACLOperation.ANY, ACLPermissionType.ANY, ResourcePatternFilter(Kind.TOPIC, "python", ACLResourcePatternType.ANY)
    )
    assert [one] == client.describe_acls(wanted)[0]
    client.delete_acls([wanted])
    wait_enforced(cluster)
    assert client.describe_acls(wanted)[0] == []
    client.close()


@pytest.mark.slow
def test_kraft_ctl_manages_acls(cluster: Cluster) -> None:
    code, text = as_user(cluster, "acl", "add", "carl", "--consumer", "--topic", "logs-", "--group", "carl", "--prefix")
    assert (code, "User:carl  allow       read       topic     logs-…" in text) == (0, True), text
    assert as_user(cluster, "acl", "add", "carl", "--operation", "all", "--topic", "logs-secret", "--deny")[0] == 0
    rows = json.loads(as_user(cluster, "acl", "list", "carl", "--topic", "logs-secret", "--format", "json")[1])
    assert {(row["permission"], row["operation"], row["pattern"]) for row in rows} == {
        ("allow", "read", "prefixed"),
        ("allow", "describe", "prefixed"),
        ("deny", "all", "literal"),
    }
    assert as_user(cluster, "acl", "remove", "carl", "--operation", "all", "--topic", "logs-secret", "--deny")[0] == 0
    assert as_user(cluster, "acl", "remove", "carl", "--operation", "all", "--topic", "logs-secret", "--deny")[0] == 4
    assert as_user(cluster, "acl", "remove", "carl", "--all", "--yes")[0] == 0
    assert as_user(cluster, "acl", "list", "carl")[1] == "no ACLs\n"
    assert as_user(cluster, "acl", "list", user="ann")[0] == 5, "only who may describe the cluster"


@pytest.mark.slow
def test_acls_outlive_a_restart(cluster: Cluster, admin: AdminClient) -> None:
    assert as_user(cluster, "acl", "add", "carl", "--operation", "describe", "--topic", "secret")[0] == 0
    cluster.restart()
    assert set(AdminClient(login(cluster, "carl")).list_topics(timeout=WAIT_S).topics) == {"secret"}


@pytest.mark.slow
def test_a_cluster_with_clients_can_change_without_an_interruption(tmp_path: Path) -> None:
    """The commands of docs/guides/acls.md."""
    with ProcessCluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        for user in ("admin", "ann"):
            assert kraft_ctl(cluster, "user", "create", user, text=PASSWORD).returncode == 0
        settings = {"bootstrap.servers": cluster.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
        producer = Producer(settings | {"sasl.username": "ann", "sasl.password": PASSWORD})

        def run(*command: str) -> None:
            done = kraft_ctl(cluster, *command, CHRONIKCTL_USER="admin", CHRONIKCTL_PASSWORD=PASSWORD)
            assert done.returncode == 0, done.stderr
            assert produced(producer, "orders") == 0

        switch = "authorizer.class.name=StandardAuthorizer"
        assert "names no existing user" in kraft_ctl(cluster, "config", "set", "broker", "all", switch).stderr
        run("config", "set", "broker", "all", "super.users=User:admin", "allow.everyone.if.no.acl.found=true", switch)
        run("acl", "add", "*", "--operation", "all", "--topic", "*", "--group", "*", "--transactional-id", "*", "--cluster")
        run("config", "unset", "broker", "all", "allow.everyone.if.no.acl.found")
        run("acl", "add", "ann", "--producer", "--topic", "orders")
        run("acl", "remove", "*", "--all", "--yes")
        assert produced(producer, "bills") == KafkaError.TOPIC_AUTHORIZATION_FAILED
        assert "ACLs do not allow User:ann from 127.0.0.1 to perform DESCRIBE on the topic 'bills'" in cluster.log_tails(100)
        assert "\nchronik_acl_denials_total 0" not in node.get("/metrics")[1]
        with feed(node) as live:
            assert ask(live, type="subscribe", topics=["orders"])["denied"]
            assert ask(live, type="login", user="ann", password=PASSWORD)["type"] == "logged_in"
            assert ask(live, type="produce", topic="orders", records=[{"value": "live"}])["type"] == "produced"
            assert ask(live, type="produce", topic="bills", records=[{}])["denied"]
            assert ask(live, type="subscribe", topics=["orders"], **{"from": "beginning"})["records"] == []
            assert receive(live)["denied"]  # ann may see the offsets, but not read
        assert cluster.surprises() == []
