"""KAFKA_CREATE_TOPICS in the configuration. tests/integration/commands/test_standins.py has a node that creates them."""

import random

import pytest

from cli.config import ConfigError, load, node_config


def topics_of(folder, text, **more):
    settings = load({"data_dir": str(folder)}, {"KAFKA_CREATE_TOPICS": text, **more}, None)
    return node_config(settings).first_topics, settings.warnings


@pytest.mark.parametrize("separator", [",", ", ", "\n", ";"])
def test_written_topics_are_read_back(separator, tmp_path):
    chance = random.Random(separator)
    for _ in range(10):
        names = chance.sample(["a", "b.c", "d-1", "compact", "delete_x"], chance.randint(1, 5))
        topics = tuple((name, chance.randint(1, 99), chance.randint(1, 3), chance.choice(["", "compact", "compact,delete"])) for name in names)
        text = separator.join(":".join(map(str, topic)).rstrip(":") for topic in topics)
        assert topics_of(tmp_path, text, **({"KAFKA_CREATE_TOPICS_SEPARATOR": ";"} if separator == ";" else {})) == (topics, [])


@pytest.mark.parametrize("text", ["a", "a:0:1", "a:1:1:kompakt", "a/b:1:1", "a:1:1;b:1:1"])
def test_a_mistake_stops_the_start(text, tmp_path):
    with pytest.raises(ConfigError, match="KAFKA_CREATE_TOPICS"):
        topics_of(tmp_path, text)


def test_without_kafka_setup_nothing_is_created(tmp_path):
    topics, (warning,) = topics_of(tmp_path, "a:1:1", CHRONIK_KAFKA_SETUP="false")
    assert topics == () and "KAFKA_CREATE_TOPICS: ignored" in warning
