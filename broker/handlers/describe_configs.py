"""DescribeConfigs (key 32), versions 1-4: return settings of topics, groups, client metrics, this broker and its loggers, with their source.

v1 source and synonyms · v2 same · v3 type and documentation · v4 flexible. Other resource types are INVALID_REQUEST. Without keys all settings are
returned; unknown keys are left out. With our own field `include_held`, a topic also says what it keeps beyond its retention.
"""

from __future__ import annotations

from collections.abc import Mapping

from broker.metadata.operations.named_configs import NAMED_RESOURCES
from broker.metadata.topic_names import check_topic_name
from broker.network.request import Request
from broker.replicas.throttling import FOLLOWER_RATE, LEADER_RATE
from broker.serving.altering import BROKER, BROKER_LOGGER, GROUP, TOPIC, unsupported_resource
from broker.serving.api import Api, Split
from broker.serving.permissions import on_settings
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.serving.topic_settings import ConfigSource, DescribedSetting
from broker.settings import TOPIC_SETTINGS, SettingDefinition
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
    describer = _Describer(services, body)
    for resource in body.resources:
        result = DescribeConfigsResult(error_message=None, resource_type=resource.resource_type, resource_name=resource.resource_name)
        try:
            result.configs = describer.describe(resource)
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


class _Describer:
    """Describes the resources of one request. Topics and groups have most values in common, so it describes each value of a setting only once."""

    def __init__(self, services: Services, body: DescribeConfigsRequest) -> None:
        self._services = services
        self._body = body
        self._view = services.settings()
        self._known: dict[tuple[ConfigSource, str, str | None], list[DescribeConfigsResourceResult]] = {}

    def describe(self, resource: DescribeConfigsResource) -> list[DescribeConfigsResourceResult]:
        name = resource.resource_name
        keys = resource.configuration_keys or None
        if resource.resource_type == TOPIC:
            check_topic_name(name)
            topic = self._services.topic(name)
            if topic is None:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic {name!r}.")
            return self._with_overrides(TOPIC_SETTINGS, ConfigSource.TOPIC, topic.configs, keys)
        if resource.resource_type in NAMED_RESOURCES:
            resources = NAMED_RESOURCES[resource.resource_type]
            resources.check_name(name)
            source = ConfigSource.GROUP if resource.resource_type == GROUP else ConfigSource.CLIENT_METRICS
            return self._with_overrides(resources.definitions, source, resources.stored(self._services.broker.image).get(name, {}), keys)
        return [_encode(setting, self._body) for setting in self._of_broker(resource.resource_type, name, keys)]

    def _with_overrides(
        self, definitions: Mapping[str, SettingDefinition], source: ConfigSource, overrides: Mapping[str, str], keys: list[str] | None
    ) -> list[DescribeConfigsResourceResult]:
        results = []
        for name in definitions if keys is None else dict.fromkeys(keys):
            key = source, name, overrides.get(name)
            if key not in self._known:
                self._known[key] = [_encode(setting, self._body) for setting in self._view.resource(definitions, source, overrides, [name])]
            results += self._known[key]
        return results

    def _of_broker(self, resource_type: int, name: str, keys: list[str] | None) -> list[DescribedSetting]:
        node_id = self._services.broker.node_id
        if resource_type == BROKER_LOGGER:
            return self._services.loggers.describe(name, keys)
        if resource_type != BROKER:
            raise unsupported_resource(resource_type)
        if not name:
            return self._view.cluster_default(keys)
        if name != str(node_id):
            text = f"Unexpected broker id, expected {node_id} or an empty name, but received {name!r}: ask that broker itself."
            raise KafkaError(ErrorCode.INVALID_REQUEST, text)
        return [setting for setting in self._view.broker(keys) if keys is not None or not _is_unset_throttle(setting)]


def _is_unset_throttle(setting: DescribedSetting) -> bool:
    """Kafka lists a throttle only while it is set. Tools that remove one wait for it to disappear."""
    return setting.definition.name in (LEADER_RATE, FOLLOWER_RATE) and setting.source == ConfigSource.DEFAULT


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
