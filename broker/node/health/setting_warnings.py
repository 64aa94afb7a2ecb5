"""Warnings about settings in the metadata that do not act as written."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from broker.metadata.image import MetadataImage
from broker.settings import BROKER_SETTINGS, TOPIC_SETTINGS, SettingDefinition, without_effect
from broker.settings.groups import GROUP_SETTINGS
from broker.settings.kept import stored_value

log = logging.getLogger("chronik_server")


class SettingWarnings:
    """Logs one warning for each such name."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def on_image(self, old: MetadataImage, image: MetadataImage) -> None:
        if old.topics is not image.topics:
            for name, topic in image.topics.items():
                if topic.configs and not name.startswith("__") and ((before := old.topics.get(name)) is None or before.configs is not topic.configs):
                    self._check(topic.configs, TOPIC_SETTINGS)
        if old.broker_configs is not image.broker_configs:
            for configs in image.broker_configs.values():
                self._check(configs, BROKER_SETTINGS)
        if old.group_configs is not image.group_configs:
            for name, configs in image.group_configs.items():
                if old.group_configs.get(name) is not configs:
                    self._check(configs, GROUP_SETTINGS)

    def _check(self, configs: Mapping[str, str], definitions: Mapping[str, SettingDefinition]) -> None:
        unused = without_effect(configs, definitions)
        for name, text in configs.items():
            if name in self._logged or name not in definitions:
                continue
            warning = f"{name} is stored but not implemented; it has no effect" if name in unused else stored_value(definitions[name], text)[1]
            if warning:
                self._logged.add(name)
                log.warning("setting %s (docs/reference/kafka-apis.md)", warning)
