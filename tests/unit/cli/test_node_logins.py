"""Kafka's SASL between brokers becomes the login of the Raft port."""

import pytest

from broker.config import Peers
from chronik._kafka.security.jaas import PLAIN_MODULE
from cli import workers
from cli.config import ConfigError, load, node_config
from cli.config.handover import from_variables
from cli.config.render import toml_lines

SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
ENTRY = "listener.name.inside.plain.sasl.jaas.config"
CLUSTER = {
    "node.id": "1",
    "controller.quorum.voters": "1@a:9093,2@b:9093",
    "listeners": "INSIDE://:9092,CONTROLLER://:9093",
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "INSIDE",
    "listener.security.protocol.map": "INSIDE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
}
BOTH = {"listener.security.protocol.map": "INSIDE:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT", "sasl.mechanism.controller.protocol": "SCRAM-SHA-512"}
USERS = f'{PLAIN_MODULE} required username="one" password="hush1" user_one="hush1" user_two="hush2" user_ann="hush3";'


@pytest.fixture
def loaded(tmp_path):
    return lambda more, env={}: load({"kafka_setup": True, "data_dir": str(tmp_path / "data")}, env, None, CLUSTER | more)


@pytest.mark.parametrize("acls", [{}, {"authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer"}])
def test_only_the_own_user_and_super_users_are_nodes(loaded, acls):
    settings = loaded({ENTRY: USERS, "super.users": "User:two; User:other"} | acls)
    config = node_config(settings)
    assert config.network.peers == Peers("one", "hush1", {"one": "hush1", "two": "hush2"})
    assert from_variables(workers.plans(config, 2)[1].environment).network == config.network
    assert "hush" not in str([settings, config, *toml_lines(settings, True)])
    assert "sasl.mechanism" not in str(settings.warnings)


def test_the_login_of_the_controller_listener_comes_first(loaded, tmp_path):
    path = tmp_path / "jaas.conf"
    path.write_text(f'KafkaServer {{ {USERS} {SCRAM_MODULE} required username="raft" password="${{own}}"; }};')
    env = {"KAFKA_OPTS": f"-Down=hush4 -Djava.security.auth.login.config={path}"}
    assert loaded({}, env).peers == Peers("one", "hush1", {"one": "hush1"})
    assert loaded(BOTH, env).peers == Peers("raft", "hush4", {"raft": "hush4"})


@pytest.mark.parametrize("name", ["sasl.jaas.config", "listener.name.inside.sasl.jaas.config"])
def test_an_entry_that_kafka_ignores_makes_no_node_and_does_not_hide_the_file(loaded, tmp_path, name):
    (tmp_path / "jaas.conf").write_text(f"KafkaServer {{ {USERS} }};")
    stray = {name: f'{PLAIN_MODULE} required username="ann" password="hush3" user_old="hush5";'}
    settings = loaded(stray, {"KAFKA_OPTS": f"-Djava.security.auth.login.config={tmp_path}/jaas.conf"})
    assert (settings.peers.passwords, set(settings.listeners[0].plain_users)) == ({"one": "hush1"}, {"one", "two", "ann"})
    with pytest.raises(ConfigError, match="has no login"):
        loaded(stray)
    alone = loaded(stray | {"controller.quorum.voters": "1@a:9093"})
    assert (alone.peers, alone.listeners[0].plain_users) == (None, {"old": "hush5"})


def test_names_in_certificates_are_not_judged_without_the_class_that_builds_them(loaded):
    stores = {"ssl.keystore.location": "a.pem", "ssl.truststore.location": "ca.pem", "ssl.client.auth": "required"}
    more = {"listener.security.protocol.map": "INSIDE:SSL,CONTROLLER:SSL", "authorizer.class.name": "StandardAuthorizer"}
    with pytest.raises(ConfigError, match=r"cannot protect the Raft port.*principal\.builder\.class"):
        loaded(stores | more | {"listener.name.controller.principal.builder.class": "com.example.Spiffe"})


def test_the_variables_of_bitnami(loaded):
    env = {"KAFKA_INTER_BROKER_USER": "a", "KAFKA_INTER_BROKER_PASSWORD": "b", "KAFKA_CONTROLLER_USER": "c", "KAFKA_CONTROLLER_PASSWORD": "d"}
    env["KAFKA_OPTS"] = "-Djava.security.auth.login.config=/opt/bitnami/kafka/config/kafka_jaas.conf"  # the image would write it
    assert [loaded(more, env).peers.passwords for more in ({}, BOTH)] == [{"a": "b"}, {"c": "d"}]


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        ({}, "has no login"),
        ({ENTRY: f'{PLAIN_MODULE} required user_one="hush";'}, "has no login"),
        ({ENTRY: f'{PLAIN_MODULE} required username="one" password="${{env:X}}";'}, "placeholder"),
        ({ENTRY: USERS, "sasl.mechanism.inter.broker.protocol": "OAUTHBEARER"}, "nodes log in only with"),
        ({ENTRY: USERS, "listener.name.inside.plain.sasl.server.callback.handler.class": "com.example.Own"}, "Java class"),
        ({ENTRY: USERS, "listener.security.protocol.map": "INSIDE:SASL_SSL,CONTROLLER:PLAINTEXT"}, "no certificate"),
    ],
)
def test_a_login_that_cannot_act_stops_the_start(loaded, more, reason):
    with pytest.raises(ConfigError, match=reason):
        loaded(more)
