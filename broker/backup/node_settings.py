"""Notes what a node's own configuration adds to the cluster's metadata, so that a restore can keep it or name what differs. Pure.

It has no password, and no address or path of the machine.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import cast

from broker.backup.archive import NodeSettings
from broker.config import ListenerConfig, NodeConfig
from broker.settings import BROKER_SETTINGS, SettingValue, broker_settings, format_value
from broker.settings.broker import AUTHORIZER, KEEP_DELETED
from broker.settings.live import ALL_BROKERS, LiveSettings, required_mechanisms, static_settings

_OF_THE_MACHINE = {"broker.rack", "queued.max.request.bytes"}
_NOTED = [one.name for one in BROKER_SETTINGS.values() if one.acts and not one.sensitive and one.name not in {*_OF_THE_MACHINE, KEEP_DELETED}]


class Feature(StrEnum):
    """What a node does because of keys, files or secrets that no backup has. The values are stored in manifests."""

    LOGINS = "logins"
    ACLS = "acls"
    TLS = "tls"
    NODE_LOGINS = "node_logins"
    PROTECTED_READING = "protected_reading"
    AUDIT_LOG = "audit_log"
    DELEGATION_TOKENS = "delegation_tokens"


def live_settings(config: NodeConfig, stored: Mapping[int, Mapping[str, str]]) -> LiveSettings:
    """The settings of a node with this configuration, in a cluster that has these broker settings in `__meta`."""
    settings = LiveSettings(static_settings(config), config.node_id)
    settings.update(stored)
    return settings


def note_settings(config: NodeConfig, stored: Mapping[int, Mapping[str, str]], acting: Mapping[str, object] | None = None) -> NodeSettings:
    """Settings that are stored for all brokers are left out, because the backup has them in its metadata.

    `acting`: the settings of the running node, with the values of other nodes that keep more.
    """
    own = acting or live_settings(config, stored)
    common = LiveSettings(broker_settings({}), config.node_id)
    common.update({ALL_BROKERS: stored.get(ALL_BROKERS, {})})
    unusual = {name: format_value(cast(SettingValue, own[name])) or "" for name in _NOTED if own[name] != common[name]}
    return NodeSettings(unusual, tuple(sorted(features_of(config, stored))))


def features_of(config: NodeConfig, stored: Mapping[int, Mapping[str, str]]) -> set[Feature]:
    """Logins and TLS count only if no open listener lacks them."""
    settings = live_settings(config, stored)

    def identifies_clients(listener: ListenerConfig) -> bool:
        needs_certificate = listener.tls is not None and listener.tls.checks_clients
        return needs_certificate or bool(required_mechanisms(listener, settings, stored, config.node_id))

    found = {
        Feature.LOGINS: all(map(identifies_clients, config.open_listeners)),
        Feature.ACLS: bool(stored.get(ALL_BROKERS, {}).get(AUTHORIZER) or config.kafka.get(AUTHORIZER)),
        Feature.TLS: all(one.tls is not None for one in config.open_listeners),
        Feature.NODE_LOGINS: config.network.needs_certificates or config.network.logs_in,
        Feature.PROTECTED_READING: config.admin.protect_reading,
        Feature.AUDIT_LOG: bool(config.audit.file),
        Feature.DELEGATION_TOKENS: bool(settings.get("delegation.token.secret.key")),
    }
    return {feature for feature, is_on in found.items() if is_on}
