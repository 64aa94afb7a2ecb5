"""CreateAcls (key 30), versions 1-3: add ACLs, each with its own result. v2 flexible · v3 resource type USER (KIP-373).

One that exists already is no error. Any broker accepts the request and forwards it to the controller.
"""

from __future__ import annotations

from broker.handlers.describe_acls import check_active
from broker.network.request import Request
from broker.protocol._generated.create_acls import AclCreationResult, CreateAclsRequest, CreateAclsResponse
from broker.security.acls import Acl, Operation
from broker.serving.api import Api, Split
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services

TIMEOUT_MS = 30_000


async def handle(services: Services, request: Request, body: CreateAclsRequest) -> CreateAclsResponse:
    check_active(services)
    acls = [
        Acl(one.resource_type, one.resource_name, one.resource_pattern_type, one.principal, one.host, one.operation, one.permission_type)
        for one in body.creations
    ]
    results = await services.broker.controller.create_acls(acls, TIMEOUT_MS) if acls else ()
    return CreateAclsResponse(results=[AclCreationResult(error_code=one.error, error_message=one.message) for one in results])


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
