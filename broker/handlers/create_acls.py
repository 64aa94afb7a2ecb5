"""CreateAcls (key 30), versions 1-3: add ACLs, each with its own result. v2 flexible · v3 resource type USER (KIP-373).

One that exists already is no error. Any broker accepts the request and forwards it to the controller.
"""

from __future__ import annotations

from broker.handlers.describe_acls import check_active
from broker.metadata.operations.acls import check_acl
from broker.metadata.operations.draft import ItemResult
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import KafkaError
from chronik._kafka.protocol._generated.create_acls import AclCreationResult, CreateAclsRequest, CreateAclsResponse
from chronik._kafka.security.acls import Acl, Operation

TIMEOUT_MS = 30_000


async def handle(services: Services, request: Request, body: CreateAclsRequest) -> CreateAclsResponse:
    check_active(services)
    acls = [
        Acl(one.resource_type, one.resource_name, one.resource_pattern_type, one.principal, one.host, one.operation, one.permission_type)
        for one in body.creations
    ]
    results: dict[Acl, ItemResult] = {}
    for acl in acls:
        try:
            check_acl(services.broker.image, acl)  # A controller of an older version would store any host.
        except KafkaError as error:
            results[acl] = ItemResult.of(error)
    if valid := [acl for acl in acls if acl not in results]:
        results.update(zip(valid, await services.broker.controller.create_acls(valid, TIMEOUT_MS), strict=True))
    return CreateAclsResponse(results=[AclCreationResult(error_code=results[acl].error, error_message=results[acl].message) for acl in acls])


def on_error(body: CreateAclsRequest, code: int, message: str) -> CreateAclsResponse:
    return CreateAclsResponse(results=[AclCreationResult(error_code=code, error_message=message or None) for _ in body.creations])


API = Api(
    CreateAclsRequest,
    CreateAclsResponse,
    versions=(1, 3),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("creations",), ("results",), elements=250)],
)
