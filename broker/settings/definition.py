"""Definition of a Kafka setting: name, type, default and valid values. Parses and formats its text as Kafka does, with Kafka's error messages."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from enum import IntEnum

from chronik._kafka.errors import ErrorCode, KafkaError

SettingValue = bool | int | float | str | tuple[str, ...] | None

INT_MAX = 2**31 - 1
LONG_MAX = 2**63 - 1
_INTEGER = re.compile(r"[+-]?[0-9]{1,19}\Z")
_REPLICA_PAIR = re.compile(r"([0-9]+:[0-9]+)?\Z")
_DOUBLE = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,3})?\Z")


class SettingType(IntEnum):
    """Type of a setting, with the numbers of DescribeConfigs."""

    UNKNOWN = 0
    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    CLASS = 8
    PASSWORD = 9


_INTEGER_BITS = {SettingType.SHORT: 15, SettingType.INT: 31, SettingType.LONG: 63}


@dataclass(frozen=True, slots=True)
class Range:
    """Numbers from `low` to `high`, both included; None = no bound. `but_not` is excluded. `off` is allowed, too."""

    low: float | None = None
    high: float | None = None
    but_not: float | None = None
    off: float | None = None

    def problem(self, value: SettingValue) -> str:
        """Why `value` is refused, "" when it is not."""
        if isinstance(value, int | float) and value != self.off:
            if self.low is not None and value < self.low:
                return f"Value must be at least {self.low}" + ("" if self.off is None else f", or {self.off} to turn it off")
            if self.high is not None and value > self.high:
                return f"Value must be no more than {self.high}"
            if value == self.but_not:
                return f"Value must not be {self.but_not}"
        return ""

    def describe(self) -> str:
        return f"[{'...' if self.low is None else self.low},{',...' if self.high is None else self.high}]".replace(",,", ",")


@dataclass(frozen=True, slots=True)
class Choices:
    """One of `values`. In a list, every item must be one of them."""

    values: tuple[str, ...]

    def problem(self, value: SettingValue) -> str:
        """Why `value` is refused, "" when it is not."""
        items = value if isinstance(value, tuple) else (value,)
        for item in items:
            if item is not None and item not in self.values:
                return f"String must be one of: {', '.join(self.values)}"
        return ""

    def describe(self) -> str:
        return f"[{', '.join(self.values)}]"


class ReplicaPairs:
    """A list of replicas, as partition:broker, or "*" for all."""

    def problem(self, value: SettingValue) -> str:
        """Why `value` is refused, "" when it is not."""
        items = value if isinstance(value, tuple) else ()
        if items == ("*",) or all(_REPLICA_PAIR.match(item) for item in items):
            return ""
        return f"Must be the literal '*' or a list of replicas in the following format: {self.describe()}"

    def describe(self) -> str:
        return "[partitionId]:[brokerId],[partitionId]:[brokerId],..."


@dataclass(frozen=True, slots=True)
class Form:
    """A text that matches the regular expression `pattern`. `shown` says the same for people. In a list, every item must match."""

    pattern: str
    shown: str

    def problem(self, value: SettingValue) -> str:
        """Why `value` is refused, "" when it is not."""
        items = value if isinstance(value, tuple) else (value,)
        return "" if all(re.fullmatch(self.pattern, str(item)) for item in items) else f"String must be {self.shown}"

    def describe(self) -> str:
        return self.shown


Valid = Range | Choices | Form | ReplicaPairs | None


@dataclass(frozen=True, slots=True)
class Ceiling:
    """The highest value that acts; False for a switch that stays off. Higher ones are accepted, and `why` continues their warning.

    They are not refused, because tools such as MirrorMaker then create the topic without any of its settings.
    """

    value: int
    why: str


@dataclass(frozen=True, slots=True)
class SettingDefinition:
    """Definition of one setting.

    `default`: as text, None = unset. `synonyms`: for a topic's setting, the broker settings that determine its default, in order of precedence.
    `read_only`: changed only in the configuration file. `acts`: implemented here. `unneeded`: its purpose is fulfilled without it, `doc` says why.
    Other settings are accepted, stored and described, and log a warning. `internal`: described only where it is set.
    """

    name: str
    type: SettingType
    default: str | None
    doc: str
    valid: Valid = None
    read_only: bool = False
    synonyms: tuple[str, ...] = ()
    acts: bool = False
    unneeded: bool = False
    ceiling: Ceiling | None = None
    internal: bool = False

    @property
    def sensitive(self) -> bool:
        """Its value is never returned. An unknown setting may contain a password."""
        return self.type in (SettingType.PASSWORD, SettingType.UNKNOWN)

    @property
    def default_value(self) -> SettingValue:
        return None if self.default is None else parse(self, self.default)


def _invalid(definition: SettingDefinition, text: str, why: str) -> KafkaError:
    shown = "[hidden]" if definition.sensitive else text
    return KafkaError(ErrorCode.INVALID_CONFIG, f"Invalid value {shown} for configuration {definition.name}: {why}")


def parse(definition: SettingDefinition, text: str) -> SettingValue:
    """Convert `text` to a typed value. Raises KafkaError(INVALID_CONFIG) with Kafka's text."""
    text = text.strip()
    value: SettingValue
    match definition.type:
        case SettingType.BOOLEAN:
            lowered = text.lower()
            if lowered not in ("true", "false"):
                raise _invalid(definition, text, "Expected value to be either true or false")
            value = lowered == "true"
        case SettingType.INT | SettingType.SHORT | SettingType.LONG:
            bound = 1 << _INTEGER_BITS[definition.type]
            if not _INTEGER.match(text) or not -bound <= int(text) < bound:
                raise _invalid(definition, text, f"Not a number of type {definition.type.name}")
            value = int(text)
        case SettingType.DOUBLE:
            if not _DOUBLE.match(text):
                raise _invalid(definition, text, f"Not a number of type {definition.type.name}")
            value = float(text)
            if not math.isfinite(value):
                raise _invalid(definition, text, f"Not a number of type {definition.type.name}")
        case SettingType.LIST:
            value = tuple(item.strip() for item in text.split(",")) if text else ()
        case _:
            value = text
    problem = definition.valid.problem(value) if definition.valid is not None else ""
    if problem:
        raise _invalid(definition, text, problem)
    return value


def format_value(value: SettingValue) -> str | None:
    """Text of a typed value, as in DescribeConfigs."""
    if value is None:
        return None
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple):
        return ",".join(value)
    return str(value)
