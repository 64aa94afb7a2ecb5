"""Rules for resources that exist by having settings: groups, and subscriptions to client metrics."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from broker.metadata.builder import NAMED_CONFIGS, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, check_finalized
from broker.metadata.operations.draft import Draft
from broker.settings import SettingDefinition
from broker.settings.client_metrics import CLIENT_METRICS_SETTINGS, subscription_of
from broker.settings.groups import GROUP_SETTINGS, check_group_configs
from broker.settings.share_groups import KEY_ORDER, RETENTION_HOLD
from chronik._jobs.limits import BURST_SIGN, DECLARED, LIMIT_SETTINGS, RATE, read_entries, read_rate
from chronik._jobs.settings import KEEPS_FAILED, PAUSED_TOPICS
from chronik._kafka.errors import ErrorCode, KafkaError

GROUPS_MAX = 10_000
CHARACTERS_MAX = 4096
"""Of the name and the settings of one resource."""
_LEVELS = {
    RETENTION_HOLD: RELEASE_0_3,
    KEY_ORDER: RELEASE_0_5,
    KEEPS_FAILED: RELEASE_0_7,
    **dict.fromkeys((PAUSED_TOPICS, *LIMIT_SETTINGS), RELEASE_0_6),
}
"""Settings that older nodes would refuse or ignore."""

Configs = Mapping[str, str]


class NamedResources(NamedTuple):
    """`validate(settings, those before, broker settings)` raises KafkaError."""

    resource_type: int
    noun: str
    definitions: Mapping[str, SettingDefinition]
    validate: Callable[[Configs, Configs, Mapping[str, object]], object]
    count_max: int

    def stored(self, image: MetadataImage) -> Mapping[str, Configs]:
        found: Mapping[str, Configs] = getattr(image, NAMED_CONFIGS[self.resource_type])
        return found

    def check_name(self, name: str) -> None:
        if not name:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The name of the {self.noun} must not be empty.")

    def check(self, draft: Draft, name: str, configs: Configs, before: Configs) -> None:
        """Raise KafkaError unless `configs` may be stored."""
        self.check_name(name)
        if not configs:
            return
        if len(name) + sum(len(key) + len(value) for key, value in configs.items()) > CHARACTERS_MAX:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"Name and settings of a {self.noun} may have {CHARACTERS_MAX} characters together.")
        self.validate(configs, before, draft.policy.broker_settings())
        for setting, level in _LEVELS.items():
            if setting in configs:
                check_finalized(draft.image, level, f"The setting {setting}", ErrorCode.INVALID_CONFIG)
        for setting in (RATE, RATE + DECLARED):
            _check_bursts(draft.image, setting, configs.get(setting, ""))
        if not before and len(self.stored(draft.image)) >= self.count_max:
            text = f"{self.count_max} {self.noun}s have settings, which is the limit. Delete settings that are not needed."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)


def _check_bursts(image: MetadataImage, setting: str, text: str) -> None:
    for entry in read_entries(text):
        rate = read_rate(entry.value)
        if rate is None or BURST_SIGN not in entry.value:
            continue
        check_finalized(image, RELEASE_0_7, "A rate with a burst", ErrorCode.INVALID_CONFIG)
        try:
            rate.check_burst()
        except ValueError as error:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Invalid value {entry} for configuration {setting}: {error}") from None


_GROUPS = NamedResources(RESOURCE_GROUP, "group", GROUP_SETTINGS, check_group_configs, count_max=GROUPS_MAX)
_SUBSCRIPTIONS = NamedResources(
    RESOURCE_CLIENT_METRICS, "subscription", CLIENT_METRICS_SETTINGS, lambda configs, *_: subscription_of(configs), count_max=100
)
NAMED_RESOURCES = {one.resource_type: one for one in (_GROUPS, _SUBSCRIPTIONS)}
