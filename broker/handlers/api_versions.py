"""ApiVersions (key 18), versions 0-4: list the served APIs with their versions, and the feature levels.

v1 throttle time · v2 same · v3 flexible, client's name and version, features · v4 features whose lowest version is 0 (KAFKA-17011).
The response header is v0 in every version. The dispatcher responds to an unsupported version in version 0 (KIP-511). Produce is advertised from
version 0, because librdkafka needs it (KAFKA-18659); its versions 0-2 are refused.
"""

from __future__ import annotations

import re

from broker.errors import ErrorCode
from broker.network.request import Request
from broker.protocol._generated.api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from broker.serving.api import Api, only_code
from broker.serving.permissions import OPEN
from broker.serving.routes import returning
from broker.serving.services import Services

# Kafka's tools enable their functions by the finalized level of metadata.version. 25 = 4.0-IV3, 7 = 3.3-IV3.
METADATA_VERSION = 25
METADATA_VERSION_LOWEST = 7
# With transaction.version 2 (KIP-890), ending a transaction bumps the producer epoch; clients use EndTxn 5 and do not send AddPartitionsToTxn.
TRANSACTION_VERSION = 2

_SOFTWARE = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?\Z")


def handle(services: Services, request: Request, body: ApiVersionsRequest) -> ApiVersionsResponse:
    if request.api_version >= 3 and not (_SOFTWARE.match(body.client_software_name) and _SOFTWARE.match(body.client_software_version)):
        return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
    lowest_feature = 0 if request.api_version >= 4 else 1  # KAFKA-17011: older clients do not accept a lowest version of 0
    return ApiVersionsResponse(
        api_keys=[ApiVersion(api_key=key, min_version=low, max_version=high) for key, low, high in services.dispatcher.advertised()],
        supported_features=[
            SupportedFeatureKey(name="metadata.version", min_version=METADATA_VERSION_LOWEST, max_version=METADATA_VERSION),
            SupportedFeatureKey(name="transaction.version", min_version=lowest_feature, max_version=TRANSACTION_VERSION),
        ],
        finalized_features_epoch=services.broker.image.version,
        finalized_features=[
            FinalizedFeatureKey(name="metadata.version", max_version_level=METADATA_VERSION, min_version_level=METADATA_VERSION),
            FinalizedFeatureKey(name="transaction.version", max_version_level=TRANSACTION_VERSION, min_version_level=TRANSACTION_VERSION),
        ],
    )


def on_error(body: ApiVersionsRequest, code: int, message: str) -> ApiVersionsResponse:
    return ApiVersionsResponse(error_code=code)


API = Api(
    ApiVersionsRequest,
    ApiVersionsResponse,
    versions=(0, 4),
    rights=OPEN,
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(ApiVersionsResponse),
)
