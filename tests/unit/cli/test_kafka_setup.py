"""server.properties and KAFKA_* variables as the configuration of a node."""

from pathlib import Path

import pytest

from broker.settings.live import static_settings
from cli import workers
from cli.config import ConfigError, kafka_directories, kafka_variables, load, node_config, resolve
from cli.config.handover import from_variables
from cli.config.kafka_settings import is_kafka_setting
from cli.config.keys import NODE_TLS_KEYS
from cli.config.render import toml_lines
from cli.dev import node_environment
from cli.preflight import check_machine

NODE = "node.id=2\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9193\ncontroller.listener.names=CONTROLLER\n"
VOTERS = "controller.quorum.voters=1@a:9193,2@b:9193,3@c:9193\n"
SECURED = "listener.security.protocol.map=CONTROLLER:SASL_SSL\n"
MOVING = {"node.id": "7", "log.dirs": "other", "listeners": "PLAINTEXT://:7000", "authorizer.class.name": "StandardAuthorizer"}


@pytest.fixture(autouse=True)
def empty_machine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(resolve, "SYSTEM_DATA_DIR", tmp_path / "no" / "system")


def read(text, env=None, flags=None, name="server.properties", encoding="utf-8"):
    Path(name).write_text(text, encoding)
    return load(flags or {}, env or {}, Path(name))


def touch(name):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).touch()


def test_every_setting_of_kafka_is_known():
    """The file has the names in KafkaConfig.configDef() of Kafka 4.4.0."""
    names = Path(__file__).with_name("kafka_4.4_settings.txt").read_text().split()
    names += ["zookeeper.connection.timeout.ms", "log.message.format.version", "reserved.broker.max.id", "offsets.commit.required.acks"]
    assert len(names) > 350
    assert [name for name in names if not is_kafka_setting(name)] == []


def test_id_directory_and_seeds_come_from_the_file(tmp_path):
    node = node_config(read(NODE + VOTERS + "log.dirs=logs\nadmin_port=8181", name="kafka.conf"))
    assert (node.node_id, node.data_dir, node.admin_port) == (2, tmp_path / "logs", 8181)
    assert (node.cluster_enabled, node.raft_port, node.advertised_raft_address, len(node.seeds)) == (True, 9193, "b:9193", 3)


def test_a_broker_that_is_no_voter_is_reached_at_its_advertised_host():
    node = node_config(read(VOTERS + "process.roles=broker\nbroker.id=4\nadvertised.listeners=PLAINTEXT://d:9092"))
    assert (node.node_id, node.advertised_raft_address) == (4, "d:9093")


@pytest.mark.parametrize(
    ("servers", "seeds", "address"),
    [
        ("localhost:9193", "", "b:9193"),
        ("a:9193", "?@a:9193", "b:9193"),
        ("a:9193, b:9193,c:9193,a:9193", "?@a:9193 2@b:9193 ?@c:9193", "b:9193"),
    ],
)
def test_a_dynamic_quorum_has_seeds_without_ids(servers, seeds, address):
    node = node_config(read(NODE + f"advertised.listeners=CONTROLLER://b:9193\ncontroller.quorum.bootstrap.servers={servers}"))
    assert (" ".join(map(str, node.seeds)), node.advertised_raft_address) == (seeds, address)


def test_a_host_that_all_nodes_advertise_to_clients_makes_none_a_cluster_of_its_own():
    lines = "advertised.listeners=PLAINTEXT://all:30002,CONTROLLER://b:9193\ncontroller.quorum.bootstrap.servers=all:9193"
    assert list(map(str, node_config(read(NODE + lines)).seeds)) == ["?@all:9193"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "latin-1"])
def test_encodings(encoding):
    assert read("broker.rack=Zü\\\r\n  rich \r\n", encoding=encoding).kafka == {"broker.rack": "Zürich"}


def test_precedence():
    env = {}
    for number, prefix in enumerate(["KAFKA_", "KAFKA_CFG_", "CHRONIK_KAFKA__"], 2):
        env[prefix + "NUM_PARTITIONS"] = str(number)
        assert read("num.partitions=invalid", env).kafka == {"num.partitions": str(number)}
    env = {"KAFKA_NODE_ID": "6", "KAFKA_LOG_RETENTION_MS": "1"}
    node = node_config(read('cluster.node_id=5\n[kafka]\n"log.retention.hours"=9', env, name="chronik.toml"))
    assert (node.node_id, static_settings(node)["log.retention.ms"]) == (5, None)


