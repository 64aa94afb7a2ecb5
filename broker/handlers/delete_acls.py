"""DeleteAcls (key 31), versions 1-3: delete all ACLs that filters select, and return them. v2 flexible · v3 resource type USER (KIP-373)."""

from __future__ import annotations

from itertools import product

from msgspec.structs import replace

from broker.handlers.describe_acls import check_active, checked_filter
from broker.io.steps import Steps, in_steps
from broker.metadata.operations.acls import AT_ONCE_MAX, DeleteAcls
from broker.metadata.operations.draft import ItemResult
from broker.network.request import Request
from broker.security.acl_table import AclTable
from broker.security.acls import Acls, of_named_resource
from broker.serving.api import Api, Split
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.serving.turns import in_turns
from chronik._kafka.errors import KafkaError
from chronik._kafka.protocol._generated.delete_acls import (
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Permission

TIMEOUT_MS = 30_000
SEARCHED_MAX = AT_ONCE_MAX
PART = 2_000
"""ACLs in each part of a search that is too long for one operation."""


async def handle(services: Services, request: Request, body: DeleteAclsRequest) -> DeleteAclsResponse:
    check_active(services)
    found: list[ItemResult | None] = []
    filters = []
    for one in body.filters:
        try:
            filters.append(checked_filter(one))
        except KafkaError as error:
            found.append(ItemResult.of(error))
        else:
            found.append(None)
    deleted = iter(await _delete(services, filters))
    return DeleteAclsResponse(filter_results=[await in_turns(_encode(one if one is not None else next(deleted))) for one in found])


async def _delete(services: Services, filters: list[AclFilter]) -> list[ItemResult]:
    """Delete in steps, because each filter may search and match all ACLs. A filter does not return what an earlier step has deleted."""
    results: list[ItemResult] = []
    while rest := filters[len(results) :]:
        acls = AclTable.of(services.broker.image.acls)
        if acls.count > AT_ONCE_MAX and of_named_resource(acls, rest[0]) is None:
            results.append(await _delete_in_parts(services, rest[0], acls.count // PART))
            continue
        try:
            results += await services.broker.controller.delete_acls(_first_step(acls, rest), TIMEOUT_MS)
        except KafkaError as error:
            results += [ItemResult.of(error)] * len(rest)
    return results


async def _delete_in_parts(services: Services, wanted: AclFilter, parts: int) -> ItemResult:
    """ACLs that allow go first: a deletion that is half done must not give anybody more rights."""
    deleted: list[Acl] = []
    permissions = (Permission.ALLOW, Permission.DENY) if wanted.permission == Permission.ANY else (wanted.permission,)
    for permission, part in product(permissions, range(parts)):
        try:
            result = await services.broker.controller.submit(DeleteAcls((replace(wanted, permission=permission),), part, parts), TIMEOUT_MS)
        except KafkaError as error:
            return replace(ItemResult.of(error), acls=tuple(deleted))
        deleted += result.items[0].acls
    return ItemResult(acls=tuple(deleted))


def _first_step(acls: Acls, filters: list[AclFilter]) -> list[AclFilter]:
    """The first filters that search at most SEARCHED_MAX ACLs together; at least one."""
    total = AclTable.of(acls).count
    searched = 0
    for count, wanted in enumerate(filters):
        named = of_named_resource(acls, wanted)
        searched += total if named is None else len(named)
        if count and searched > SEARCHED_MAX:
            return filters[:count]
    return filters


def _encode(result: ItemResult) -> Steps[DeleteAclsFilterResult]:
    matching = yield from in_steps(
        DeleteAclsMatchingAcl(
            error_message=None,
            resource_type=acl.resource,
            resource_name=acl.name,
            pattern_type=acl.pattern,
            principal=acl.principal,
            host=acl.host,
            operation=acl.operation,
            permission_type=acl.permission,
        )
        for acl in result.acls
    )
    return DeleteAclsFilterResult(error_code=result.error, error_message=result.message, matching_acls=matching)


def on_error(body: DeleteAclsRequest, code: int, message: str) -> DeleteAclsResponse:
    return DeleteAclsResponse(filter_results=[DeleteAclsFilterResult(error_code=code, error_message=message or None) for _ in body.filters])


API = Api(
    DeleteAclsRequest,
    DeleteAclsResponse,
    versions=(1, 3),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("filters",), ("filter_results",))],
)
