"""Users and ACLs of a test cluster, and what its clients need to connect."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from broker.security.acls import CLUSTER_NAME
from broker.settings.endpoints import items
from broker.settings.live import security_protocol
from chronik._kafka.client.administration import acls, users
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from chronik._kafka.security.credentials import PLAIN, SHA_256, SHA_512
from cli.config import nearest
from cli.testing.attempts import Attempt, retry, wait_for_all_nodes
from cli.testing.clusters import Cluster, ClusterError
from cli.testing.layout import MUTUAL

CERTIFICATE_USER = "app"
"""The user of a client certificate, if the test names none."""
_OPERATIONS = {one.name.lower(): one for one in Operation if one != Operation.ANY}
_ALL_ACLS = AclFilter(Resource.ANY, None, Pattern.ANY, None, None, Operation.ANY, Permission.ANY)


def create_users(cluster: Cluster) -> None:
    """Create the users of the options; returns when they can log in to every node."""
    passwords = cluster.layout.options.users
    if not passwords:
        return
    for name, password in passwords.items():
        retry(cluster, f"user {name!r} was not created", partial(users.set_password, name=name, password=password))

    def has_all(client: Attempt) -> bool:
        found = users.find(client)
        return all({SHA_256, SHA_512}.issubset(found.get(name, ())) for name in passwords)

    wait_for_all_nodes(cluster, "the users", has_all)


def add_acls(cluster: Cluster, user: str, operations: Sequence[str], resources: Mapping[str, str], prefix: bool, allow: bool) -> None:
    """Add an ACL for each operation on each resource; returns when they act on every running node. `resources`: names by type."""
    principal = user if user.startswith("User:") else f"User:{user}"
    permission = Permission.ALLOW if allow else Permission.DENY
    wanted = []
    for kind, name in resources.items():
        resource = Resource[kind.upper()]
        is_cluster = resource == Resource.CLUSTER
        pattern = Pattern.PREFIXED if prefix and not is_cluster else Pattern.LITERAL
        wanted += [Acl(resource, CLUSTER_NAME if is_cluster else name, pattern, principal, "*", _operation(one), permission) for one in operations]
    added = retry(cluster, "no ACL was added (a cluster enforces them with acls=True)", partial(acls.add, acls=wanted))

    def has_all(client: Attempt) -> bool:
        found = acls.find(client, _ALL_ACLS)
        return all(row in found for row in added)

    wait_for_all_nodes(cluster, "the ACLs", has_all)


def _operation(text: str) -> Operation:
    name = text.lower().replace("-", "_")
    if name not in _OPERATIONS:
        raise ClusterError(f"unknown operation {text!r}{nearest(name, _OPERATIONS) or '; there are ' + ', '.join(_OPERATIONS)}")
    return _OPERATIONS[name]


def client_access(cluster: Cluster, user: str | None) -> dict[str, Any]:
    """The fields of `chronik.testing.clients.Access` for the first listener. Without `user`: for the first one."""
    layout = cluster.layout
    first = layout.nodes[0]
    mechanisms = first.listener.mechanisms
    if not first.listener.name:
        mechanisms += tuple(items(first.settings.get("sasl.enabled.mechanisms", "").upper()))
    access: dict[str, Any] = {"protocol": security_protocol(first.listener, mechanisms)}
    logins = _logins(mechanisms, layout.options.users, first.listener.plain_users)
    if logins:
        user = next(iter(logins)) if user is None else user
        if user not in logins:
            raise ClusterError(f"there is no user {user!r}; the cluster has {', '.join(map(repr, logins))}")
        access["user"] = user
        access["mechanism"], access["password"] = logins[user]
    elif user is not None and layout.options.tls != MUTUAL:
        raise ClusterError(f"there is no user {user!r}; start the cluster with users={{{user!r}: 'a password'}}")
    elif mechanisms:
        access["mechanism"] = mechanisms[0]
    if layout.certificates is not None:
        access["ca_file"] = str(layout.certificates.ca_file)
        if layout.options.tls == MUTUAL:
            try:
                access["certificate_file"] = str(layout.certificates.of_user(CERTIFICATE_USER if user is None else user))
            except ValueError as error:
                raise ClusterError(f"no certificate can name the user {user!r}: {error}") from None
    return access


def _logins(mechanisms: Sequence[str], of_cluster: Mapping[str, str], of_jaas: Mapping[str, str] | None) -> dict[str, tuple[str, str]]:
    """Mechanism and password, by user. With users from JAAS, PLAIN accepts no others."""
    usable = (SHA_512, SHA_256, PLAIN) if of_jaas is None else (SHA_512, SHA_256)
    mechanism = next((one for one in usable if one in mechanisms), None)
    logins = {} if mechanism is None else {user: (mechanism, password) for user, password in of_cluster.items()}
    if PLAIN in mechanisms:
        logins |= {user: (PLAIN, password) for user, password in (of_jaas or {}).items()}
    return logins