def test_dev_ignores_the_variables():
    assert node_environment({"KAFKA_NODE_ID": "3", "HOME": "/"}) == {"HOME": "/"}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("process.roles=controller", "every node is also a broker"),
        ("node.id=1\nbroker.id=2", "differ"),
        ("node.id=70000", "to 65535 .node.id in server.properties line 1"),
        ("\nnum.partitions=3 # three", "line 2"),
        ("authorizer.class.name=com.example.Own", "cannot be enforced"),
        ("config.providers=env\nsuper.users=${env:ADMINS}", "not implemented"),
        (NODE + "controller.quorum.bootstrap.servers=a:9193,b", "seed_nodes entry"),
        (NODE + VOTERS + SECURED, "listener CONTROLLER is secured"),
        (NODE + VOTERS + "security.inter.broker.protocol=SSL", "listener SSL is secured"),
        ("bootstrap.servers=a:1", "no setting of a Kafka broker"),
    ],
)
def test_refusals(text, reason):
    with pytest.raises(ConfigError, match=reason):
        read(text)


def test_a_secured_controller_listener_has_tls_or_stays_closed():
    assert node_config(read(NODE + VOTERS + SECURED, flags=dict.fromkeys(NODE_TLS_KEYS, "x.pem"))).network.tls
    alone = read(NODE + SECURED + "controller.quorum.voters=2@b:9193")
    assert not node_config(alone).cluster_enabled
    assert "Raft port stays closed" in str(alone.warnings)


def test_a_node_of_an_earlier_release_stays_as_it_is():
    touch("chronik-data/node.json")
    env = {"KAFKA_" + name.upper().replace(".", "_"): text for name, text in MOVING.items()} | {"KAFKA_LOG_RETENTION_MS": "1"}
    settings, before = load({}, env, None, MOVING), load({}, {}, None)
    assert settings.values == before.values
    assert static_settings(node_config(settings)) == static_settings(node_config(before))
    assert "CHRONIK_KAFKA_SETUP=true" in settings.warnings[0]
    with pytest.raises(ConfigError, match="would start this node empty"):
        load({"kafka_setup": True}, env, None)


def test_protection_without_effect_is_not_described():
    given = {
        "ssl.client.auth": "required",
        "ssl.keystore.location": "a.p12",
        "listener.security.protocol.map": "PLAINTEXT:SSL",
        "security.inter.broker.protocol": "SSL",
        "create.topic.policy.class.name": "com.example.Own",
        "super.users": "User:ann",
    }
    assert static_settings(node_config(load({}, {}, None, given))) == static_settings(node_config(load({}, {}, None)))


def test_a_node_that_began_with_variables_keeps_them():
    touch("chronik-data/node.json")
    kafka_directories.mark(Path("chronik-data").absolute())
    assert node_config(load({}, {"KAFKA_NODE_ID": "7"}, None)).node_id == 7


def test_of_several_directories_the_one_with_data_is_used(tmp_path):
    touch("b/node.json")
    assert node_config(read("log.dirs=a, b")).data_dir == tmp_path / "b"
    touch("a/node.json")
    with pytest.raises(ConfigError, match="each hold the data"):
        read("log.dirs=a,b")


@pytest.mark.parametrize("name", ["meta.properties", "orders-0/00000000000000000000.log"])
def test_a_directory_of_kafka_is_refused(name):
    touch(f"b/{name}")
    with pytest.raises(ConfigError, match="logs of Apache Kafka"):
        check_machine(read("log.dirs=a,b"))


def test_secrets_are_not_shown(tmp_path, monkeypatch):
    monkeypatch.setattr(kafka_variables, "SECRETS", tmp_path)
    Path("key").write_text("'hunter2'\n")
    names = ["ssl.keystore.key", "listener.name.a.ssl.key.password", "listener.name.a.plain.sasl.jaas.config", "delegation.token.secret.key"]
    text = "".join(f"{name}=hunter2\n" for name in names) + 'password="hunter2";\nhunter2\nnum.partitons=3'
    settings = read(text, {"KAFKA_SSL_KEY_CREDENTIALS": "key", "KAFKA_CLIENT_PASSWORDS": "hunter2"})
    assert (settings.kafka | settings.only_in_kafka)["ssl.key.password"] == "'hunter2'"
    assert "hunter2" not in str([settings, node_config(settings), *toml_lines(settings, True)])
    assert "did you mean 'num.partitions'" in str(settings.warnings)


def test_workers_have_their_own_ids_and_the_same_authorizer(monkeypatch, tmp_path):
    monkeypatch.setenv("KAFKA_LOG_DIRS", "logs")
    settings = read(NODE + VOTERS + "authorizer.class.name=StandardAuthorizer", {"KAFKA_LOG_DIRS": "logs"})
    worker = from_variables(workers.plans(node_config(settings), 2)[1].environment)
    assert (worker.node_id, worker.data_dir, worker.kafka["authorizer.class.name"]) == (65_538, tmp_path / "logs-worker-1", "StandardAuthorizer")
