"""Finds out whether more users can read a topic's records under another name. Only a replaced topic takes its ACLs along. Pure."""

from __future__ import annotations

from broker.metadata.operations.renaming import acls_of_topic
from broker.security.acls import Acls
from chronik._kafka.security.acls import Acl, Operation, Permission


def is_exposed(acls: Acls, name: str, other: str, open_without_acls: bool, keeps_acls: bool = False) -> bool:
    """Whether somebody who cannot read `name` may be able to read `other`. In doubt it is true: wildcards among users and hosts are not resolved."""
    before = acls_of_topic(acls, name)
    after = acls_of_topic(acls, other) + (before if keeps_acls else [])
    if open_without_acls and not (before and after):
        return bool(before)
    allowed = _readers(after, Permission.ALLOW)
    newly_allowed = allowed - _readers(before, Permission.ALLOW)
    no_longer_denied = _readers(before, Permission.DENY) - _readers(after, Permission.DENY)
    return bool(newly_allowed or (allowed and no_longer_denied))


def _readers(acls: list[Acl], permission: Permission) -> set[tuple[str, str]]:
    """The principals and hosts that are allowed to read, or denied it."""
    return {(acl.principal, acl.host) for acl in acls if acl.permission == permission and acl.operation in (Operation.READ, Operation.ALL)}
