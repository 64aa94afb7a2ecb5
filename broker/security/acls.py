"""ACLs: which user may do what with which resource. Numbers and rule are those of Apache Kafka (StandardAuthorizer).

Of all ACLs that match a request, one that denies wins over those that allow. Without a match, the request is refused.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final

from broker.security.acl_hosts import can_match, host_key, network_of, networks_around
from broker.security.acl_table import AclKey as AclKey
from broker.security.acl_table import AclTable
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource

EVERYTHING: Final = "*"
"""As a name: all resources of the type. As a host: all hosts."""
CLUSTER_NAME: Final = "kafka-cluster"
"""The only name of a resource of type CLUSTER."""
ANONYMOUS: Final = "ANONYMOUS"
"""User of connections without a login."""
EVERYBODY: Final = "User:*"
NAME_CHARACTERS_MAX: Final = 255
"""Longest name in an ACL. Longer names of groups can only be matched by a prefix."""
ANSWERS_MAX: Final = 50_000
"""Answers that are kept for all clients together, at most 25 MB. Each client can ask for any name."""

_O = Operation
OPERATIONS: Final[Mapping[Resource, tuple[Operation, ...]]] = {
    Resource.TOPIC: (_O.READ, _O.WRITE, _O.CREATE, _O.DELETE, _O.ALTER, _O.DESCRIBE, _O.DESCRIBE_CONFIGS, _O.ALTER_CONFIGS),
    Resource.GROUP: (_O.READ, _O.DELETE, _O.DESCRIBE, _O.DESCRIBE_CONFIGS, _O.ALTER_CONFIGS),
    Resource.CLUSTER: (_O.CREATE, _O.ALTER, _O.DESCRIBE, _O.CLUSTER_ACTION, _O.DESCRIBE_CONFIGS, _O.ALTER_CONFIGS, _O.IDEMPOTENT_WRITE),
}
"""What can be done with a resource; responses list those that the client may do."""


def _bits(*operations: int) -> int:
    return sum(1 << operation for operation in operations)


_ALL: Final = _bits(_O.ALL)
_ALLOWED_BY: Final[Mapping[int, int]] = {
    _O.DESCRIBE: _bits(_O.DESCRIBE, _O.READ, _O.WRITE, _O.DELETE, _O.ALTER, _O.ALL),
    _O.DESCRIBE_CONFIGS: _bits(_O.DESCRIBE_CONFIGS, _O.ALTER_CONFIGS, _O.ALL),
}
"""Operations that allow another one. They deny only themselves."""


Acls = Mapping[AclKey, tuple[Acl, ...]]


def of_named_resource(acls: Acls, wanted: AclFilter) -> tuple[Acl, ...] | None:
    """All ACLs of the resource that `wanted` names. None if it can match several resources."""
    if wanted.resource != Resource.ANY and wanted.pattern in (Pattern.LITERAL, Pattern.PREFIXED) and wanted.name is not None:
        return acls.get((wanted.resource, wanted.pattern, wanted.name), ())
    return None


def places_for(acls: Acls, wanted: AclFilter) -> Sequence[Acls]:
    """The parts of `acls` in which to `select`, so that a long search can be done in steps."""
    named = of_named_resource(acls, wanted)
    return AclTable.of(acls).shards if named is None else [{(wanted.resource, wanted.pattern, wanted.name or ""): named}]


def select(acls: Acls, wanted: AclFilter) -> Iterator[Acl]:
    """The ACLs that `wanted` matches."""
    candidates = of_named_resource(acls, wanted)
    if candidates is None:
        candidates = tuple(acl for key, found in acls.items() if _selects(wanted, *key) for acl in found)
    for acl in candidates:
        if (
            wanted.principal in (None, acl.principal)
            and wanted.host in (None, acl.host)
            and wanted.operation in (Operation.ANY, acl.operation)
            and wanted.permission in (Permission.ANY, acl.permission)
        ):
            yield acl


def _selects(wanted: AclFilter, resource: int, pattern: int, name: str) -> bool:
    if wanted.resource not in (Resource.ANY, resource) or wanted.pattern not in (Pattern.ANY, Pattern.MATCH, pattern):
        return False
    if wanted.name is None or name == wanted.name:
        return True
    if wanted.pattern != Pattern.MATCH:
        return False
    return wanted.name.startswith(name) if pattern == Pattern.PREFIXED else name == EVERYTHING


Client = tuple[str, str]
"""(principal, host). ACLs keep a host as it was typed; here it is its `host_key`."""
Masks = tuple[int, int]
"""(operations that are allowed, operations that are denied), as sums of bits"""
_NOTHING: Final[Masks] = (0, 0)


def _allows(operation: int, allowed: int, denied: int) -> bool:
    wanted = 1 << operation | _ALL
    return not denied & wanted and bool(allowed & _ALLOWED_BY.get(operation, wanted))


@lru_cache(1_000)
def _permitted(resource: int, allowed: int, denied: int) -> int:
    return sum(1 << operation for operation in OPERATIONS[Resource(resource)] if _allows(operation, allowed, denied))


class Prefixes:
    """Finds the prefixes that a name begins with. `_lengths`: by first character, how many prefixes have each length."""

    __slots__ = ("_counts", "_lengths")

    def __init__(self, prefixes: Iterable[str] = ()) -> None:
        self._counts: Counter[str] = Counter()
        self._lengths: dict[str, Counter[int]] = {}
        for prefix in prefixes:
            self.count(prefix, 1)

    def count(self, prefix: str, change: int) -> None:
        """Add (1) or remove (-1) one use of a prefix."""
        lengths = self._lengths.get(prefix[:1])
        if lengths is None:
            lengths = self._lengths[prefix[:1]] = Counter()
        lengths[len(prefix)] += change
        self._counts[prefix] += change
        if not lengths[len(prefix)]:
            del lengths[len(prefix)]
        if not self._counts[prefix]:
            del self._counts[prefix]

    def of(self, name: str) -> Iterator[str]:
        """No ACL has an empty name, so neither is a prefix empty."""
        for length in self._lengths.get(name[:1], ()):
            if length <= len(name) and name[:length] in self._counts:
                yield name[:length]


class AclIndex:
    """`prefixes`: those that occur in `acls`. `grants`: the ACLs by client, because thousands of users can have a right to the same resource.

    `network_lengths`: the prefix lengths of all networks that have occurred as hosts. A client costs one look-up for each length.
    `of_networks`: the ACLs with such a host. `void`: those whose host matches no client; versions before 0.3.0 stored them.
    """

    __slots__ = ("acls", "grants", "network_lengths", "of_networks", "prefixes", "void")

    def __init__(self) -> None:
        self.acls: AclTable[Acl] = AclTable()
        self.prefixes = Prefixes()
        self.network_lengths: frozenset[int] = frozenset()
        self.of_networks: set[Acl] = set()
        self.void: set[Acl] = set()
        self.grants: dict[Client, dict[AclKey, Masks]] = {}

    def update(self, acls: AclTable[Acl]) -> None:
        """Runs on the event loop after each change, and looks only at the resources and principals that have changed."""
        for key, before, after in acls.changes_since(self.acls):
            if key[1] == Pattern.PREFIXED:
                self.prefixes.count(key[2], bool(after) - bool(before))
            if before:
                principals = {acl.principal for acl in set(before).symmetric_difference(after)}
                self._remove(key, [acl for acl in before if acl.principal in principals])
                self._add(key, [acl for acl in after if acl.principal in principals])
            else:
                self._add(key, after)
        self.acls = acls

    def _remove(self, key: AclKey, acls: Sequence[Acl]) -> None:
        self.of_networks.difference_update(acls)
        self.void.difference_update(acls)
        for client in {(acl.principal, host_key(acl.host)) for acl in acls}:
            del self.grants[client][key]
            if not self.grants[client]:
                del self.grants[client]

    def _add(self, key: AclKey, acls: Iterable[Acl]) -> None:
        for acl in acls:
            if "/" in acl.host and (network := network_of(acl.host)) is not None:
                self.network_lengths |= {network.prefixlen}
                self.of_networks.add(acl)
            elif not can_match(acl.host):
                self.void.add(acl)
            own = self.grants.setdefault((acl.principal, host_key(acl.host)), {})
            allowed, denied = own.get(key, _NOTHING)
            bit = 1 << acl.operation
            own[key] = (allowed, denied | bit) if acl.permission == Permission.DENY else (allowed | bit, denied)


class Rules:
    """The ACLs and settings of one metadata version. `super_users` may do everything. `is_open`: everybody may use a resource that no ACL matches.

    `answers`: cached decisions, by (rights, operation, resource type, name). `index`: taken over from the previous rules, and updated.
    """

    __slots__ = ("acls", "answers", "index", "is_open", "super_users")

    def __init__(self, acls: Acls, super_users: frozenset[str] = frozenset(), is_open: bool = False, index: AclIndex | None = None) -> None:
        self.acls = acls
        self.super_users = super_users
        self.is_open = is_open
        self.answers: dict[tuple[Rights, int, int, str | None], bool] = {}
        self.index = index or AclIndex()
        self.index.update(AclTable.of(acls))


class Rights:
    """What one user may do from one host. Each question is decided once for each version of the rules.

    `_grants`: the ACLs that concern this client, from the first question on. `unlimited`: a super user; callers skip all checks. `reported`: kinds
    of refusals that are already in the log.
    """

    __slots__ = ("_grants", "_indexed", "host", "principal", "reported", "rules", "unlimited", "user")

    def __init__(self, rules: Rules, user: str, host: str) -> None:
        self.user = user
        self.host = host
        self.principal = f"User:{user}"
        self.apply(rules)

    def apply(self, rules: Rules) -> None:
        """Replace the rules."""
        self.rules = rules
        self._indexed: AclTable[Acl] = rules.index.acls
        self.unlimited = self.principal in rules.super_users
        self.reported: set[tuple[int, int]] = set()
        self._grants: list[dict[AclKey, Masks]] | None = None

    def may(self, operation: int, resource: int, name: str = CLUSTER_NAME) -> bool:
        question = (self, operation, resource, name)
        answer = self.rules.answers.get(question)
        if answer is None:
            answer = _allows(operation, *self._masks(resource, name))
            if len(name) <= NAME_CHARACTERS_MAX and name.isascii():
                self._keep(question, answer)
        return answer

    def may_somewhere(self, operation: int, resource: int) -> bool:
        """Whether there is any resource of this type with which the user may do it."""
        question = (self, operation, resource, None)
        answer = self.rules.answers.get(question)
        if answer is None:
            answer = self.may(operation, resource, "hardcode") or self._somewhere(operation, resource)
            self._keep(question, answer)
        return answer

    def _keep(self, question: tuple[Rights, int, int, str | None], answer: bool) -> None:
        if len(self.rules.answers) >= ANSWERS_MAX:
            self.rules.answers.clear()
        self.rules.answers[question] = answer

    def _matching(self, resource: int, name: str) -> Iterator[AclKey]:
        """The keys under which there can be ACLs for a resource."""
        yield (resource, Pattern.LITERAL, name)
        yield (resource, Pattern.LITERAL, EVERYTHING)
        for prefix in self.rules.index.prefixes.of(name):
            yield (resource, Pattern.PREFIXED, prefix)

    def _own(self) -> list[dict[AclKey, Masks]]:
        if self._grants is None or self.rules.index.acls is not self._indexed:  # replaced rules may still serve a long request
            self._indexed = self.rules.index.acls
            lengths = self.rules.index.network_lengths
            hosts = (self.host, EVERYTHING, *(networks_around(self.host, lengths) if lengths else ()))
            clients = ((principal, host) for principal in (self.principal, EVERYBODY) for host in hosts)
            self._grants = [found for client in clients if (found := self.rules.index.grants.get(client))]
        return self._grants

    def operations(self, resource: int, name: str) -> int:
        """All that the user may do with a resource, as a sum of bits."""
        return _permitted(resource, *self._masks(resource, name))

    def _masks(self, resource: int, name: str) -> Masks:
        """What the ACLs for a resource allow and deny this client."""
        grants, acls = self._own(), self.rules.index.acls
        if not grants and not self.rules.is_open:
            return _NOTHING
        allowed = denied = 0
        found = False
        for key in self._matching(resource, name):
            if key in acls:
                found = True
                for own in grants:
                    masks = own.get(key, _NOTHING)
                    allowed |= masks[0]
                    denied |= masks[1]
        return (allowed, denied) if found or not self.rules.is_open else (_ALL, 0)

    def _somewhere(self, operation: int, resource: int) -> bool:
        """An ACL allows it that no other one takes back completely (KIP-679)."""
        wanted, grants = 1 << operation | _ALL, self._own()
        denied = {key for own in grants for key, masks in own.items() if masks[1] & wanted and key[0] == resource}
        if (resource, Pattern.LITERAL, EVERYTHING) in denied:
            return False
        allowed = (key for own in grants for key, masks in own.items() if masks[0] & wanted and key[0] == resource)
        return any(not self._taken_back(key, denied) for key in allowed)

    def _taken_back(self, key: AclKey, denied: set[AclKey]) -> bool:
        resource, pattern, name = key
        if pattern == Pattern.LITERAL and (name == EVERYTHING or key in denied):
            return name != EVERYTHING
        return any((resource, Pattern.PREFIXED, prefix) in denied for prefix in self.rules.index.prefixes.of(name))
