"""Settings of the resource type GROUP: validation, and the values that act. The definitions are in one file for each kind of group."""

from __future__ import annotations

from collections.abc import Mapping

from broker.settings.consumer_groups import CONSUMER
from broker.settings.definition import SettingValue, format_value, parse
from broker.settings.kept import stored_value
from broker.settings.share_groups import SHARE
from broker.settings.streams_groups import STREAMS
from chronik._kafka.errors import ErrorCode, KafkaError

_KINDS = (CONSUMER, SHARE, STREAMS)
GROUP_SETTINGS = {one.name: one for kind in _KINDS for one in kind.of_groups}
GROUP_BROKER_SETTINGS = tuple(one for kind in _KINDS for one in kind.of_brokers)
_BOUNDS = {name: bounds for kind in _KINDS for name, bounds in kind.bounds.items()}
_DEFAULTS = {one.name: one.default_value for one in (*GROUP_SETTINGS.values(), *GROUP_BROKER_SETTINGS)}


class GroupSettings:
    """Typed settings of one group. It caches nothing and is cheap to make.

    `stored`: the group's entry in `MetadataImage.group_configs`. `broker`: the current broker settings; missing ones have their defaults.
    """

    __slots__ = ("_broker", "_stored")

    def __init__(self, stored: Mapping[str, str] | None, broker: Mapping[str, object]) -> None:
        self._stored = stored or {}
        self._broker = broker

    def value(self, name: str) -> SettingValue:
        """The group's own value, else the broker's default. If the bounds have changed since it was set, the nearest value within them."""
        definition = GROUP_SETTINGS[name]
        value = stored_value(definition, self._stored[name])[0] if name in self._stored else None
        if value is None:
            return self._of_broker(definition.synonyms[0]) if definition.synonyms else _DEFAULTS[name]
        bound = self.exceeded_bound(name, value)
        return self._of_broker(bound) if bound else value

    def number(self, name: str) -> int:
        value = self.value(name)
        if not isinstance(value, int):
            raise TypeError(f"setting {name} is {value!r}, not an integer")
        return value

    def text(self, name: str) -> str:
        return format_value(self.value(name)) or ""

    def flag(self, name: str) -> bool:
        return self.value(name) is True

    def exceeded_bound(self, name: str, value: SettingValue) -> str:
        """Name of the broker setting that does not allow `value`, or ""."""
        if not isinstance(value, int) or name not in _BOUNDS:
            return ""
        low_name, high_name = _BOUNDS[name]
        low, high = self._of_broker(low_name), self._of_broker(high_name)
        if isinstance(low, int) and value < low:
            return low_name
        return high_name if isinstance(high, int) and value > high else ""

    def _of_broker(self, name: str) -> SettingValue:
        return self._broker.get(name, _DEFAULTS.get(name))  # type: ignore[return-value]


def check_group_configs(configs: Mapping[str, str], before: Mapping[str, str], broker: Mapping[str, object]) -> None:
    """Validate what differs from `before`, so that changed bounds do not prevent other changes. Raises KafkaError(INVALID_CONFIG)."""
    group = GroupSettings(configs, broker)
    for name, text in configs.items():
        if text == before.get(name):
            continue
        if name not in GROUP_SETTINGS:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown group config name: {name}")
        if bound := group.exceeded_bound(name, parse(GROUP_SETTINGS[name], text)):
            problem = f"the broker's {bound} is {group.value(name)}. Stay within that bound, or change it first."
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Invalid value {text} for configuration {name}: {problem}")
    for kind in _KINDS:
        session, heartbeat = f"{kind.kind}.session.timeout.ms", f"{kind.kind}.heartbeat.interval.ms"
        changed = any(configs.get(name) != before.get(name) for name in (session, heartbeat))
        if changed and group.number(session) <= group.number(heartbeat):
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"{session} must be greater than {heartbeat}")
