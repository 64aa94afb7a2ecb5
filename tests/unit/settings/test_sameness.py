"""Nodes with different configurations: what they publish, and which value counts."""

import random
from dataclasses import replace
from pathlib import Path

import pytest

from broker.config import AdminConfig, Issuer, RemoteConfig, single_node
from broker.partition.config import TopicConfig
from broker.settings import BROKER_SETTINGS
from broker.settings.inherited import INHERITED
from broker.settings.live import ALL_BROKERS, LiveSettings, static_settings
from broker.settings.published import DEFAULTS, HIDDEN, publish
from broker.settings.sameness import BACKUP_INTERVAL, BACKUP_KEEP, KEEPING, LISTENER_SECURITY, OWN, SAME
from cli.config.keys import KEYS
from tests.support.examples import examples

HOUR_MS = 3_600_000


def settings_of(node, kafka, **sections):
    config = replace(single_node(Path("data")), node_id=node, kafka=kafka, **sections)
    static = static_settings(config)
    return LiveSettings(static, node, publish(config, static))


def join(nodes, dynamic=None):
    for one in nodes:
        one.update(dynamic or {}, {other.node_id: other.published for other in nodes})
    return nodes


def cluster(*files, dynamic=None):
    return join([settings_of(node, kafka) for node, kafka in enumerate(files, 1)], dynamic)


def test_each_key_and_setting_declares_whether_it_must_be_the_same():
    declared = [*KEEPING, *SAME, *OWN]
    assert len(declared) == len(set(declared))
    assert set(declared) == {LISTENER_SECURITY, *KEYS, *(name for name, one in BROKER_SETTINGS.items() if one.acts)}, (
        "see broker/settings/sameness.py"
    )
    assert DEFAULTS.keys() == {*KEEPING, *SAME}, "`key_values` must find each such key"


def test_a_node_publishes_no_secret_and_nothing_of_its_machine():
    kafka = {"delegation.token.secret.key": "one secret", "ssl.key.password": "another", "broker.rack": "a", "num.partitions": "1"}
    remote = RemoteConfig("s3://bucket/a", access_key="id", secret_key="a third")
    issuer = Issuer("https://user:password@sso/keys", "sso", ("b", "a"))
    assert settings_of(1, kafka, admin=AdminConfig(port=1, token="a fourth"), remote=remote, issuer=issuer).published == {
        "admin.token": HIDDEN,
        "delegation.token.secret.key": HIDDEN,
        "num.partitions": "1",
        "oauth.audience": "a,b",
        "oauth.issuer": "sso",
        "remote.url": "s3://bucket/a",
    }


@pytest.mark.parametrize(
    ("name", "more", "less", "counts"),
    [
        ("log.retention.ms", "-1", "1000", -1),
        ("log.retention.bytes", "2000", "1000", 2000),
        ("log.local.retention.ms", "-2", "1000", -2),
        ("log.cleanup.policy", "compact", "compact,delete", ("compact",)),
        ("log.cleanup.policy", "compact", "delete", ()),
        ("log.cleaner.enable", "false", "true", False),
        ("log.cleaner.delete.retention.ms", "2000", "0", 2000),
        ("offsets.retention.minutes", "20000", "1", 20000),
        ("transactional.id.expiration.ms", "2000", "1000", 2000),
        ("transaction.partition.verification.enable", "true", "false", True),
        ("delete.topic.enable", "false", "true", False),
        ("chronik.retention.pause", "10-20", "", "10-20"),
        ("chronik.retention.pause", "10-20", "15-30", "10-30"),
    ],
)
def test_the_value_that_keeps_more_counts_on_all_nodes(name, more, less, counts):
    assert [one[name] for one in cluster({name: less}, {name: more}, {name: less})] == [counts] * 3


def test_a_node_without_backups_makes_and_keeps_them_like_the_others():
    remotes = [RemoteConfig("s3://b/a", backup_interval_ms=60_000, backup_keep_ms=168 * HOUR_MS), RemoteConfig("s3://b/a")]
    nodes = join([settings_of(node, {}, remote=remote) for node, remote in enumerate(remotes, 1)])
    assert [(one[BACKUP_INTERVAL], one[BACKUP_KEEP]) for one in nodes] == [(60_000, 168 * HOUR_MS)] * 2


def test_one_node_neither_lowers_the_replicas_nor_makes_the_others_refuse_writes():
    name = "min.insync.replicas"
    assert [one[name] for one in cluster({name: "2"}, {name: "2"}, {})] == [2, 2, 2]
    assert [one[name] for one in cluster({name: "2"}, {name: "2"}, {name: "5"})] == [2, 2, 5]
    assert [one[name] for one in cluster({}, {name: "2"})] == [1, 2]


def test_names_and_values_of_a_later_release_are_ignored():
    node = settings_of(1, {"log.retention.ms": "1000"})
    node.update({}, {2: {"from.the.future": "1", "log.retention.ms": "2000", "log.retention.bytes": "much"}})
    assert (node["log.retention.ms"], node["log.retention.bytes"]) == (2000, -1)


def test_an_earlier_registration_of_the_node_itself_does_not_count():
    node = settings_of(1, {"log.retention.ms": "1000"})
    node.update({}, {1: {"log.retention.ms": "-1"}})
    assert node["log.retention.ms"] == 1000


@pytest.mark.parametrize("seed", range(examples(200)))
def test_a_topic_gets_the_most_that_any_node_alone_would_keep(seed):
    """In any units, from files, from the cluster, for single brokers, and inherited in a restore."""
    rng = random.Random(seed)
    choices = {
        "log.retention.ms": ("-1", "5000", str(500 * HOUR_MS)),
        "log.retention.minutes": ("-1", "1", "90"),
        "log.retention.hours": ("-1", "1", "168"),
        "log.retention.bytes": ("-1", "0", "1000"),
        "log.cleanup.policy": ("compact", "delete", "delete,compact"),
        "log.cleaner.min.compaction.lag.ms": ("0", "1000"),
    }

    def some(share):
        return {name: rng.choice(values) for name, values in choices.items() if rng.random() < share}

    files = [some(0.4) for _ in range(rng.randrange(1, 5))]
    dynamic = {broker: some(0.15) for broker in (INHERITED, ALL_BROKERS, 1, 2)}
    alone = [TopicConfig.parse({}, join([settings_of(node, kafka)], dynamic)[0]) for node, kafka in enumerate(files, 1)]
    for node in cluster(*files, dynamic=dynamic):
        config = TopicConfig.parse({}, node)
        for field in ("retention_ms", "retention_bytes"):
            limits = [getattr(one, field) for one in alone]
            assert getattr(config, field) == (-1 if -1 in limits else max(limits))
        assert config.deletes == all(one.deletes for one in alone)
        assert config.compacted == all(one.compacted for one in alone)
        assert config.min_compaction_lag_ms == max(one.min_compaction_lag_ms for one in alone)
        assert TopicConfig.parse({"retention.ms": "7"}, node).retention_ms == 7
