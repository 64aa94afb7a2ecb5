"""The stand-ins for Kafka's commands, against a real node. confluent-kafka checks what they have done."""

import os
import shlex
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, TopicPartition

import chronik
from cli.standins import options
from cli.standins.main import main
from tests.support.processes import wait_until

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    """Of the open listener, and of that with logins. The node may not be there yet: the commands wait for it."""
    with ExitStack() as held:
        plain, secured, admin = (held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3))
    variables = {
        "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{plain},SASL_PLAINTEXT://127.0.0.1:{secured}",
        "KAFKA_SASL_ENABLED_MECHANISMS": "SCRAM-SHA-256,SCRAM-SHA-512",
        "KAFKA_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "KAFKA_SUPER_USERS": "User:ANONYMOUS",
        "KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
        "KAFKA_CREATE_TOPICS": "first.a:2:1:compact,first.b:1:3",
        "KAFKA_LOG_DIRS": str(tmp_path_factory.mktemp("data")),
    }
    with subprocess.Popen([*chronik.program(), "start", "--admin-host", "127.0.0.1", "--admin-port", str(admin)], env=os.environ | variables) as node:
        try:
            yield plain, secured
        finally:
            node.kill()


@pytest.fixture
def run(ports, capfd, monkeypatch, tmp_path):
    """Returns the standard output, or the error if `code` is 1."""

    def run(line, code=0, text="", port=ports[0]):
        (tmp_path / "input").write_bytes(text.encode())
        capfd.readouterr()
        with (tmp_path / "input").open() as given:
            monkeypatch.setattr(sys, "stdin", given)
            result = main([*shlex.split(line), "--bootstrap-server", f"PLAINTEXT://127.0.0.1:{port}"])
        output = capfd.readouterr()
        assert result == code, output
        return output.err if code else output.out

    return run


def test_health_checks(run, ports):
    assert run("cub kafka-ready 1 60") == ""
    assert "only 1 of 2 brokers" in run("cub kafka-ready 2 0", 1)
    assert run("kafka-broker-api-versions").startswith(f"127.0.0.1:{ports[0]} (id: 1 rack: null) -> (\n\tProduce(0): ")
    identity = run("/opt/kafka/bin/kafka-cluster.sh cluster-id").removeprefix("Cluster ID: ").strip()
    assert run("kafka-metadata-quorum describe --status").split()[:4] == ["ClusterId:", identity, "LeaderId:", "1"]


@pytest.mark.parametrize("line", ["kafka-topics --list", "kafka-broker-api-versions", "kafka-cluster cluster-id", "cub kafka-ready 1 0"])
def test_health_checks_fail_without_a_node(run, line, monkeypatch):
    monkeypatch.setattr(options.connect, "__defaults__", (0,))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert "no broker can be reached" in run(line, 1, port=closed.getsockname()[1])


def test_the_topics_of_the_variable_exist_if_there_are_nodes_for_them(run):
    assert run("kafka-topics --list --topic first.*") == "first.a\n"
    assert "PartitionCount: 2\tReplicationFactor: 1\tConfigs: cleanup.policy=compact\n" in run("kafka-topics --describe --topic first.a")


def test_topics(run):
    create = "kafka-topics --create --topic shop.a --partitions 2 --replication-factor 1 --config cleanup.policy=compact,delete"
    assert run(create) == "Created topic shop.a.\n"
    assert run(f"{create} --if-not-exists") == ""
    assert "TopicExistsException" in run(create, 1)
    assert "INVALID_REPLICATION_FACTOR" in run("kafka-topics --create --if-not-exists --topic shop.c --replication-factor 3", 1)
    run("kafka-topics --create -topic=shop.b")
    run("kafka-topics --alter --topic shop.a --partitions 3")
    heading, *partitions = run("kafka-topics --describe --topic shop.a").splitlines()
    assert heading.split("\t")[2:] == ["PartitionCount: 3", "ReplicationFactor: 1", "Configs: cleanup.policy=compact,delete"]
    assert partitions[0] == "\tTopic: shop.a\tPartition: 0\tLeader: 1\tReplicas: 1\tIsr: 1"
    assert run("kafka-topics --describe --under-replicated-partitions") == ""
    assert run("kafka-topics --list --topic shop.*") == "shop.a\nshop.b\n"
    run("kafka-topics --delete --topic shop.*")
    assert "does not exist" in run("kafka-topics --describe --topic shop.a", 1)
    assert run("kafka-topics --delete --topic shop.a --if-exists") == ""


