"""Compares how the old and the new nodes protect a restored cluster. A restore never opens records to the network unasked. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from broker.backup.archive import BackupError, NodeSettings
from broker.backup.node_settings import Feature, features_of
from broker.config import NodeConfig
from broker.metadata.image import MetadataImage
from chronik._base.address import is_loopback

_CONSEQUENCES = {
    Feature.LOGINS: "The old nodes required a login or a certificate. This one admits clients without.",
    Feature.ACLS: "The old nodes enforced ACLs. This one does not.",
    Feature.TLS: "The old nodes required TLS from clients. This one does not.",
    Feature.NODE_LOGINS: "The old nodes admitted only nodes with a login or a certificate. This one admits any.",
    Feature.PROTECTED_READING: "The old nodes had admin.protect_reading. This one shows its status to everybody.",
    Feature.AUDIT_LOG: "The old nodes wrote an audit log. This one has no audit.file.",
    Feature.DELEGATION_TOKENS: "Delegation tokens do not work until the nodes have the old delegation.token.secret.key.",
}
_WAIVED_BY = {Feature.LOGINS: "sasl.enabled.mechanisms", Feature.ACLS: "authorizer.class.name"}
"""An empty value of this setting says that the new cluster is meant to be open."""


def lost_guards(old: NodeSettings | None, image: MetadataImage, config: NodeConfig, stored: Mapping[int, Mapping[str, str]]) -> list[str]:
    """One sentence for each guard that the new node lacks. Raises BackupError if other machines could use that to read or write records.

    `stored`: the broker settings in the new cluster's `__meta`.
    """
    now = features_of(config, stored)
    if old is None:
        return _suspicions(image, now)
    lost = [feature for feature in Feature if feature in old.features and feature not in now]
    unasked = [feature for feature in lost if feature in _WAIVED_BY and not _is_waived(feature, config)]
    if unasked and _is_reachable(config):
        faults = " ".join(_CONSEQUENCES[feature] for feature in unasked)
        waivers = " ".join(f"--kafka-setting {_WAIVED_BY[feature]}=" for feature in unasked)
        raise BackupError(f"the new cluster would be open. {faults} Give it the old nodes' configuration; or, to run it open, add {waivers}")
    lines = [_CONSEQUENCES[feature] for feature in lost]
    if Feature.LOGINS in lost and Feature.ACLS in now:
        lines.append("The ACLs still apply, so a client that does not log in as one of the old users may see no topics.")
    return lines


def _is_reachable(config: NodeConfig) -> bool:
    """The REST proxy and the schema registry admit whom the Kafka port admits, but may bind another address."""
    hosts = [one.host for one in config.open_listeners]
    if config.admin.rest_proxy_port or config.admin.registry_port:
        hosts.append(config.services_host)
    return not all(map(is_loopback, hosts))


def _is_waived(feature: Feature, config: NodeConfig) -> bool:
    value = config.kafka.get(_WAIVED_BY[feature])
    return value is not None and not value.strip()


def _suspicions(image: MetadataImage, now: set[Feature]) -> list[str]:
    """A backup of 0.3.0 shows only indirectly how its nodes were protected."""
    lines = []
    if image.users and Feature.LOGINS not in now:
        lines.append("The backup has users, but this node admits clients without a login.")
    if image.acls and Feature.ACLS not in now:
        lines.append("The backup has ACLs, but this node does not enforce them.")
    return lines
