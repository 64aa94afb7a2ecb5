"""DescribeAcls (key 29), versions 1-3: list the ACLs that a filter selects. v2 flexible · v3 resource type USER (KIP-373).

In a filter, null names and the codes of ANY match everything; MATCH finds all ACLs that act on a resource.
"""

from __future__ import annotations

from itertools import groupby

from broker.io.steps import Steps
from broker.network.request import Request
from broker.security.acls import places_for, select
from broker.serving.api import Api, only_code
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.serving.turns import in_turns
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.delete_acls import DeleteAclsFilter
from chronik._kafka.protocol._generated.describe_acls import AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource


async def handle(services: Services, request: Request, body: DescribeAclsRequest) -> DescribeAclsResponse:
    check_active(services)
    return await in_turns(_describe(services, checked_filter(body)))


def _describe(services: Services, wanted: AclFilter) -> Steps[DescribeAclsResponse]:
    resources: list[DescribeAclsResource] = []
    for place in filter(None, places_for(services.broker.image.acls, wanted)):
        for (resource, pattern, name), acls in groupby(select(place, wanted), _resource_of):
            described = [
                AclDescription(principal=one.principal, host=one.host, operation=one.operation, permission_type=one.permission) for one in acls
            ]
            resources.append(DescribeAclsResource(resource_type=resource, resource_name=name, pattern_type=pattern, acls=described))
            yield 2 + len(described)
        yield sum(map(len, place.values())) // 2
    return DescribeAclsResponse(error_message=None, resources=resources)


def _resource_of(acl: Acl) -> tuple[int, int, str]:
    return acl.resource, acl.pattern, acl.name


def check_active(services: Services) -> None:
    """Raise KafkaError unless ACLs are enforced. Clients that manage them rely on this."""
    if not services.authorizer.active:
        text = "No Authorizer is configured. To enforce ACLs, set authorizer.class.name and super.users for all brokers (docs/guides/acls.md)."
        raise KafkaError(ErrorCode.SECURITY_DISABLED, text)


def checked_filter(asked: DescribeAclsRequest | DeleteAclsFilter) -> AclFilter:
    """Raises KafkaError for codes that do not exist."""
    wanted = AclFilter(
        asked.resource_type_filter,
        asked.resource_name_filter,
        asked.pattern_type_filter,
        asked.principal_filter,
        asked.host_filter,
        asked.operation,
        asked.permission_type,
    )
    for kind, code in ((Resource, wanted.resource), (Pattern, wanted.pattern), (Operation, wanted.operation), (Permission, wanted.permission)):
        if code not in set(kind):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The filter contains an unknown {kind.__name__.lower()}: {code}")
    return wanted


def on_error(body: DescribeAclsRequest, code: int, message: str) -> DescribeAclsResponse:
    return DescribeAclsResponse(error_code=code, error_message=message or None)


API = Api(
    DescribeAclsRequest,
    DescribeAclsResponse,
    versions=(1, 3),
    rights=on_cluster(Operation.DESCRIBE),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(DescribeAclsResponse),
)