def test_settings(run):
    run("kafka-topics --create --topic tuned --config segment.ms=700000")
    run("kafka-configs --alter --topic tuned --add-config 'cleanup.policy=[compact,delete],retention.ms=5' --delete-config segment.ms")
    described = run("kafka-configs --describe --entity-type topics --entity-name tuned")
    assert described == "Dynamic configs for topic tuned are:\n  cleanup.policy=compact,delete\n  retention.ms=5\n"
    run("kafka-configs --alter --entity-type brokers --entity-default --add-config message.max.bytes=2000000")
    assert "  message.max.bytes=2000000\n" in run("kafka-configs --describe --entity-type brokers --entity-default")


def test_records_and_groups(run, ports):
    keyed = "kafka-console-producer --topic lines --property parse.key=true --property key.separator=:"
    run(keyed, text="a:1\r\nb:ä:2")
    assert "no key separator" in run(keyed, 1, text="c:3\nd\ne:5\n")
    consumer = Consumer({"bootstrap.servers": f"127.0.0.1:{ports[0]}", "group.id": "readers", "enable.auto.commit": False})
    consumer.assign([TopicPartition("lines", 0, 0)])
    found = consumer.consume(3, 60)
    consumer.commit(found[0], asynchronous=False)
    consumer.close()
    assert [(one.key(), one.value().decode()) for one in found] == [(b"a", "1"), (b"b", "ä:2"), (b"c", "3")]
    assert run("kafka-console-consumer --topic lines --from-beginning --max-messages 2 --property print.key=true") == "a\t1\nb\tä:2\n"
    assert run("kafka-console-consumer --topic lines --timeout-ms 0") == ""
    assert run("kafka-consumer-groups --list") == "readers\n"
    assert run("kafka-consumer-groups --describe --group readers").splitlines()[2].split() == ["readers", "lines", "0", "1", "3", "2", "-"]


def test_users_and_acls(run, ports, tmp_path):
    def as_ann(line, password, code=0, **more):
        file = tmp_path / "client.properties"
        module = f'org.apache.kafka.common.security.scram.ScramLoginModule required username="ann" password="{password}";'
        file.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config={module}\n")
        return run(f"{line} --command-config {file}", code, port=ports[1], **more)

    run("kafka-configs --alter --user ann --add-config SCRAM-SHA-256=[iterations=8192,password=one],SCRAM-SHA-512=[password=two]")
    run("kafka-topics --create --topic own.a")
    assert "login of user ann" in as_ann("kafka-topics --list", "two", 1)
    assert as_ann("kafka-topics --list", "one") == ""
    run("kafka-acls --add --allow-principal User:ann --producer --topic own. --resource-pattern-type prefixed")
    wait_until("the right", lambda: as_ann("kafka-topics --list", "one") == "own.a\n")
    as_ann("kafka-console-producer --topic own.a", "one", text="x\n")
    assert "TOPIC_AUTHORIZATION_FAILED" in as_ann("kafka-console-consumer --topic own.a --from-beginning --max-messages 1", "one", 1)
    run("kafka-acls --add --deny-principal User:ann --operation Write --topic own.a")
    assert "TOPIC_AUTHORIZATION_FAILED" in as_ann("kafka-console-producer --topic own.a", "one", 1, text="x\n")
    assert "(principal=User:ann, host=*, operation=WRITE, permissionType=DENY)" in run("kafka-acls --list --topic own.a")


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("kafka-topics --list --zookeeper zookeeper:2181", "no ZooKeeper"),
        ("kafka-topics --create --topic a --replica-assignment 1:2", "does not support --replica-assignment"),
        ("kafka-topics --topic a", "give one of --list"),
        ("kafka-topics --delete", "needs --topic"),
        ("kafka-topics --create --topic a --topic b", "--topic takes one value"),
        ("kafka-configs --alter --user a --user b --add-config SCRAM-SHA-256=[password=hush]", "--user takes one value"),
        ("kafka-topics --alter --topic a --config a=b", "kafka-configs"),
        ("kafka-console-consumer --topic a --group g", "does not support --group"),
        ("kafka-console-producer --topic a --property parse.headers=true", "parse.headers"),
        ("kafka-configs --alter --user a --add-config producer_byte_rate=1", "chronik quota"),
        ("kafka-acls --remove --topic a", "does not support --remove"),
        ("kafka-acls --add --allow-principal User:a --deny-host 127.0.0.2 --topic a", "--deny-host needs"),
        ("kafka-storage format --add-scram=SCRAM-SHA-256=[name=a,password=hush]", "does not support --add-scram,"),
        ("kafka-reassign-partitions --list", "no stand-in"),
    ],
)
def test_what_is_not_supported_is_refused(run, line, named):
    assert named in (error := run(line, 1)) and "hush" not in error
