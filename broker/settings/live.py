"""Current broker settings: static ones from the configuration, overridden by dynamic ones from `__meta`.

Precedence: dynamic for this broker, dynamic for all brokers, configuration, inherited in a restore. Stored values that are invalid (written by
another version) and read-only settings are ignored.
`chronik.topic.undelete.ms` acts only if it is set for all brokers: every leader of `__meta` must delete data at the same time.
Where nodes differ in a setting that deletes or protects data, the value that keeps more replaces that of this node (`sameness.KEEPING`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set
from typing import cast

from broker.config import WORKER_STRIDE, ListenerConfig, NodeConfig
from broker.settings import StaticSettings, broker_settings, in_unit_of_topics
from broker.settings.broker import BROKER_SETTINGS, KEEP_DELETED
from broker.settings.definition import SettingValue
from broker.settings.endpoints import items
from broker.settings.inherited import inherited_settings
from broker.settings.kept import stored_value
from broker.settings.published import DEFAULTS, KEY_DEFAULTS, read_published
from broker.settings.sameness import KEEPING, OTHER_UNITS
from chronik._base.address import join_address
from chronik._kafka.security.credentials import MECHANISMS, OAUTHBEARER

ALL_BROKERS = -1
LOGINS = "sasl.enabled.mechanisms"


def static_settings(config: NodeConfig) -> StaticSettings:
    """All broker settings, typed, with defaults and with the values that the node's configuration determines."""
    settings, first = broker_settings(config.kafka), config.listeners[0]
    for name in ("broker.id", "node.id"):
        settings.configure(name, config.node_id)
    for name in ("log.dir", "log.dirs"):
        settings.configure(name, str(config.data_dir))
    if any(one.issuer for one in config.open_listeners) and LOGINS in config.kafka:
        wanted = items(config.kafka[LOGINS].upper())
        settings.configure(LOGINS, tuple(name for name in (*MECHANISMS, OAUTHBEARER) if name in wanted))
    named = {one.name or security_protocol(one, required_mechanisms(one, settings, {}, config.node_id)): one for one in config.open_listeners}
    settings.configure("listeners", tuple(f"{name}://{join_address(one.host, one.port)}" for name, one in named.items()))
    advertised = (f"{name}://{join_address(one.advertised_host, one.advertised_port or one.port)}" for name, one in named.items())
    settings.configure("advertised.listeners", tuple(advertised))
    for name in settings.configured:  # DescribeConfigs must claim no protection that is missing
        if name.endswith(".policy.class.name") or (not first.name and name.startswith(("ssl.", "listener.", "inter.broker.listener."))):
            settings[name] = BROKER_SETTINGS[name].default_value
    if config.network.tls is not None or config.network.logs_in or "security.inter.broker.protocol" in settings.configured:
        protocol = "PLAINTEXT" if config.network.tls is None else "SSL"
        settings.configure("security.inter.broker.protocol", f"SASL_{protocol}" if config.network.logs_in else protocol)
    if not first.name:
        settings["ssl.client.auth"] = "required" if first.tls is not None and first.tls.checks_clients else "none"
    return settings


def required_mechanisms(
    listener: ListenerConfig, settings: Mapping[str, object], dynamic: Mapping[int, Mapping[str, str]], node_id: int
) -> tuple[str, ...]:
    """Those with which the clients of `listener` must log in; () = they need not.

    Logins that the cluster requires apply to every listener. The cluster cannot switch off those of a named listener, nor bearer tokens.
    """
    if listener.name:
        stored = (dynamic.get(broker, {}).get(LOGINS) for broker in (ALL_BROKERS, node_id))
        settings = {name: value for text in stored if text is not None for name, value in _typed(LOGINS, text).items()}
    enabled = settings.get(LOGINS)
    with_passwords = tuple(name for name in MECHANISMS if isinstance(enabled, tuple) and name in enabled)
    if with_passwords and listener.issuer is not None:
        return (*with_passwords, OAUTHBEARER)
    return with_passwords or listener.mechanisms


