"""UpdateFeatures (key 57), versions 0-2: finalize an upgrade, by asking for the highest `metadata.version`; levels cannot be lowered.

v1 kind of change, validate only · v2 one result for all. Kafka's levels rise by themselves, so any other request only confirms them.
"""

from __future__ import annotations

from broker.metadata.levels import FEATURE_LEVEL, GROUP_KINDS, is_finalized
from broker.metadata.operations.operations import UseLevel
from broker.metadata.operations.upgrade import FinalizeUpgrade, check_finalizable
from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.features import FEATURES, finalized_levels
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.update_features import FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse
from chronik._kafka.security.acls import Operation

UPGRADE = 1
"""The other kinds of change are downgrades. Whoever asks for one does not want to close the way back."""


async def handle(services: Services, request: Request, body: UpdateFeaturesRequest) -> UpdateFeaturesResponse:
    levels, updates = finalized_levels(services.broker.image), body.feature_updates
    for update in updates:
        if problem := _problem(update, levels):
            text = f"Invalid update version {update.max_version_level} for feature {update.feature}. {problem}"
            raise KafkaError(ErrorCode.INVALID_UPDATE_VERSION, text)
    if any(update.feature == "metadata.version" and update.max_version_level == FEATURES[update.feature].highest for update in updates):
        await _finalize(services, body)
    elif not body.validate_only and any(update.max_version_level > FEATURES[update.feature].with_older_nodes for update in updates):
        await services.broker.controller.submit(UseLevel(GROUP_KINDS), body.timeout_ms)
    results = [UpdatableFeatureResult(feature=update.feature, error_message=None) for update in updates]
    return UpdateFeaturesResponse(error_message=None, results=results)


async def _finalize(services: Services, body: UpdateFeaturesRequest) -> None:
    image = services.broker.image
    is_downgrade = any(update.allow_downgrade or update.upgrade_type != UPGRADE for update in body.feature_updates)
    if not is_finalized(image, FEATURE_LEVEL) and not is_downgrade:
        check_finalizable(image, image.brokers)
        await services.broker.controller.submit(FinalizeUpgrade(FEATURE_LEVEL, body.validate_only), body.timeout_ms)


def _problem(update: FeatureUpdateKey, levels: dict[str, int]) -> str:
    if update.feature not in levels:
        return f"The features are {', '.join(levels)}."
    wanted, current, highest = update.max_version_level, levels[update.feature], FEATURES[update.feature].highest
    if wanted > highest:
        return f"This version supports up to level {highest}."
    if wanted > current:
        return "Some nodes run an older version; upgrade them first."
    if wanted < current:
        return f"It has level {current}, which follows from the version of the nodes and cannot be lowered."
    return ""


def on_error(body: UpdateFeaturesRequest, code: int, message: str) -> UpdateFeaturesResponse:
    return UpdateFeaturesResponse(error_code=code, error_message=message or None)


API = Api(
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
    versions=(0, 2),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(UpdateFeaturesResponse),
)
