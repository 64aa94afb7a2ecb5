"""IncrementalAlterConfigs (key 44), versions 0-1: set, delete, append to and subtract from settings of any resource (KIP-339).

v1 flexible. The changes of one resource are applied together or not at all; resources are independent. Appending to a list that is not set starts
with its default.
"""

from __future__ import annotations

from typing import Any

from broker.network.request import Request
from broker.serving.altering import Alteration, Outcome, alter
from broker.serving.api import Api, Split
from broker.serving.permissions import on_settings
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.settings.broker import ACL_SETTINGS
from chronik._kafka.protocol._generated.incremental_alter_configs import (
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from chronik._kafka.security.acls import Operation


async def handle(services: Services, request: Request, body: IncrementalAlterConfigsRequest) -> IncrementalAlterConfigsResponse:
    alterations = [
        Alteration(
            resource.resource_type, resource.resource_name, [(config.name, config.value, config.config_operation) for config in resource.configs]
        )
        for resource in body.resources
    ]
    return _response(body, await alter(services, alterations, body.validate_only, replace=False))


def on_error(body: IncrementalAlterConfigsRequest, code: int, message: str) -> IncrementalAlterConfigsResponse:
    return _response(body, [Outcome(code, message or None)] * len(body.resources))


def _response(body: IncrementalAlterConfigsRequest, outcomes: list[Outcome]) -> IncrementalAlterConfigsResponse:
    responses = [
        AlterConfigsResourceResponse(error_code=code, error_message=text, resource_type=resource.resource_type, resource_name=resource.resource_name)
        for resource, (code, text) in zip(body.resources, outcomes, strict=True)
    ]
    return IncrementalAlterConfigsResponse(responses=responses)


def _changes_acl_settings(element: Any) -> bool:
    return element.resource_type == 4 and any(config.name in ACL_SETTINGS for config in element.configs)


API = Api(
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
    versions=(0, 1),
    rights=on_settings(Operation.ALTER_CONFIGS, "responses", _changes_acl_settings, "; for `super.users` and the like, also ALTER"),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("resources",), ("responses",))],
)
