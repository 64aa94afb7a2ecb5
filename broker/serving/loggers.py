"""The resource type BROKER_LOGGER (KIP-412): the log levels of this node, by Log4j's names. Changes last until it stops."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from broker.io.log_levels import LEVELS, TARGETS, current_levels, set_levels
from broker.metadata.operations.operations import ConfigOp
from broker.serving.topic_settings import ConfigSource, DescribedSetting, Origin
from broker.settings import SettingDefinition, SettingType
from chronik._kafka.errors import ErrorCode, KafkaError

ROOT = "root"
_LEVELS = {"TRACE": "trace", "DEBUG": "debug", "INFO": "info", "WARN": "warn", "ERROR": "error", "FATAL": "error", "OFF": "off"}


class BrokerLoggers:
    """Loggers that have the level of `root` change with it. At the start it has the level that most have."""

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self._root = Counter(current_levels().values()).most_common(1)[0][0]

    def describe(self, broker: str, names: Sequence[str] | None) -> list[DescribedSetting]:
        self._check_broker(broker)
        described = []
        for name, level in {ROOT: self._root, **current_levels()}.items():
            if names is None or name in names:
                definition = SettingDefinition(name, SettingType.STRING, None, "Log level.")
                described.append(DescribedSetting(definition, [Origin(name, level.upper(), ConfigSource.BROKER_LOGGER)]))
        return described

    def alter(self, broker: str, changes: Sequence[tuple[str, str | None, int]], validate_only: bool) -> None:
        """`changes`: (logger, level, `ConfigOp`). Makes all of them, or raises KafkaError."""
        self._check_broker(broker)
        wanted = {name: _level(name, value, operation) for name, value, operation in changes}
        if validate_only:
            return
        inheriting = {name: None for name, level in current_levels().items() if level == self._root}
        self._root = wanted.pop(ROOT, None) or self._root
        set_levels({name: LEVELS[level or self._root] for name, level in {**inheriting, **wanted}.items()})

    def _check_broker(self, broker: str) -> None:
        if broker != str(self._node_id):
            text = f"Unexpected broker id, expected {self._node_id}, but received {broker!r}: ask that broker itself."
            raise KafkaError(ErrorCode.INVALID_REQUEST, text)


def _level(name: str, value: str | None, operation: int) -> str | None:
    """None = that of the root."""
    if name not in (ROOT, *TARGETS):
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Logger {name} does not exist; the loggers are {ROOT}, {', '.join(TARGETS)}.")
    if operation == ConfigOp.DELETE and name != ROOT:
        return None
    if operation != ConfigOp.SET:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"A log level can only be set or, except for {ROOT}, deleted.")
    level = _LEVELS.get((value or "").upper())
    if level is None:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Cannot set the log level of {name} to {value}; the levels are {', '.join(_LEVELS)}.")
    return level