def security_protocol(listener: ListenerConfig, mechanisms: tuple[str, ...]) -> str:
    """What a client must write as `security.protocol`."""
    return ("SASL_" if mechanisms else "") + ("SSL" if listener.tls is not None else "PLAINTEXT")


class LiveSettings(Mapping[str, object]):
    """Mapping from name to typed value: all broker settings, and the keys that must be the same on all nodes. Only `update` changes it.

    `published`: what this node publishes about its configuration. `published_by`: the same for all brokers, by id, this one first.
    `nodes`: the values that must be the same, as each of them would have them alone.
    """

    __slots__ = ("_now", "node_id", "nodes", "published", "published_by", "static")

    def __init__(self, static: StaticSettings, node_id: int, published: Mapping[str, str] | None = None) -> None:
        self.static = static
        self.node_id = node_id
        self.published = dict(published or {})
        self.published_by: Mapping[int, Mapping[str, str]] = {}
        self.nodes: Mapping[int, Mapping[str, object]] = {}
        self._now: dict[str, object] = {}
        self.update({})

    def update(self, dynamic: Mapping[int, Mapping[str, str]], published: Mapping[int, Mapping[str, str]] | None = None) -> set[str]:
        """Apply the dynamic settings of a metadata image (by broker id, -1 = all brokers), and what its brokers have published.

        Returns the names whose value changed.
        """
        own = read_published(self.published)
        keys = {name: own[name] for name in KEY_DEFAULTS}
        now = _with_dynamic({**keys, **self.static}, self.static.configured, dynamic, self.node_id)
        others = {node: texts for node, texts in (published or {}).items() if node != self.node_id}
        self.published_by = {self.node_id: self.published, **others}
        self.nodes = {
            node: _comparable(_with_dynamic(read_published(texts), texts.keys(), dynamic, node)) for node, texts in self.published_by.items()
        }
        for name, rule in KEEPING.items():
            values = [values[name] for values in self.nodes.values()]
            if len(set(values)) > 1:
                now[name] = rule.choose(self._of_machines(name))
        changed = {name for name in now.keys() | self._now.keys() if now.get(name) != self._now.get(name)}
        self._now = now
        return changed

    def _of_machines(self, name: str) -> list[object]:
        """The values of a setting, that of this node first. The workers of a machine count once if they agree."""
        return [value for _, value in dict.fromkeys((node % WORKER_STRIDE, values[name]) for node, values in self.nodes.items())]

    def __getitem__(self, name: str) -> object:
        return self._now[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._now)

    def __len__(self) -> int:
        return len(self._now)


def _with_dynamic(static: Mapping[str, object], configured: Set[str], dynamic: Mapping[int, Mapping[str, str]], node_id: int) -> dict[str, object]:
    """The settings of a broker whose configuration has `static`, of which it sets `configured`."""
    values = {**static, KEEP_DELETED: BROKER_SETTINGS[KEEP_DELETED].default_value, **inherited_settings(dynamic, configured)}
    for broker in (ALL_BROKERS, node_id):
        for name, text in dynamic.get(broker, {}).items():
            if name != KEEP_DELETED or broker == ALL_BROKERS:
                values.update(_typed(name, text))
    return values


def _comparable(values: Mapping[str, object]) -> dict[str, object]:
    """Those that must be the same, each in one unit."""
    found = {name: values[name] for name in DEFAULTS}
    for name, others in OTHER_UNITS.items():
        given = next(one for one in (name, *others) if values[one] is not None)
        found[name] = in_unit_of_topics(given, cast(SettingValue, values[given]))
        for other in others:
            del found[other]
    return found


def _typed(name: str, text: str) -> dict[str, SettingValue]:
    definition = BROKER_SETTINGS.get(name)
    if definition is None or definition.read_only:
        return {}
    value, _ = stored_value(definition, text)
    return {} if value is None else {name: value}
