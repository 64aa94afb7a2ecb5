"""Declared keys reach the resolved configuration, and that reaches the workers."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from broker.config import NodeConfig
from cli import workers
from cli.config import ConfigError, load, node_config
from cli.config.handover import from_variables, to_variables
from cli.config.inputs import Inputs
from cli.config.keys import DECLARED, KEYS
from cli.worker_directories import has_workers

NAMED = {"listeners": "SSL://:9094,PLAINTEXT://:9092"}


@pytest.fixture
def default_file(tmp_path, monkeypatch):
    for module in ("loading", "resolve", "handover"):
        monkeypatch.setattr(f"cli.config.{module}.DEFAULT_FILE", tmp_path / "chronik.toml")
    return tmp_path / "chronik.toml"


def test_each_key_is_declared_once_in_a_class_that_the_node_gets():
    config = node_config(load({}, {}, None))
    owners = {Inputs, NodeConfig, *(type(getattr(config, name)) for name in NodeConfig.__slots__)}
    assert {owner for owner, keys in DECLARED.items() if keys} <= owners
    assert sum(map(len, DECLARED.values())) == len(KEYS)


def test_long_and_odd_values_arrive_and_no_secret_is_on_the_command_line():
    config = node_config(load({"admin.token": "hunter2", "kafka_setup": True}, {}, None, NAMED))
    config = replace(config, data_dir=Path("/caf\udce9"), kafka={"ssl.truststore.certificates": "ä\n" * 150_000})
    assert from_variables(to_variables(config)) == config
    plan = workers.plans(config, 1)[0]
    assert max(map(len, plan.environment.values())) < 128 * 1024
    assert "hunter2" not in str([plan.command, config])


def test_a_worker_without_a_supervisor_is_refused():
    with pytest.raises(ConfigError, match="restart the supervisor"):
        from_variables({})


def test_a_worker_understands_every_field_that_an_earlier_supervisor_sends():
    """A renamed field would silently get its default. Only add to the recorded file."""

    def known(sent, got):
        if isinstance(sent, dict):
            return {name: known(value, got[name]) for name, value in sent.items()}
        return list(map(known, sent, got)) if isinstance(sent, list) else got

    text = Path(__file__).with_name("handed_over.json").read_text()
    (again,) = to_variables(from_variables({"CHRONIK_RESOLVED_000000000": text})).values()
    assert known(json.loads(text), json.loads(again)) == json.loads(text)


def test_the_variables_of_an_older_supervisor_make_a_worker():
    env = {"CHRONIK_CLUSTER_WORKER": "1", "CHRONIK_ADMIN_SOCKET": "/1.sock", "CHRONIK_SHARED_PORT": "9000", "CHRONIK_AUDIT_FILE": "/a.log"}
    config = node_config(load({}, env | {"KAFKA_NODE_ID": "7"}, None))
    assert (config.worker, config.node_id, config.audit.file, config.listeners[0].shared_port) == (1, 65_537, "/a-worker1.log", 9000)


def test_shared_port_makes_neither_a_worker_nor_a_supervisor(tmp_path):
    settings = load({"shared_port": 9000, "workers.count": 2, "data_dir": str(tmp_path)}, {}, None)
    config = node_config(settings)
    assert (config.worker, has_workers(config), config.listeners[0].shared_port) == (None, False, 9000)
    assert "workers.count has no effect" in settings.warnings[0]


@pytest.mark.parametrize("kafka", [{}, NAMED])
def test_a_restart_applies_keys_that_are_added_or_changed_in_the_default_file(default_file, kafka):
    default_file.write_text('kafka_setup = true\nlog = "warn"\naudit.file = "/a.log"')
    environment = workers.plans(node_config(load({}, {}, default_file, kafka)), 2)[1].environment
    before = from_variables(environment)
    default_file.write_text('log = "debug"\ndata_dir = "/other"\nkafka_port = 1\nadmin.token = "new"\nkafka."num.partitions" = 3')
    after = from_variables(environment)
    after = replace(after, storage=replace(after.storage, given_snapshot_dir=""))
    assert after == replace(before, log="debug", admin=replace(before.admin, token="new"), kafka={**before.kafka, "num.partitions": "3"})


def test_workers_do_not_read_the_file_of_another_node(default_file, tmp_path):
    default_file.write_text("admin.authentication = false")
    (own := tmp_path / "own.toml").write_text("")
    assert all(from_variables(plan.environment).admin.authentication for plan in workers.plans(node_config(load({}, {}, own)), 2))
