"""A restored cluster behaves like the old one, or its report says what differs."""

import random
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from broker.backup.archive import BackupError, Manifest
from broker.backup.node_settings import live_settings, note_settings
from broker.backup.restore.cluster.adapting import adapt, saved_settings
from broker.config import AdminConfig, AuditConfig, ListenerConfig, NodeConfig, StorageConfig
from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.mirrors import Mirror
from broker.metadata.operations.mirrors import ChangeMirror
from broker.mirror.connection import SourceError
from broker.mirror.source import Source
from broker.partition.config import TopicConfig
from broker.partition.retention import expired
from broker.serving.topic_settings import SettingsView
from broker.settings import TOPIC_SETTINGS
from chronik._kafka.pause import NO_PAUSE, RETENTION_PAUSE, Pause, parse_pause
from tests.support.examples import examples
from wal.api import SegmentSummary

DAY_MS = 86_400_000
SAVED_MS = 1_000 * DAY_MS
LOGINS = {"sasl.enabled.mechanisms": "SCRAM-SHA-256"}
ACLS = {"authorizer.class.name": "StandardAuthorizer"}


def node(kafka=None, host="0.0.0.0", **fields):
    storage = StorageConfig(Path("data/wal"), Path("data/snapshots"))
    return NodeConfig(1, Path("data"), storage, kafka=kafka or {}, listeners=(ListenerConfig(host=host),), **fields)


def cluster(topics=None, replicas=3, **fields):
    images = {}
    for number, (name, configs) in enumerate((topics or {"t": {}}).items(), 1):
        partition = PartitionImage(0, number.to_bytes(16) + bytes(4), tuple(range(replicas)), (1,))
        images[name] = TopicImage(name, number.to_bytes(16), (partition,), configs, name.startswith("__"))
    return MetadataImage(topics=images, **fields)


def manifest_of(old, image):
    """`old` None: a backup of 0.3.0."""
    manifest = Manifest(1, "o", "h", SAVED_MS, 1, b"", {}, node_settings=old and note_settings(old, image.broker_configs))
    return msgspec.msgpack.decode(msgspec.msgpack.encode(manifest), type=Manifest)


def restore(old, new, image=None, nodes=3, age_ms=0, takes_over=True):
    """The metadata as the new nodes read it from their log, and the report."""
    image = image or cluster()
    adapted = adapt(image, manifest_of(old, image), new, nodes, SAVED_MS + age_ms, takes_over)
    builder = ImageBuilder(MetadataImage())
    for record in image_records(adapted.image):
        builder.apply(record)
    return builder.image(0), "\n".join(adapted.lines)


def acting(config, image, topic="t"):
    return TopicConfig.parse(image.topics[topic].configs, live_settings(config, image.broker_configs))


def test_equal_nodes_change_nothing_and_begin_finalized():
    same = node({"log.retention.hours": "24", "group.max.size": "7", **LOGINS, **ACLS})
    image, report = restore(same, same, cluster(feature_level=8))
    assert (report, image.topics["t"].configs, image.feature_level) == ("", {}, FEATURE_LEVEL)


def test_forgotten_defaults_act_until_the_new_nodes_set_them():
    old = node({"log.retention.ms": "-1", "delete.topic.enable": "false", "offsets.retention.minutes": "525600", "group.max.size": "7"})
    image, report = restore(old, node())
    settings = live_settings(node(), image.broker_configs)
    assert (acting(node(), image).retention_ms, settings["delete.topic.enable"], settings["offsets.retention.minutes"]) == (-1, False, 525_600)
    assert "act until the new nodes set them: delete.topic.enable=false, log.retention.ms=-1, offsets.retention.minutes=525600." in report
    assert "do not act here; check the new nodes' configuration: group.max.size=7." in report
    (shown,) = SettingsView(settings.static, image.broker_configs, 1).topic({}, ["retention.ms"])
    assert shown.value == "-1"
    assert acting(node({"log.retention.hours": "1"}), image).retention_ms == 3_600_000


def test_a_second_restore_still_has_the_settings_of_the_first_cluster():
    image, _ = restore(node({"log.retention.ms": "-1"}), node())
    assert saved_settings(manifest_of(node(), image), image)["log.retention.ms"] == -1
    assert acting(node(), restore(node(), node(), image)[0]).retention_ms == -1


