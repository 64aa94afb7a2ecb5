"""Decides what clients may do, by the ACLs in the metadata. `broker.serving.permissions` says which rights each API needs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from broker.io import audit
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_3
from broker.metadata.operations.acls import acls_are_enforced, cluster_settings, super_users
from broker.network.request import ClientConnection
from broker.network.stats import NetworkStats
from broker.security.acls import ANONYMOUS, CLUSTER_NAME, Rights, Rules
from broker.settings import StaticSettings, format_value
from broker.settings.broker import ACL_SETTINGS, OPEN_WITHOUT_ACLS
from chronik._base.address import canonical_host, host_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.acls import Operation, Resource
from wal.troubles import UNTIL_CLEARED, Trouble

log = logging.getLogger("chronik_server")

CLIENTS_MAX = 10_000
"""Pairs of user and host whose rights are kept."""
DENIED: Mapping[int, ErrorCode] = {
    Resource.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    Resource.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    Resource.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    Resource.USER: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    Resource.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
NOT_ENFORCED = Trouble("acl_not_enforced", "replace these ACLs (chronik acl list), or upgrade the nodes named", expires_ms=UNTIL_CLEARED)


class Authorizer:
    """One per node. Loop thread only. Use: `update` with each metadata image, `rights` for each request.

    `active`: whether ACLs are enforced. If not, nothing else is looked at.
    `version` increases with each change of the rules, and `on_change` is then called.
    """

    __slots__ = ("_clients", "_configured", "_rules", "_settings", "_stats", "active", "on_change", "version", "warn")

    def __init__(self, stats: NetworkStats, static: StaticSettings) -> None:
        self._configured = {name: format_value(static[name]) or "" for name in ACL_SETTINGS if name in static.configured}
        self.active = False
        self.version = 0
        self.on_change: Callable[[], None] | None = None
        self.warn: Callable[[str], None] = log.warning
        self._stats = stats
        self._rules = Rules({})
        self._settings: Mapping[str, str] = {}
        self._clients: dict[tuple[str, str], Rights] = {}

    def update(self, image: MetadataImage) -> None:
        """Apply the ACLs and settings of a new image."""
        settings = cluster_settings(image)
        if image.acls is not self._rules.acls or settings is not self._settings:
            self._replace_rules(image, settings)
            self.version += 1
            if self.on_change is not None:
                self.on_change()
        self._report_unenforced(image)

    def _report_unenforced(self, image: MetadataImage) -> None:
        """Show in the node's health the stored ACLs that do not act on all nodes."""
        index, troubles = self._rules.index, self._stats.troubles
        older = ", ".join(str(node) for node, broker in image.brokers.items() if broker.feature_level < RELEASE_0_3)
        for subject, acls, reason in (
            ("void", index.void, "ACLs whose host is no IP address or network match no client"),
            ("networks", index.of_networks if older else (), f"nodes before 0.3.0 ({older}) ignore ACLs for networks"),
        ):
            if acls and self.active:
                one = next(iter(acls))
                troubles.report(NOT_ENFORCED, f"{reason}: {len(acls)}, such as one for the host {one.host!r}", subject, count=0)
            else:
                troubles.clear(NOT_ENFORCED, subject)

    def _replace_rules(self, image: MetadataImage, settings: Mapping[str, str]) -> None:
        self._settings = settings
        settings = {**self._configured, **settings}
        self._rules = Rules(image.acls, super_users(settings), settings.get(OPEN_WITHOUT_ACLS, "").lower() == "true", self._rules.index)
        for rights in self._clients.values():  # now: those of an idle connection would keep the old rules in memory
            rights.apply(self._rules)
        active = acls_are_enforced(image, self._configured)
        if active != self.active:
            self.active = active
            if active:
                log.info("ACLs are enforced; %s may do everything", ", ".join(sorted(self._rules.super_users)) or "nobody")
            else:
                log.warning("ACLs are no longer enforced: every client may do everything")

    def rights(self, connection: ClientConnection) -> Rights | None:
        """What the client may do; None = everything."""
        if not self.active:
            return None
        session, rights = connection.session, connection.rights
        user = (session.user if session is not None else "") or ANONYMOUS
        if rights is None or rights.user != user:
            if session is not None and session.source == "node":
                return None
            rights = connection.rights = self.rights_of(user, canonical_host(host_of(connection.peer)))
        elif rights.rules is not self._rules:  # there were more than CLIENTS_MAX
            rights.apply(self._rules)
        return None if rights.unlimited else rights

    def rights_of(self, user: str, host: str) -> Rights:
        """They count only while ACLs are `active`. `host` is canonical."""
        rights = self._clients.get((user, host))
        if rights is None:
            if len(self._clients) >= CLIENTS_MAX:
                self._clients = {}
            rights = self._clients[user, host] = Rights(self._rules, user, host)
        return rights

    def refuse(self, rights: Rights, operation: Operation, resource: Resource, name: str = CLUSTER_NAME) -> KafkaError:
        """The error for an operation that is not allowed. The first one of each kind is logged for each client.

        Its text does not contain `name`: the client may have given only the id of a topic.
        """
        self._stats.denied += 1
        audit.write("Access", audit.REFUSED, rights.user, rights.host, operation=operation.name, resource=resource.name, name=name)
        kind = resource.name.lower().replace("_", " ")
        if (operation, resource) not in rights.reported:
            rights.reported.add((operation, resource))
            which = "" if resource == Resource.CLUSTER else f" {name[:100]!r}"
            self.warn(f"ACLs do not allow {rights.principal} from {rights.host} to perform {operation.name} on the {kind}{which}")
        return KafkaError(DENIED[resource], f"ACLs do not allow {rights.principal} to perform {operation.name} on this {kind}.")
