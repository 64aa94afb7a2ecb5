"""Settings of groups and of client metrics: validation, storage, and the values that act."""

import pytest

from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.levels import GROUP_KINDS, RELEASE_0_4, RELEASE_0_5
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.operations import ConfigChange, SetConfigs
from broker.settings.groups import GroupSettings
from broker.settings.share_groups import KEY_ORDER, reset_duration_ms
from chronik._kafka.errors import KafkaError

METRICS, GROUP = 16, 32
SESSION, LOWEST = "consumer.session.timeout.ms", "group.consumer.min.session.timeout.ms"


def changed(kind, configs, image=None, broker=None, name="g"):
    draft = Draft(image or MetadataImage(), ControllerPolicy(broker_settings=lambda: broker or {}))
    SetConfigs(kind, name, tuple(ConfigChange(*pair) for pair in configs.items())).execute(draft)
    return draft.image


def test_settings_survive_a_snapshot_and_leave_nothing_when_deleted():
    image = changed(METRICS, {"metrics": "*"}, changed(GROUP, {SESSION: " 50000"}))
    assert (image.group_configs, image.client_metrics, image.feature_level) == ({"g": {SESSION: "50000"}}, {"g": {"metrics": "*"}}, GROUP_KINDS)
    builder = ImageBuilder(MetadataImage())
    for record in image_records(image):
        builder.apply(record)
    assert builder.image(0) == image
    assert changed(GROUP, {SESSION: None}, image).group_configs == {}


@pytest.mark.parametrize(
    ("kind", "name", "value", "text"),
    [
        (GROUP, "retention.ms", "1", "Unknown group config"),
        (GROUP, SESSION, "44999", f"{LOWEST} is 45000"),
        (GROUP, "streams.num.standby.replicas", "3", "group.streams.max.standby.replicas is 2"),
        (GROUP, "share.auto.offset.reset", "by_duration:PT", "must be latest"),
        (GROUP, "errors.deadletterqueue.topic.name", "__consumer_offsets", "does not begin with __"),
        (GROUP, "streams.rack.aware.assignment.tags", "x" * 5000, "4096 characters"),
        (METRICS, "other", "1", "Unknown client metrics"),
        (METRICS, "interval.ms", "99", "at least 100"),
        (METRICS, "match", "colour=red", "NAME=EXPRESSION"),
        (METRICS, "match", "client_id=(", "RE2"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_refused(kind, name, value, text):
    with pytest.raises(KafkaError, match=text):
        changed(kind, {name: value})


def test_a_session_outlasts_the_heartbeat_interval():
    with pytest.raises(KafkaError, match="must be greater"):
        changed(GROUP, {SESSION: "5000"}, broker={LOWEST: 1})


def test_a_changed_bound_limits_the_value_and_allows_other_changes():
    image = changed(GROUP, {SESSION: "6000"}, broker={LOWEST: 1})
    stored = changed(GROUP, {"share.isolation.level": "read_committed"}, image).group_configs["g"]
    assert [GroupSettings(stored, broker).number(SESSION) for broker in ({LOWEST: 1}, {})] == [6000, 45000]
    assert GroupSettings(None, {f"group.{SESSION}": 7000}).number(SESSION) == 7000


def test_nothing_is_stored_that_an_older_node_cannot_read():
    with pytest.raises(KafkaError, match="older version"):
        changed(GROUP, {SESSION: "50000"}, MetadataImage(brokers={1: BrokerImage(1, "", 0, "", feature_level=GROUP_KINDS - 1)}))


@pytest.mark.area("jobs")
def test_the_order_of_keys_is_refused_while_a_leader_could_ignore_it():
    with pytest.raises(KafkaError, match="upgrade finalize"):
        changed(GROUP, {KEY_ORDER: "true"}, MetadataImage(feature_level=RELEASE_0_4))
    assert changed(GROUP, {KEY_ORDER: "true"}, MetadataImage(feature_level=RELEASE_0_5)).group_configs == {"g": {KEY_ORDER: "true"}}


def test_at_the_limit_only_existing_resources_change():
    image = MetadataImage(client_metrics={str(number): {"metrics": "a"} for number in range(100)})
    assert changed(METRICS, {"metrics": "b"}, image, name="0").client_metrics["0"] == {"metrics": "b"}
    with pytest.raises(KafkaError, match="100 subscriptions"):
        changed(METRICS, {"metrics": "b"}, image)


@pytest.mark.parametrize(("text", "ms"), [("latest", None), ("by_duration:P1DT2H3M4.5S", 93_784_500), ("by_duration:pt0s", 0)])
def test_durations(text, ms):
    assert reset_duration_ms(text) == ms
