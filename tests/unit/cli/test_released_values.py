"""Values that a release has accepted still configure a node.

`released_values.toml` was recorded with the loaders of 3d34bdca and c7e7c31e: choices, ends of ranges and zero, each by itself. Only add to it.
"""

import tomllib
from pathlib import Path

import pytest

from broker.partition.config import TopicConfig
from broker.settings.broker import ACL_SETTINGS
from broker.settings.live import static_settings
from cli.config import load, node_config
from raft.transport.snapshot import chunk_limit_bytes

RELEASED = tomllib.loads(Path(__file__).with_name("released_values.toml").read_text())


@pytest.mark.slow
def test_every_released_value_of_a_key_is_accepted():
    for name, values in RELEASED["keys"].items():
        for value in values:
            settings = load({name: value}, {}, None)
            node_config(settings)
            assert len(settings.warnings) <= 1, name
            if isinstance(value, int):
                assert (settings.values[name] != value) == bool(settings.warnings), name


@pytest.mark.slow
def test_every_released_value_of_a_kafka_setting_is_accepted():
    for name, values in RELEASED["kafka"].items():
        for value in values:
            typed = static_settings(node_config(load({}, {}, None, {name: value})))
            assert (name in typed.configured) != (name in ACL_SETTINGS)
            assert TopicConfig.parse({}, typed).retention_ms != 0


@pytest.mark.parametrize(
    ("name", "text", "value", "warning"),
    [
        ("sasl.enabled.mechanisms", "GSSAPI", ("SCRAM-SHA-256", "SCRAM-SHA-512"), "Clients must log in"),
        ("sasl.enabled.mechanisms", "GSSAPI,scram-sha-512", ("SCRAM-SHA-512",), "Clients must log in"),
        ("log.retention.hours", "0", -1, "kept for ever"),
        ("max.connections", "0", 0, "refuses all clients"),
        ("compression.gzip.level", "0", -1, "default"),
        ("connection.failed.authentication.delay.ms", "99999", 60_000, "too long"),
        ("unclean.leader.election.enable", "true", True, "never elected"),
    ],
)
def test_a_value_that_cannot_act_has_a_safe_result_and_one_warning(name, text, value, warning):
    settings = load({}, {}, None, {name: text})
    assert static_settings(node_config(settings))[name] == value
    assert [warning in line for line in settings.warnings] == [True]


def test_large_messages_and_chunks_are_limited_together():
    config = node_config(load({"cluster.network.max_message_size": 64 << 20, "cluster.raft.max_snapshot_chunk_size": 32 << 20}, {}, None))
    assert config.raft.max_snapshot_chunk_size_bytes < config.network.max_message_size_bytes == 16 << 20
    assert config.raft.max_snapshot_chunk_size_bytes <= chunk_limit_bytes()
