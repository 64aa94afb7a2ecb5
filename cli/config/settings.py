"""The values of a configuration while it is loaded, with their origins, warnings and problems."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, TypeVar

from broker.config import Issuer, ListenerConfig, Peers, Value
from broker.settings import BROKER_SETTINGS
from broker.settings.kept import configured_value
from broker.settings.names import is_for_listeners, is_secret
from chronik._kafka.errors import KafkaError
from chronik._values.text import bare, quoted
from cli.config.equivalents import advice_in
from cli.config.inputs import Inputs
from cli.config.kafka_settings import is_kafka_setting
from cli.config.keys import DECLARED, KEYS, read_value

_T = TypeVar("_T")


class ConfigError(Exception):
    """The configuration is invalid. `problems`: one line each, for the user."""

    def __init__(self, problems: Iterable[str]) -> None:
        self.problems = list(problems)
        super().__init__("\n".join(self.problems))


@dataclass(slots=True)
class Settings:
    """All values with their origins ("default", a file, "environment NAME", "flag"). `kafka`: broker settings as text, by Kafka name."""

    values: dict[str, Value] = field(default_factory=lambda: {name: key.default for name, key in KEYS.items()})
    origins: dict[str, str] = field(default_factory=lambda: dict.fromkeys(KEYS, "default"))
    kafka: dict[str, str] = field(default_factory=dict, repr=False)
    kafka_origins: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    invalid: dict[str, str] = field(default_factory=dict)
    """Problems by key. A valid value of higher precedence turns one into a warning."""
    only_in_kafka: dict[str, str] = field(default_factory=dict, repr=False)
    """Settings that Kafka has and the node does not get."""
    properties: dict[str, tuple[str, str]] = field(default_factory=dict, repr=False)
    """Text and origin of the settings in a server.properties file. They are validated only if nothing overrides them."""
    consumed: set[str] = field(default_factory=set)
    """Names in `only_in_kafka` that have acted on other values."""
    file: Path | None = None
    file_text: str = field(default="", repr=False)
    listeners: tuple[ListenerConfig, ...] = ()
    """Kafka's named listeners, if they act."""
    issuer: Issuer | None = None
    peers: Peers | None = None
    load_again: Callable[[], Settings] | None = field(default=None, repr=False, compare=False)
    """Reads the same sources as they are now. None if the file was a pipe."""

    def put(self, name: str, raw: Any, origin: str, optional: bool = False) -> None:
        """Set one value, or record its problem. An invalid `optional` one is ignored with a warning."""
        if name not in KEYS and (known := advice_in(name, raw)):
            self.problems += [f"unknown key {quoted(inner)} ({origin}); {advice}" for inner, advice in known]
            return
        if name not in KEYS:
            hint = "; Kafka's settings belong under [kafka], or after --kafka-setting" if name in BROKER_SETTINGS else nearest(name, KEYS)
            self.problems.append(f"unknown key {quoted(name)} ({origin}){hint}")
            return
        try:
            self.values[name] = read_value(KEYS[name], raw)
        except ValueError as error:
            if optional:
                self.warnings.append(f"{origin} is ignored, as it may be meant for another program: {name} {error}")
            else:
                self.invalid[name] = f"{name} {error} ({origin})"
            return
        self.origins[name] = origin
        if name in self.invalid:
            self.warnings.append(f"{self.invalid.pop(name)}; it is overridden ({origin})")

    def put_kafka(self, name: str, raw: Any, origin: str) -> None:
        """Set one broker setting by its Kafka name, or add an invalid one to `problems`."""
        text = _kafka_text(raw)
        if name != "broker.rack":  # any text names a rack, and other nodes compare it
            text = text.strip() if is_secret(name) else bare(text)
        if name in BROKER_SETTINGS:
            try:
                configured_value(BROKER_SETTINGS[name], text)
            except KafkaError as error:
                self.problems.append(f"{error.message} ({origin})")
                return
            self.kafka[name], self.kafka_origins[name] = text, origin
        elif is_kafka_setting(name) and is_for_listeners(name):
            self.kafka[name.lower()], self.kafka_origins[name.lower()] = text, origin
        elif is_kafka_setting(name):
            self.only_in_kafka[name] = bare(text)
        else:
            hint = "; it is a key of Chronik, which does not belong under [kafka]" if name in KEYS else nearest(name, BROKER_SETTINGS)
            self.problems.append(f"unknown Kafka setting {quoted(name)} ({origin}){hint}")

    def derive(self, name: str, raw: Any, setting: str) -> None:
        """Set a key from Kafka's `setting`, unless it is set."""
        if name in self.invalid:
            return
        if not self.given(name) or self.values[name] == "":
            self.put(name, raw, f"{setting} in {self.kafka_origins[setting]}")
        elif self.values[name] != (tuple(raw) if isinstance(raw, list) else raw):
            self.warnings.append(f"{setting} is overridden by {name} ({self.origins[name]})")

    def replace(self, name: str, value: Value, why: str) -> None:
        """Use `value` instead of the given one. `why` continues the name in a warning."""
        self.values[name] = value
        self.warnings.append(f"{name} {why} ({self.origins[name]})")

    def build(self, owner: type[_T], *required: object) -> _T:
        """An instance with the current value of each key that its class and its sections declare."""
        sections: dict[str, Any] = {one.name: one.default_factory for one in fields(owner) if one.default_factory in DECLARED}  # type: ignore[arg-type]
        values = {name: self.values[key.name] for name, key in DECLARED[owner].items()}
        return owner(*required, **values, **{name: self.build(section) for name, section in sections.items()})

    @property
    def inputs(self) -> Inputs:
        return self.build(Inputs)

    @property
    def in_worker(self) -> bool:
        """Whether a supervisor has resolved the values already. Those before 0.3.0 pass all of them as variables, also to an upgraded worker."""
        return all(self.origins[name].startswith("environment") for name in ("cluster.worker", "admin.socket"))

    def number(self, name: str) -> int:
        value = self.values[name]
        return value if isinstance(value, int) else 0

    def text(self, name: str) -> str:
        value = self.values[name]
        return value if isinstance(value, str) else ""

    def given(self, name: str) -> bool:
        return self.origins[name] != "default"


def cluster_enabled(settings: Settings) -> bool:
    """cluster.enabled; without it, whether an address or a seed of the cluster is set."""
    if settings.given("cluster.enabled"):
        return settings.inputs.cluster_enabled
    return any(settings.given(name) for name in ("cluster.node_addr", "cluster.advertised_node_addr", "cluster.seed_nodes"))


def nearest(name: str, known: Iterable[str]) -> str:
    """ "; did you mean 'x'?" for a mistyped name, "" without a similar name."""
    candidates = list(known)
    found = difflib.get_close_matches(name, candidates, 1, 0.6)
    if not found:
        last = name.rpartition(".")[2]
        found = [candidate for candidate in candidates if candidate.rpartition(".")[2] == last][:1]
    return f"; did you mean '{found[0]}'?" if found else ""


def _kafka_text(raw: Any) -> str:
    if isinstance(raw, bool):
        return "true" if raw else "false"
    if isinstance(raw, list):
        return ",".join(str(item) for item in raw)
    return str(raw)
