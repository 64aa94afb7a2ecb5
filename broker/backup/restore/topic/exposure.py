"""Finds out whether more users can read a topic's records under another name. ACLs belong to names, and a restore copies none. Pure."""

from __future__ import annotations

from broker.security.acls import EVERYTHING, Acls
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource


def is_exposed(acls: Acls, name: str, other: str, open_without_acls: bool) -> bool:
    """Whether somebody who cannot read `name` may be able to read `other`. In doubt it is true: wildcards among users and hosts are not resolved."""
    before, after = _matching(acls, name), _matching(acls, other)
    if open_without_acls and not (before and after):
        return bool(before)
    allowed = _readers(after, Permission.ALLOW)
    newly_allowed = allowed - _readers(before, Permission.ALLOW)
    no_longer_denied = _readers(before, Permission.DENY) - _readers(after, Permission.DENY)
    return bool(newly_allowed or (allowed and no_longer_denied))


def _matching(acls: Acls, name: str) -> list[Acl]:
    prefixes = ((Pattern.PREFIXED, name[: length + 1]) for length in range(len(name)))
    patterns = ((Pattern.LITERAL, name), (Pattern.LITERAL, EVERYTHING), *prefixes)
    return [acl for pattern, text in patterns for acl in acls.get((Resource.TOPIC, pattern, text), ())]


def _readers(acls: list[Acl], permission: Permission) -> set[tuple[str, str]]:
    """The principals and hosts that are allowed to read, or denied it."""
    return {(acl.principal, acl.host) for acl in acls if acl.permission == permission and acl.operation in (Operation.READ, Operation.ALL)}