def test_a_backup_has_no_secret():
    noted = note_settings(node({"delegation.token.secret.key": "hunter2", "ssl.key.password": "hunter2"}), {})
    assert "hunter2" not in repr(noted)


def test_a_backup_of_0_3_keeps_all_records_until_a_default_is_set():
    image, report = restore(None, node())
    assert acting(node(), image).retention_ms == -1
    assert "keep all records until you set a default" in report
    configured = node({"log.retention.hours": "24"})
    image, report = restore(None, configured)
    assert acting(configured, image).retention_ms == DAY_MS
    assert "keep all records" not in report


CHOICES = {
    "log.retention.ms": ("-1", "1000", "900000000"),
    "log.retention.hours": ("-1", "1", "1000"),
    "log.retention.bytes": ("-1", "5000", "90000"),
    "log.cleanup.policy": ("compact", "delete", "compact,delete"),
    "log.cleaner.delete.retention.ms": ("0", "999999999"),
    "log.cleaner.min.compaction.lag.ms": ("0", "60000"),
    "min.insync.replicas": ("1", "2", "3"),
}


def some_of(source, choices):
    return {name: source.choice(values) for name, values in choices.items() if source.random() < 0.35}


def limit(value):
    return float("inf") if value < 0 else value


@pytest.mark.parametrize("seed", range(examples(100)))
def test_no_chain_of_restores_deletes_more_or_refuses_writes(seed):
    source = random.Random(seed)
    dynamic = {name: values for name, values in CHOICES.items() if name != "log.retention.hours"}
    of_topics = {name: CHOICES[one.synonyms[0]] for name, one in TOPIC_SETTINGS.items() if one.synonyms[:1] and one.synonyms[0] in CHOICES}
    topics = {"t": some_of(source, of_topics), "__transaction_state": {"min.insync.replicas": "2"}}
    old, image = node(some_of(source, CHOICES)), cluster(topics, broker_configs={-1: some_of(source, dynamic), 1: some_of(source, dynamic)})
    for _ in range(3):
        before = acting(old, image)
        new, nodes = node(some_of(source, CHOICES)), source.randint(1, 3)
        placed = cluster({name: topic.configs for name, topic in image.topics.items()}, nodes, broker_configs=image.broker_configs)
        image, _ = restore(old, new, placed, nodes)
        after = acting(new, image)
        assert limit(after.retention_ms) >= limit(before.retention_ms)
        assert limit(after.retention_bytes) >= limit(before.retention_bytes)
        assert (after.deletes <= before.deletes, after.compacted <= before.compacted) == (True, True)
        assert after.delete_retention_ms >= before.delete_retention_ms
        assert after.min_compaction_lag_ms >= before.min_compaction_lag_ms
        assert all(acting(new, image, name).min_insync_replicas <= nodes for name in image.topics)
        assert live_settings(new, image.broker_configs)["min.insync.replicas"] <= nodes
        old = new


def test_fewer_nodes_lower_what_they_cannot_meet_and_say_so():
    topics = {
        "safe": {"min.insync.replicas": "2", "leader.replication.throttled.replicas": "0:7"},
        "__transaction_state": {"min.insync.replicas": "2"},
    }
    saved = cluster(topics, 1)
    image, report = restore(node({"default.replication.factor": "3"}), node(), saved, nodes=1)
    assert image.topics["safe"].configs == {"min.insync.replicas": "1"}
    assert "min.insync.replicas is lowered to the number of replicas on __transaction_state, safe." in report
    assert live_settings(node(), image.broker_configs)["default.replication.factor"] is None
    three = node({"default.replication.factor": "3"})
    assert "New topics are refused until there are 3 nodes" in restore(three, three, saved, nodes=1)[1]


def test_records_keep_the_life_that_they_had_left():
    image, report = restore(node(), node(), age_ms=30 * DAY_MS)
    assert f"chronik config unset broker all {RETENTION_PAUSE}" in report
    restored_ms = SAVED_MS + 30 * DAY_MS
    newest = [SAVED_MS - 6 * DAY_MS, SAVED_MS, restored_ms + DAY_MS]
    segments = [SEGMENT._replace(first_offset=at, end_offset=at + 1, max_timestamp=time_ms) for at, time_ms in enumerate(newest)]

    def deleted_after(days):
        found = expired(segments, 0, 3, acting(node(), image), restored_ms + days * DAY_MS + 1)
        return found.offset if found else 0

    assert [deleted_after(days) for days in range(9)] == [0, 1, 1, 1, 1, 1, 1, 2, 3]


