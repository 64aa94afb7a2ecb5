"""Operations on ACLs, and the settings that switch them on.

They act when `authorizer.class.name` is set for all brokers. Below that, the configuration of a node counts for that node, as in Kafka.
"""

from __future__ import annotations

from collections.abc import Mapping

from broker.metadata import records as r
from broker.metadata.builder import DEFAULT_BROKER
from broker.metadata.image import MetadataImage
from broker.metadata.levels import ACLS, MANY_ACLS, RELEASE_0_3, check_finalized
from broker.metadata.operations.draft import Draft, ItemResult, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.security.acl_hosts import can_match, network_of
from broker.security.acl_table import AclTable
from broker.security.acls import ANONYMOUS, CLUSTER_NAME, NAME_CHARACTERS_MAX, AclKey, places_for, select
from broker.settings.broker import ACL_SETTINGS, AUTHORIZER, SUPER_USERS
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource

ACLS_MAX = 200_000
AT_ONCE_MAX = 10_000
"""ACLs that one operation searches. Also the limit for one resource, whose ACLs each change copies, and for a cluster with older nodes."""
_RESOURCES = frozenset(Resource) - {Resource.ANY}
_OPERATIONS = frozenset(Operation) - {Operation.ANY}
AUTHORIZERS = ("StandardAuthorizer", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
_NO_SETTINGS: Mapping[str, str] = {}
_ADVICE = "chronik config set broker all 'super.users=User:NAME' authorizer.class.name=StandardAuthorizer"


def cluster_settings(image: MetadataImage) -> Mapping[str, str]:
    """The same object until a setting changes."""
    return image.broker_configs.get(DEFAULT_BROKER, _NO_SETTINGS)


def acls_are_enforced(image: MetadataImage, configured: Mapping[str, str] = _NO_SETTINGS) -> bool:
    """`configured`: the settings in the configuration of this node."""
    return bool(cluster_settings(image).get(AUTHORIZER) or configured.get(AUTHORIZER))


def super_users(settings: Mapping[str, str]) -> frozenset[str]:
    """Principals, as "User:name"."""
    return frozenset(item.strip() for item in settings.get(SUPER_USERS, "").split(";") if item.strip())


def check_settings(draft: Draft, name: str, settings: Mapping[str, str], current: Mapping[str, str]) -> None:
    """Raise KafkaError if the new `settings` of broker `name` ("" = all) would lock everybody out, or would act on some nodes only."""
    changed = [key for key in ACL_SETTINGS if settings.get(key) != current.get(key)]
    if not changed:
        return
    if name and any(key in settings for key in changed):
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"{changed[0]} belongs to the cluster; set it for all brokers: {_ADVICE}")
    authorizer = settings.get(AUTHORIZER, "")
    if name or not authorizer:
        return
    if authorizer not in AUTHORIZERS:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"There is no authorizer {authorizer!r}; the only one is {AUTHORIZERS[0]}.")
    known = {f"User:{user}" for user in (*draft.image.users, ANONYMOUS)}
    if draft.policy.has_issuer or any(one.own_users for broker in draft.image.brokers.values() for one in broker.listeners):
        known |= {user for user in super_users(settings) if user.startswith("User:")}
    if not super_users(settings) & known:
        text = "super.users names no existing user, so nobody could manage ACLs. Create one (chronik user create NAME), and set both: "
        raise KafkaError(ErrorCode.INVALID_CONFIG, text + _ADVICE)


class CreateAcls(OperationBase, frozen=True, omit_defaults=True):
    """Returns one result per ACL. One that exists already is no error."""

    acls: tuple[Acl, ...]

    def execute(self, draft: Draft) -> OperationResult:
        items = []
        known = draft.image.acls
        count = AclTable.of(known).count
        added: dict[Acl, None] = {}
        present: dict[AclKey, set[Acl]] = {}  # thousands of users can have a right to the same resource
        for acl in self.acls:
            try:
                check_acl(draft.image, acl)
                key = (acl.resource, acl.pattern, acl.name)
                if key not in present:
                    present[key] = set(known.get(key, ()))
                if acl not in present[key]:
                    if count + len(added) >= ACLS_MAX:
                        raise KafkaError(ErrorCode.POLICY_VIOLATION, f"The cluster has {ACLS_MAX} ACLs, its limit. Use prefixes, or delete others.")
                    if len(present[key]) >= AT_ONCE_MAX:
                        raise KafkaError(ErrorCode.POLICY_VIOLATION, f"The resource has {AT_ONCE_MAX} ACLs, its limit. Use User:*, or delete others.")
                    present[key].add(acl)
                    added[acl] = None
            except KafkaError as error:
                items.append(ItemResult.of(error))
            else:
                items.append(ItemResult())
        if added:
            draft.use_level(ACLS if count + len(added) <= AT_ONCE_MAX else MANY_ACLS)
            draft.add(r.AclsChanged(added=tuple(added)))
        return OperationResult(items=tuple(items))


class DeleteAcls(OperationBase, frozen=True, omit_defaults=True):
    """Returns for each filter the ACLs that it matched. Two filters may match the same one. `part`: search only this one of `parts`."""

    filters: tuple[AclFilter, ...]
    part: int = 0
    parts: int = 1

    def execute(self, draft: Draft) -> OperationResult:
        found = []
        for wanted in self.filters:
            places = places_for(draft.image.acls, wanted)[self.part :: self.parts]
            found.append(tuple(acl for place in places if place for acl in select(place, wanted)))
        removed = dict.fromkeys(acl for matched in found for acl in matched)
        if removed:
            draft.add(r.AclsChanged(removed=tuple(removed)))
        return OperationResult(items=tuple(ItemResult(acls=matched) for matched in found))


def check_acl(image: MetadataImage, acl: Acl) -> None:
    """Raise KafkaError for an ACL that is invalid, or that some node would not enforce. The texts are Kafka's, where it has one."""
    problem = ""
    if acl.resource not in _RESOURCES:
        problem = f"Invalid resourceType {acl.resource}"
    elif acl.pattern not in (Pattern.LITERAL, Pattern.PREFIXED):
        problem = f"Invalid patternType {acl.pattern}"
    elif acl.operation not in _OPERATIONS:
        problem = f"Invalid operation {acl.operation}"
    elif acl.permission not in (Permission.DENY, Permission.ALLOW):
        problem = f"Invalid permissionType {acl.permission}"
    elif not acl.name:
        problem = "Resource name should not be empty"
    elif acl.resource == Resource.CLUSTER and acl.name != CLUSTER_NAME:
        problem = f"The only valid name for the CLUSTER resource is {CLUSTER_NAME}"
    elif not acl.principal.startswith("User:") or acl.principal == "User:":
        problem = f"The principal must be User:name or User:*, not {acl.principal!r}"
    elif max(len(acl.name), len(acl.principal) - len("User:"), len(acl.host)) > NAME_CHARACTERS_MAX:
        problem = f"Names, principals and hosts of ACLs have at most {NAME_CHARACTERS_MAX} characters."
    elif not can_match(acl.host):
        problem = f"The host must be an IP address, a network such as 10.0.0.0/8, or *; {acl.host!r} would match no client"
    if problem:
        raise KafkaError(ErrorCode.INVALID_REQUEST, problem)
    if network_of(acl.host) is not None:
        check_finalized(image, RELEASE_0_3, f"An ACL for the network {acl.host}")
