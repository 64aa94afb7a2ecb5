"""The values of its configuration that a node publishes in `__meta`, and how other nodes read them (docs/adr/0121). Pure.

A node publishes what must be the same on all nodes (`sameness`): the settings that it sets, and the keys that differ from their defaults.
Of a secret it publishes only that it is set.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import is_dataclass, replace
from pathlib import Path
from typing import Final

from broker.config import Issuer, ListenerConfig, NodeConfig, keys_of, single_node
from broker.settings import BROKER_SETTINGS, SettingDefinition, SettingType, SettingValue, StaticSettings, format_value, parse
from broker.settings.sameness import LISTENER_SECURITY, must_be_same
from chronik._kafka.errors import KafkaError

HIDDEN: Final = "(set)"
_NO_ISSUER: Final = Issuer("", "", ())
_CERTIFICATES: Final = "+certificates"


def _security_of(listener: ListenerConfig) -> str:
    """Such as OUTSIDE:SASL_SSL, or SSL+certificates. A single port's logins with passwords are in sasl.enabled.mechanisms instead."""
    tls = listener.tls
    needs_certificate = tls is not None and tls.checks_clients and not (tls.stores is not None and tls.stores.certificate_optional)
    protocol = ("SASL_" if listener.mechanisms else "") + ("PLAINTEXT" if tls is None else "SSL") + (_CERTIFICATES if needs_certificate else "")
    return f"{listener.name}:{protocol}" if listener.name else protocol


def identifying_listeners(security: str) -> dict[str, bool]:
    """From the value of LISTENER_SECURITY: by name, whether each listener demands a login or a certificate."""
    parts = (one.rpartition(":") for one in security.split(","))
    return {name: protocol.startswith("SASL_") or protocol.endswith(_CERTIFICATES) for name, _, protocol in parts}


def key_values(config: NodeConfig) -> dict[str, SettingValue]:
    """The keys that must be the same on all nodes."""
    issuer = config.issuer or _NO_ISSUER
    values: dict[str, SettingValue] = {
        "oauth.issuer": issuer.name,
        "oauth.audience": ",".join(sorted(issuer.audiences)),
        "oauth.user_claim": issuer.user_claim,
        "admin.principal_rules": config.admin.principal_rules,
        LISTENER_SECURITY: ",".join(map(_security_of, config.open_listeners)),
    }
    for section in filter(is_dataclass, (getattr(config, name) for name in config.__slots__)):
        for field, key in keys_of(type(section)).items():
            value = getattr(section, field)
            values[key.name] = HIDDEN if key.secret and value else value
    return {name: value for name, value in values.items() if must_be_same(name)}


KEY_DEFAULTS: Final = key_values(single_node(Path()))
_TYPES: Final[Mapping[type, SettingType]] = {bool: SettingType.BOOLEAN, int: SettingType.LONG, str: SettingType.STRING}
_DEFINITIONS: Final = {
    **{name: SettingDefinition(name, _TYPES[type(default)], format_value(default), "") for name, default in KEY_DEFAULTS.items()},
    **{name: replace(one, valid=None) for name, one in BROKER_SETTINGS.items() if must_be_same(name)},
}
DEFAULTS: Final = {name: one.default_value for name, one in _DEFINITIONS.items()}


def publish(config: NodeConfig, static: StaticSettings) -> dict[str, str]:
    """What a node with this configuration publishes, as texts by name."""
    values = {name: value for name, value in key_values(config).items() if value != KEY_DEFAULTS[name]}
    for name in sorted(filter(must_be_same, static.configured)):
        values[name] = HIDDEN if BROKER_SETTINGS[name].sensitive and static[name] else static[name]
    return {name: format_value(value) or "" for name, value in values.items()}


def read_published(published: Mapping[str, str]) -> dict[str, object]:
    """Typed values of all that must be the same. Names and values that only another release knows are ignored."""
    values: dict[str, object] = dict(DEFAULTS)
    for name, text in published.items():
        if name in _DEFINITIONS:
            with suppress(KafkaError):
                values[name] = parse(_DEFINITIONS[name], text)
    return values