@pytest.mark.area("jobs")
@pytest.mark.parametrize("age_ms", [1_000, DAY_MS])
def test_a_schedule_learns_when_its_cluster_was_restored(age_ms):
    image, _ = restore(node(), node(), cluster({"schedule.report": {"retention.ms": "-1"}, "t": {}}), age_ms=age_ms)
    assert parse_pause(image.topics["schedule.report"].configs[RETENTION_PAUSE]).until_ms == SAVED_MS + age_ms
    assert RETENTION_PAUSE not in image.topics["t"].configs


SEGMENT = SegmentSummary(*[0] * len(SegmentSummary._fields))


@pytest.mark.parametrize("seed", range(examples(50)))
def test_two_pauses_as_one_expire_nothing_earlier(seed):
    source = random.Random(seed)
    times = sorted(source.randrange(1000, 2000) for _ in range(4))
    first, second = Pause(*times[:2]), Pause(*times[2:])
    both = parse_pause(first.followed_by(second).text())
    for time_ms in range(900, 2100, 7):
        assert second.age_begins_ms(first.age_begins_ms(time_ms)) <= both.age_begins_ms(time_ms) <= max(time_ms, second.until_ms)


@pytest.mark.parametrize("text", ["", "5", "9-3", "a-b", "-1-5", None])
def test_what_is_no_span_is_no_pause(text):
    assert parse_pause(text) == NO_PAUSE


@pytest.mark.parametrize("guard", [LOGINS, ACLS])
def test_a_restore_does_not_open_a_guarded_cluster_to_the_network_unasked(guard):
    (name,) = guard
    with pytest.raises(BackupError, match=f"would be open.*--kafka-setting {name}=$"):
        restore(node(guard), node())
    assert "The old nodes" in restore(node(guard), node({name: ""}))[1]
    assert "The old nodes" in restore(node(guard), node(host="127.0.0.1"))[1]
    assert restore(node(), node(), cluster(broker_configs={-1: guard}))[1] == ""


@pytest.mark.parametrize("port", ["rest_proxy_port", "registry_port"])
def test_a_service_on_the_network_opens_a_node_whose_kafka_port_is_on_loopback(port):
    with pytest.raises(BackupError, match="would be open"):
        restore(node(LOGINS), node(host="127.0.0.1", admin=AdminConfig(**{port: 8082})))
    local = node(host="127.0.0.1", admin=AdminConfig(services_host="127.0.0.1", **{port: 8082}))
    assert "The old nodes" in restore(node(LOGINS), local)[1]


def test_a_restore_without_logins_says_that_stored_acls_hide_the_topics():
    saved = cluster(broker_configs={-1: ACLS})
    assert "ACLs still apply" in restore(node(LOGINS), node(host="127.0.0.1"), saved)[1]
    assert "ACLs still apply" not in restore(node(LOGINS | ACLS), node(host="127.0.0.1"))[1]


def test_other_lost_guards_are_named():
    old = node({"delegation.token.secret.key": "k"}, audit=AuditConfig(file="audit.log"))
    report = restore(old, node())[1]
    assert ("audit log" in report, "Delegation tokens" in report) == (True, True)


async def test_a_mirror_stays_away_from_its_source_until_it_is_resumed():
    saved = cluster(mirrors={"m": Mirror("m", ("127.0.0.1:1",))})
    assert restore(node(), node(), saved)[0].mirrors == saved.mirrors
    image, report = restore(node(), node(), saved, takes_over=False)
    assert "chronik mirror resume m" in report
    image = replace(image, mirrors={"m": ChangeMirror("m", bytes_per_second=5).changed(image)})
    with pytest.raises(SourceError, match="does not contact its source"), Source(image.mirrors["m"]) as source:
        await source.topics()
    assert ChangeMirror("m", paused=False).changed(image) == Mirror("m", ("127.0.0.1:1",), bytes_per_second=5)
