"""Dynamic broker settings."""

from __future__ import annotations

from broker.settings import broker_settings
from broker.settings.broker import KEEP_DELETED
from broker.settings.live import LiveSettings
from broker.settings.published import KEY_DEFAULTS


def test_broker_override_beats_cluster_default_beats_configuration_file() -> None:
    live = LiveSettings(broker_settings({"max.connections": "3"}), 1)
    assert live["max.connections"] == 3
    assert live.update({-1: {"max.connections": "4"}, 2: {"max.connections": "9"}}) == {"max.connections"}
    assert live["max.connections"] == 4
    assert live.update({-1: {"max.connections": "4"}, 1: {"max.connections": "5"}}) == {"max.connections"}
    assert (live["max.connections"], live.static["max.connections"]) == (5, 3)
    assert live.update({1: {"max.connections": "5"}}) == set()
    assert live.update({}) == {"max.connections"}
    assert live["max.connections"] == 3


def test_invalid_unknown_and_read_only_settings_are_ignored() -> None:
    live = LiveSettings(broker_settings({}), 1)
    assert live.update({1: {"num.partitions": "9", "max.connections": "many", "from.the.future": "1"}}) == set()
    assert live["num.partitions"] == 1
    assert len(live) == len(live.static) + len(KEY_DEFAULTS) and set(live) == {*live.static, *KEY_DEFAULTS}


def test_how_long_deleted_topics_are_kept_is_the_same_on_every_node() -> None:
    """Otherwise their data would be deleted as soon as another node leads the metadata."""
    live = LiveSettings(broker_settings({KEEP_DELETED: "5"}), 1)
    assert live[KEEP_DELETED] == 0
    live.update({-1: {KEEP_DELETED: "7"}, 1: {KEEP_DELETED: "9"}})
    assert live[KEEP_DELETED] == 7
