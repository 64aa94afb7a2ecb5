"""DescribeClientQuotas (key 48), versions 0-1: return no quotas, because none can be set. Kafka's tools ask for them when they list users (KIP-546).

v1 flexible.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.protocol._generated.describe_client_quotas import DescribeClientQuotasRequest, DescribeClientQuotasResponse
from broker.security.acls import Operation
from broker.serving.api import Api
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services


def handle(services: Services, request: Request, body: DescribeClientQuotasRequest) -> DescribeClientQuotasResponse:
    return DescribeClientQuotasResponse(error_message=None, entries=[])


def on_error(body: DescribeClientQuotasRequest, code: int, message: str) -> DescribeClientQuotasResponse:
    return DescribeClientQuotasResponse(error_code=code, error_message=message or None, entries=None)


API = Api(
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    versions=(0, 1),
    rights=on_cluster(Operation.DESCRIBE_CONFIGS),
    handler=returning(handle),
    on_error=on_error,
)
