"""Settings as DescribeConfigs shows them: value, source and synonyms."""

from __future__ import annotations

from broker.serving.topic_settings import ConfigSource, SettingsView
from broker.settings import broker_settings


def test_retention_is_in_ms_for_a_topic_and_in_its_own_unit_for_the_broker() -> None:
    def retention(**static: str) -> tuple[str | None, int, list[tuple[str, str | None]]]:
        settings = broker_settings({name.replace("_", "."): value for name, value in static.items()})
        (one,) = SettingsView(settings, {}, 1).topic({}, ["retention.ms"])
        return one.value, one.source, [(origin.name, origin.value) for origin in one.origins]

    assert retention() == ("604800000", ConfigSource.DEFAULT, [("log.retention.hours", "168")])
    assert retention(log_retention_hours="1") == ("3600000", ConfigSource.STATIC_BROKER, [("log.retention.hours", "1")])
    assert retention(log_retention_hours="168")[1] == ConfigSource.STATIC_BROKER, "set explicitly, although to the default value"
    assert retention(log_retention_minutes="5")[0] == "300000"
    (one,) = SettingsView(broker_settings({}), {-1: {"log.retention.ms": "7000"}}, 1).topic({}, ["retention.ms"])
    assert (one.value, one.source) == ("7000", ConfigSource.DYNAMIC_DEFAULT_BROKER)
