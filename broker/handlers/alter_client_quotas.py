"""AlterClientQuotas (key 49), versions 0-1: set and remove quotas of users, client ids and IP addresses (KIP-546).

v1 flexible. Any broker accepts the request and forwards it to the controller.
"""

from __future__ import annotations

from broker.metadata.operations.quotas import QuotaChange
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.alter_client_quotas import AlterClientQuotasRequest, AlterClientQuotasResponse
from chronik._kafka.protocol._generated.alter_client_quotas import AlterClientQuotasResponseEntryData as Result
from chronik._kafka.security.acls import Operation
from chronik._kafka.security.quotas import entity_of

TIMEOUT_MS = 30_000


async def handle(services: Services, request: Request, body: AlterClientQuotasRequest) -> AlterClientQuotasResponse:
    changes = [
        QuotaChange(
            entity_of((part.entity_type, part.entity_name) for part in entry.entity),
            tuple((op.key, None if op.remove else op.value) for op in entry.ops),
        )
        for entry in body.entries
    ]
    items = await services.broker.controller.alter_quotas(changes, body.validate_only, TIMEOUT_MS)
    pairs = zip(body.entries, items, strict=True)
    return AlterClientQuotasResponse(entries=[Result(error_code=item.error, error_message=item.message, entity=one.entity) for one, item in pairs])


def on_error(body: AlterClientQuotasRequest, code: int, message: str) -> AlterClientQuotasResponse:
    return AlterClientQuotasResponse(entries=[Result(error_code=code, error_message=message or None, entity=one.entity) for one in body.entries])


API = Api(
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    versions=(0, 1),
    rights=on_cluster(Operation.ALTER_CONFIGS),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("entries",), ("entries",), elements=100)],
)
