"""CreateTopics (key 19), versions 2-7: create topics. Any broker accepts the request and forwards it to the controller.

v4 -1 means the default · v5 flexible, the new topic's settings in the response (KIP-525) · v6 quota error · v7 topic id.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from broker.metadata.operations.controller import TopicResult
from broker.metadata.operations.operations import NewTopic
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.authorization import DENIED
from broker.serving.leaders_wait import wait_for_leaders
from broker.serving.permissions import Access, Need, Rule, each_topic
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from broker.serving.topic_settings import DescribedSetting, SettingsView
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.create_topics import (
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from chronik._kafka.security.acls import Operation, Resource


async def handle(services: Services, request: Request, body: CreateTopicsRequest) -> CreateTopicsResponse:
    asked: dict[str, CreatableTopic] = {topic.name: topic for topic in body.topics}
    repeated = {name for name, count in Counter(topic.name for topic in body.topics).items() if count > 1}
    results = {name: _check(topic, name in repeated) for name, topic in asked.items()}
    good = [name for name, result in results.items() if result is None]
    if good:
        topics = [_new_topic(asked[name]) for name in good]
        default = int_setting(services.broker.settings, "num.partitions")
        answers = await services.throttling.change_topics(
            request,
            topics,
            lambda topic: 0 if body.validate_only or services.topic(topic.name) else topic.partition_count(default),
            lambda allowed: services.broker.controller.create_topics(allowed, body.timeout_ms, body.validate_only),
            refuses=request.api_version >= 6,
        )
        results.update(zip(good, answers, strict=True))
        if not body.validate_only:
            created = [result.topic for result in answers if not result.error and result.topic is not None]
            await wait_for_leaders(services.broker, created, body.timeout_ms)
    view = services.settings()
    defaults = _describe(view.topic({}))
    return CreateTopicsResponse(topics=[_encode(view, defaults, name, result) for name, result in results.items() if result is not None])


def on_error(body: CreateTopicsRequest, code: int, message: str) -> CreateTopicsResponse:
    return CreateTopicsResponse(
        topics=[
            CreatableTopicResult(name=name, error_code=code, error_message=message or None, configs=[])
            for name in dict.fromkeys(topic.name for topic in body.topics)
        ]
    )


def _check(topic: CreatableTopic, repeated: bool) -> TopicResult | None:
    """Return the error of a topic that can be refused without asking the controller."""
    try:
        if repeated:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
        _new_topic(topic).check()
    except KafkaError as error:
        return TopicResult(error.code, error.message)
    return None


def _new_topic(topic: CreatableTopic) -> NewTopic:
    return NewTopic(
        topic.name,
        topic.num_partitions,
        topic.replication_factor,
        {assignment.partition_index: tuple(assignment.broker_ids) for assignment in topic.assignments},
        {config.name: config.value for config in topic.configs},
    )


def _describe(described: Iterable[DescribedSetting]) -> dict[str, CreatableTopicConfigs]:
    return {
        setting.definition.name: CreatableTopicConfigs(
            name=setting.definition.name,
            value=setting.value,
            read_only=False,
            config_source=setting.source,
            is_sensitive=setting.definition.sensitive,
        )
        for setting in described
    }


def _encode(view: SettingsView, defaults: dict[str, CreatableTopicConfigs], name: str, result: TopicResult) -> CreatableTopicResult:
    """`defaults`: settings of a topic without its own. Describing all settings takes half a millisecond, so only the topic's own are described."""
    topic = result.topic
    if result.error or topic is None:
        message = result.message or (result.error.name if result.error else None)
        return CreatableTopicResult(name=name, error_code=result.error, error_message=message, configs=[], topic_id=ZERO_ID)
    return CreatableTopicResult(
        name=name,
        topic_id=topic.topic_id,
        error_message=None,
        num_partitions=len(topic.partitions),
        replication_factor=len(topic.partitions[0].replicas) if topic.partitions else -1,
        configs=list((defaults | _describe(view.topic(topic.configs, topic.configs))).values()),
    )


def _created_topics(access: Access, body: Any, response: Any) -> None:
    for topic in response.topics:
        if not topic.error_code and not access.rights.may(Operation.DESCRIBE_CONFIGS, Resource.TOPIC, topic.name):
            topic.topic_config_error_code = DENIED[Resource.TOPIC]
            topic.num_partitions = topic.replication_factor = -1
            topic.configs = []


API = Api(
    CreateTopicsRequest,
    CreateTopicsResponse,
    versions=(2, 7),
    rights=Rule(any_of=[Need(Operation.CREATE, Resource.CLUSTER)], each=each_topic(Operation.CREATE), show=_created_topics),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("topics",), ("topics",), elements=250)],
)
