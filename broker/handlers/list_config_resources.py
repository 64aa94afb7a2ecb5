"""ListConfigResources (key 74), versions 0-1: list the resources that have settings.

v0 lists only client metrics · v1 by type (KIP-1142): topics, brokers, broker loggers, client metrics, groups; no type = all.
"""

from __future__ import annotations

from functools import partial

from broker.io.steps import Steps, in_steps
from broker.network.request import Request
from broker.serving.altering import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC
from broker.serving.api import Api, only_code
from broker.serving.long_responses import Build
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.list_config_resources import ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse
from chronik._kafka.security.acls import Operation
from wal.entry import META_TOPIC

_TYPES = (TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP)


def handle(services: Services, request: Request, body: ListConfigResourcesRequest) -> Build:
    return partial(_build, services, request, body)


def _build(services: Services, request: Request, body: ListConfigResourcesRequest) -> Steps[ListConfigResourcesResponse]:
    wanted = {CLIENT_METRICS} if request.api_version == 0 else set(body.resource_types or _TYPES)
    if not wanted.issubset(_TYPES):
        return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
    image = services.broker.image
    found: list[ConfigResource] = []
    if TOPIC in wanted:
        found += yield from in_steps(ConfigResource(resource_name=name, resource_type=TOPIC) for name in image.topics if name != META_TOPIC)
    for kind in (BROKER, BROKER_LOGGER):
        if kind in wanted:
            found += [ConfigResource(resource_name=str(node_id), resource_type=kind) for node_id in image.brokers]
    for kind, names in ((CLIENT_METRICS, image.client_metrics), (GROUP, image.group_configs)):
        if kind in wanted:
            found += yield from in_steps(ConfigResource(resource_name=name, resource_type=kind) for name in names)
    return ListConfigResourcesResponse(config_resources=found)


def on_error(body: ListConfigResourcesRequest, code: int, message: str) -> ListConfigResourcesResponse:
    return ListConfigResourcesResponse(error_code=code)


API = Api(
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
    versions=(0, 1),
    rights=on_cluster(Operation.DESCRIBE_CONFIGS),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(ListConfigResourcesResponse),
)
