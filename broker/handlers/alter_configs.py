"""AlterConfigs (key 33), versions 0-2: replace all settings of a resource; those not named return to their defaults.

v1 same · v2 flexible. Superseded by IncrementalAlterConfigs (KIP-339); older tools still use it.
"""

from __future__ import annotations

from typing import Any

from broker.metadata.operations.operations import ConfigOp
from broker.network.request import Request
from broker.serving.altering import Alteration, Outcome, alter
from broker.serving.api import Api, Split
from broker.serving.permissions import on_settings
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.alter_configs import AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse
from chronik._kafka.security.acls import Operation


async def handle(services: Services, request: Request, body: AlterConfigsRequest) -> AlterConfigsResponse:
    alterations = [
        Alteration(resource.resource_type, resource.resource_name, [(config.name, config.value, int(ConfigOp.SET)) for config in resource.configs])
        for resource in body.resources
    ]
    return _response(body, await alter(services, alterations, body.validate_only, replace=True))


def on_error(body: AlterConfigsRequest, code: int, message: str) -> AlterConfigsResponse:
    return _response(body, [Outcome(code, message or None)] * len(body.resources))


def _response(body: AlterConfigsRequest, outcomes: list[Outcome]) -> AlterConfigsResponse:
    responses = [
        AlterConfigsResourceResponse(error_code=code, error_message=text, resource_type=resource.resource_type, resource_name=resource.resource_name)
        for resource, (code, text) in zip(body.resources, outcomes, strict=True)
    ]
    return AlterConfigsResponse(responses=responses)


def _replaces_cluster_settings(element: Any) -> bool:
    """AlterConfigs removes all settings that it does not name, also those of ACLs."""
    return element.resource_type == 4 and not element.resource_name


API = Api(
    AlterConfigsRequest,
    AlterConfigsResponse,
    versions=(0, 2),
    rights=on_settings(Operation.ALTER_CONFIGS, "responses", _replaces_cluster_settings, "; for all brokers together, also ALTER"),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("resources",), ("responses",))],
)
