"""AlterConfigs (key 33), versions 0-2: replace all settings of a topic or a broker; those not named return to their defaults.

v1 same · v2 flexible. Superseded by IncrementalAlterConfigs (KIP-339); older tools still use it.
"""

from __future__ import annotations

from broker.handlers.altering import Alteration, alter
from broker.handlers.routes import typed_route
from broker.handlers.services import Services
from broker.metadata.operations.operations import ConfigOp
from broker.network.request import Request, Route
from broker.protocol._generated.alter_configs import AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse

KEY = 33
VERSIONS = (0, 2)


def route(services: Services) -> Route:
    return typed_route(services, KEY, VERSIONS, AlterConfigsRequest, handle, on_error)


async def handle(services: Services, request: Request, body: AlterConfigsRequest) -> AlterConfigsResponse:
    alterations = [
        Alteration(resource.resource_type, resource.resource_name, [(config.name, config.value, int(ConfigOp.SET)) for config in resource.configs])
        for resource in body.resources
    ]
    outcomes = await alter(services, alterations, body.validate_only, replace=True)
    return AlterConfigsResponse(
        responses=[
            AlterConfigsResourceResponse(
                error_code=code, error_message=text, resource_type=resource.resource_type, resource_name=resource.resource_name
            )
            for resource, (code, text) in zip(body.resources, outcomes, strict=True)
        ]
    )


def on_error(body: AlterConfigsRequest, code: int, message: str) -> AlterConfigsResponse:
    return AlterConfigsResponse(
        responses=[
            AlterConfigsResourceResponse(
                error_code=code, error_message=message or None, resource_type=resource.resource_type, resource_name=resource.resource_name
            )
            for resource in body.resources
        ]
    )
