"""ApiVersions (key 18), versions 0-5: list the served APIs with their versions, and the feature levels.

v1 throttle time · v2 same · v3 flexible, client's name and version, features · v4 features whose lowest version is 0 (KAFKA-17011).
v5 the cluster and the node that the client means to reach (KIP-1242). Our tagged field `any_order` lets responses pass each other,
`include_time` asks for the node's clock, and `include_urls` for its HTTP ports.
The response header is v0 in every version. The dispatcher responds to an unsupported version in version 0 (KIP-511). Produce is advertised from
version 0, because librdkafka needs it (KAFKA-18659); its versions 0-2 are refused.
"""

from __future__ import annotations

import re

from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.features import FEATURES, finalized_levels
from broker.serving.groups import is_enabled
from broker.serving.permissions import OPEN
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from chronik._kafka.protocol.api_table import ApiKey
from raft.core.cluster_id import fingerprint, shown_id

TELEMETRY_KEYS = (ApiKey.GET_TELEMETRY_SUBSCRIPTIONS, ApiKey.PUSH_TELEMETRY)
"""Advertised only while there is a subscription: each librdkafka client that sees them writes a line to stderr."""
SOFTWARE_CHARACTERS_MAX = 100
_SOFTWARE = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?\Z")


def handle(services: Services, request: Request, body: ApiVersionsRequest) -> ApiVersionsResponse:
    if request.api_version >= 3 and not (_SOFTWARE.match(body.client_software_name) and _SOFTWARE.match(body.client_software_version)):
        return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
    if (body.cluster_id is None) != (body.node_id == -1):
        return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
    if body.cluster_id is not None and (body.cluster_id, body.node_id) != (shown_id(services.broker.image.cluster_id), services.broker.node_id):
        return ApiVersionsResponse(error_code=ErrorCode.REBOOTSTRAP_REQUIRED)
    if request.api_version >= 3:
        request.connection.software = body.client_software_name[:SOFTWARE_CHARACTERS_MAX], body.client_software_version[:SOFTWARE_CHARACTERS_MAX]
    if body.any_order:
        request.connection.any_order = True
    services.broker.shares.sessions.note_request(request.connection)  # an idle worker probes with this API
    levels = finalized_levels(services.broker.image)
    hidden = set(() if services.broker.image.client_metrics else TELEMETRY_KEYS)
    if not (levels["group.version"] and is_enabled(services, "consumer")):
        hidden.add(ApiKey.CONSUMER_GROUP_HEARTBEAT)  # if any node lists it, franz-go does not fall back with an older coordinator
    if request.api_version < 5:  # the key is as new as this version, and kafka-python's `api_versions()` raises for one that it does not know
        hidden.add(ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE)
    lowest_feature = 0 if request.api_version >= 4 else 1  # KAFKA-17011: older clients do not accept a lowest version of 0
    response = ApiVersionsResponse(
        api_keys=[
            ApiVersion(api_key=key, min_version=low, max_version=high) for key, low, high in services.dispatcher.advertised() if key not in hidden
        ],
        supported_features=[
            SupportedFeatureKey(name=name, min_version=max(one.lowest, lowest_feature), max_version=one.highest) for name, one in FEATURES.items()
        ],
        finalized_features_epoch=services.broker.image.version,
        finalized_features=[
            FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level) for name, level in levels.items() if level
        ],
        any_order=body.any_order,
        time_ms=services.broker.wall_time_ms() if body.include_time else -1,
    )
    if body.include_urls:
        urls = services.broker.administration.http_urls
        response.fingerprint = fingerprint(shown_id(services.broker.image.cluster_id))
        response.admin_url = urls.admin
        response.registry_url = urls.registry
    return response


def on_error(body: ApiVersionsRequest, code: int, message: str) -> ApiVersionsResponse:
    return ApiVersionsResponse(error_code=code)


API = Api(
    ApiVersionsRequest,
    ApiVersionsResponse,
    versions=(0, 5),
    rights=OPEN,
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(ApiVersionsResponse),
    steady=True,
)
