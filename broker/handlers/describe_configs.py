"""DescribeConfigs (key 32), versions 1-4: return settings of topics, groups, client metrics, this broker and its loggers, with their source.

v1 source and synonyms · v2 same · v3 type and documentation · v4 flexible. Other resource types are INVALID_REQUEST. Without keys all settings are
returned; unknown keys are left out. With our own field `include_held`, a topic also says what it keeps beyond its retention.
"""

from __future__ import annotations

from collections.abc import Hashable

from broker.metadata.operations.named_configs import NAMED_RESOURCES
from broker.metadata.topic_names import check_topic_name
from broker.network.request import Request
from broker.serving.altering import BROKER, BROKER_LOGGER, GROUP, TOPIC, unsupported_resource
from broker.serving.api import Api, Split
from broker.serving.permissions import on_settings
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.serving.topic_settings import ConfigSource, DescribedSetting
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)
from chronik._kafka.security.acls import Operation


def handle(services: Services, request: Request, body: DescribeConfigsRequest) -> DescribeConfigsResponse:
    results = []
    held = services.broker.administration.held() if body.include_held else {}
    known: dict[Hashable, list[DescribeConfigsResourceResult]] = {}  # most topics have the same settings, and describing one takes half a millisecond
    for resource in body.resources:
        result = DescribeConfigsResult(error_message=None, resource_type=resource.resource_type, resource_name=resource.resource_name)
        try:
            key = _identity(services, resource)
            if key not in known:
                known[key] = [_encode(setting, body) for setting in _describe(services, resource)]
            result.configs = known[key]
            if resource.resource_type == TOPIC and resource.resource_name in held:
                result.held_bytes = held[resource.resource_name].size_bytes
                result.held_for = held[resource.resource_name].holders
        except KafkaError as error:
            result.error_code = error.code
            result.error_message = error.message or None
        results.append(result)
    return DescribeConfigsResponse(results=results)


def on_error(body: DescribeConfigsRequest, code: int, message: str) -> DescribeConfigsResponse:
    return DescribeConfigsResponse(
        results=[
            DescribeConfigsResult(
                error_code=code, error_message=message or None, resource_type=resource.resource_type, resource_name=resource.resource_name
            )
            for resource in body.resources
        ]
    )


def _identity(services: Services, resource: DescribeConfigsResource) -> Hashable:
    """Resources with the same identity have the same description."""
    keys = tuple(resource.configuration_keys or ())
    topic = services.topic(resource.resource_name) if resource.resource_type == TOPIC else None
    return (resource.resource_type, resource.resource_name if topic is None else frozenset(topic.configs.items()), keys)


def _describe(services: Services, resource: DescribeConfigsResource) -> list[DescribedSetting]:
    broker = services.broker
    view = services.settings()
    name = resource.resource_name
    keys = resource.configuration_keys or None
    if resource.resource_type == TOPIC:
        check_topic_name(name)
        topic = services.topic(name)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic {name!r}.")
        return view.topic(topic.configs, keys)
    if resource.resource_type == BROKER:
        if not name:
            return view.cluster_default(keys)
        if name != str(broker.node_id):
            text = f"Unexpected broker id, expected {broker.node_id} or an empty name, but received {name!r}: ask that broker itself."
            raise KafkaError(ErrorCode.INVALID_REQUEST, text)
        return view.broker(keys)
    if resource.resource_type in NAMED_RESOURCES:
        resources = NAMED_RESOURCES[resource.resource_type]
        resources.check_name(name)
        source = ConfigSource.GROUP if resource.resource_type == GROUP else ConfigSource.CLIENT_METRICS
        return view.resource(resources.definitions, source, resources.stored(broker.image).get(name, {}), keys)
    if resource.resource_type == BROKER_LOGGER:
        return services.loggers.describe(name, keys)
    raise unsupported_resource(resource.resource_type)


def _encode(setting: DescribedSetting, body: DescribeConfigsRequest) -> DescribeConfigsResourceResult:
    definition = setting.definition
    result = DescribeConfigsResourceResult(
        name=definition.name,
        value=setting.value,
        read_only=definition.read_only,
        config_source=setting.source,
        is_default=setting.source == ConfigSource.DEFAULT,
        is_sensitive=definition.sensitive,
        config_type=definition.type,
        documentation=definition.doc if body.include_documentation else None,
    )
    if body.include_synonyms:
        result.synonyms = [
            DescribeConfigsSynonym(name=name, value=None if definition.sensitive else value, source=source) for name, value, source in setting.origins
        ]
    return result


API = Api(
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    versions=(1, 4),
    rights=on_settings(Operation.DESCRIBE_CONFIGS, "results"),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("resources",), ("results",), elements=10, expanding=(("resources",), 10))],
)
