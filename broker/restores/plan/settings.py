"""The definition of a restored topic: the partitions, replicas and settings that make it behave as it did when the backup was made. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.mirrors import LOCAL_SETTINGS
from broker.metadata.planning.default_replicas import configured_factor, factor_of_copy
from broker.partition.config import TopicConfig
from broker.settings import TOPIC_SETTINGS, format_value, topic_default, validate_topic_config
from broker.settings.share_groups import TOPIC_GROUP
from chronik._kafka.errors import KafkaError
from chronik._kafka.pause import RETENTION_PAUSE

_LEFT_OUT = {*LOCAL_SETTINGS, RETENTION_PAUSE}
"""Settings that are not restored: the throttles name brokers, and the end of the restore sets a new pause."""


class Definition(NamedTuple):
    """The replication factor and the settings of a restored topic."""

    replicas: int
    configs: dict[str, str]
    remarks: list[str]
    """Differences from the saved topic, each a clause."""
    has_default_factor: bool


def define(saved: TopicImage, name: str, defaults_then: Mapping[str, object], defaults_now: Mapping[str, object], image: MetadataImage) -> Definition:
    """The defaults are broker settings. One that has changed becomes a setting of the topic: today's might delete what the old one kept.

    Under another `name` it is a copy to look at, whose records are nobody's jobs.
    """
    configs, remarks = _valid_settings(saved.configs)
    if name != saved.name:
        configs.pop(TOPIC_GROUP, None)
    former = _changed_defaults(saved.configs, defaults_then, defaults_now)
    if former:
        configs |= former
        remarks.append("it keeps these former defaults as its own settings: " + ", ".join(f"{key}={text}" for key, text in former.items()))

    saved_replicas = min(len(one.replicas) for one in saved.partitions)
    replicas = min(saved_replicas, len(image.brokers))
    has_default_factor = False
    if any(one.follows_default for one in saved.partitions):
        replicas, has_default_factor = factor_of_copy(image, configured_factor(defaults_now), saved_replicas)
    if replicas < saved_replicas:
        remarks.append(f"its replication factor is {replicas} instead of {saved_replicas}, because there are no more brokers")

    config = TopicConfig.parse(configs, defaults_now)
    if config.min_insync_replicas > replicas:
        configs["min.insync.replicas"] = str(replicas)
        remarks.append(f"min.insync.replicas is lowered from {config.min_insync_replicas} to {replicas}")
    if config.deletes and config.retention_ms >= 0:
        remarks.append(f"retention.ms={config.retention_ms} counts from the end of the restore")
    if config.deletes and config.retention_bytes >= 0:
        remarks.append(f"retention.bytes={config.retention_bytes} still deletes the oldest records of a larger partition")
    return Definition(replicas, configs, remarks, has_default_factor)


def _valid_settings(saved: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """An earlier release may have stored a value that this one refuses."""
    configs: dict[str, str] = {}
    remarks = []
    for name, text in saved.items():
        if name in _LEFT_OUT:
            continue
        try:
            validate_topic_config(name, text)
        except KafkaError as error:
            remarks.append(f"{name}={text} is left out: {error.message}")
        else:
            configs[name] = text
    return configs, remarks


def _changed_defaults(own: Mapping[str, str], then: Mapping[str, object], now: Mapping[str, object]) -> dict[str, str]:
    changed = {}
    for name, definition in TOPIC_SETTINGS.items():
        if name in own or name in _LEFT_OUT or not definition.acts:
            continue
        value, _ = topic_default(definition, then)
        present, _ = topic_default(definition, now)
        if value != present:
            changed[name] = format_value(value) or ""
    return changed
