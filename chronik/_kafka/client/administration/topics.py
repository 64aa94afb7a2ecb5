"""Topics and settings: list, describe, create, alter, delete."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from chronik._clock import monotonic
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.setup_cache import Key
from chronik._kafka.client.errors import RefusedError, check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import create_partitions, create_topics, delete_topics, describe_configs, incremental_alter_configs
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from chronik._kafka.security.rights import Needs, on_cluster, on_group, on_topic

Row = dict[str, Any]

BY_NAME_VERSION = 5
"""Last version of DeleteTopics with a plain list of names."""
RESOURCES = {"topic": 2, "broker": 4, "client-metrics": 16, "group": 32}
SET, DELETE, APPEND, SUBTRACT = range(4)
_DEFAULTS = frozenset({4, 5})
"""Sources of settings that nobody has set: the broker's own configuration and the defaults."""
_SOURCES = {1: "topic", 2: "broker", 3: "all brokers", 4: "broker's file", 5: "default", 7: "client metrics", 8: "group"}


def summary(topic: MetadataResponseTopic) -> Row:
    """One line about a topic. `under_replicated` and `leaderless` count partitions."""
    partitions = topic.partitions
    return {
        "topic": topic.name,
        "partitions": len(partitions),
        "replicas": max((len(partition.replica_nodes) for partition in partitions), default=0),
        "under_replicated": sum(len(partition.isr_nodes) < len(partition.replica_nodes) for partition in partitions),
        "leaderless": sum(partition.leader_id < 0 for partition in partitions),
        "internal": topic.is_internal,
    }


def list_topics(client: Client, internal: bool) -> list[Row]:
    """Summaries of all topics, by name."""
    found = sorted(client.metadata().topics, key=lambda topic: topic.name or "")
    return [summary(topic) for topic in found if internal or not topic.is_internal]


def partition_rows(client: Client, topic: MetadataResponseTopic) -> list[Row]:
    """Leader, replicas and offsets of each partition. Offsets are None for a partition without a leader."""
    name = topic.name or ""
    led: list[TopicPartition] = [(name, partition.partition_index) for partition in topic.partitions if partition.leader_id in client.brokers]
    first, end = (list_offsets(client, dict.fromkeys(led, which)) for which in (EARLIEST, LATEST))
    return [
        {
            "partition": partition.partition_index,
            "leader": partition.leader_id if partition.leader_id >= 0 else None,
            "replicas": list(partition.replica_nodes),
            "isr": list(partition.isr_nodes),
            "first_offset": first.get((name, partition.partition_index)),
            "end_offset": end.get((name, partition.partition_index)),
        }
        for partition in sorted(topic.partitions, key=lambda partition: partition.partition_index)
    ]


def create(client: Client, name: str, partitions: int, replicas: int, config: Mapping[str, str]) -> Row:
    """Create a topic; -1 stands for the broker's default. Returns its summary when all its partitions have leaders."""
    configs = [create_topics.CreatableTopicConfig(name=key, value=value) for key, value in config.items()]
    topic = create_topics.CreatableTopic(name=name, num_partitions=partitions, replication_factor=replicas, assignments=[], configs=configs)
    request_creation(client, topic)

    def known() -> Row:
        found = client.metadata([name]).topics[0]
        missing = found.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION or any(partition.leader_id < 0 for partition in found.partitions)
        if found.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise RefusedError(f"topic {name} was created, but is hidden", found.error_code, needs=client.access.needs(on_topic(name, "describe")))
        check(ErrorCode.LEADER_NOT_AVAILABLE if missing else found.error_code, f"topic {name} was created, but has no leaders yet")
        return summary(found)

    return client.retry(known)


def request_creation(client: Client, topic: create_topics.CreatableTopic, validate_only: bool = False) -> create_topics.CreatableTopicResult:
    """Does not wait for leaders."""
    request = create_topics.CreateTopicsRequest(topics=[topic], timeout_ms=client.timeout_ms, validate_only=validate_only)

    def attempt() -> create_topics.CreatableTopicResult:
        answer = client.controller().ask(request, create_topics.CreateTopicsResponse).topics[0]
        check(answer.error_code, f"create topic {topic.name}", answer.error_message, client.access.needs(on_topic(topic.name, "create")))
        return answer

    return client.retry(attempt, repeatable=False)


def request_missing(client: Client, wanted: Sequence[create_topics.CreatableTopic]) -> None:
    """Create those of the topics that do not exist, and raise the first refusal. Does not wait for leaders.

    Brokers before 0.9.0 give a topic one replica by default, unless the request has `wants_safe_replicas`.
    """
    request = create_topics.CreateTopicsRequest(topics=list(wanted), timeout_ms=client.timeout_ms, wants_safe_replicas=True)

    def attempt() -> None:
        for answer in client.controller().ask(request, create_topics.CreateTopicsResponse).topics:
            if answer.error_code != ErrorCode.TOPIC_ALREADY_EXISTS:
                needs = client.access.needs(on_topic(answer.name, "create"))
                check(answer.error_code, f"create topic {answer.name}", answer.error_message, needs)

    client.retry(attempt, repeatable=False)


def add_partitions(client: Client, name: str, count: int) -> None:
    """Raise the number of partitions to `count`."""
    request = create_partitions.CreatePartitionsRequest(
        topics=[create_partitions.CreatePartitionsTopic(name=name, count=count, assignments=None)], timeout_ms=client.timeout_ms
    )

    def attempt() -> None:
        answer = client.controller().ask(request, create_partitions.CreatePartitionsResponse).results[0]
        check(answer.error_code, f"add partitions to topic {name}", answer.error_message, client.access.needs(on_topic(name, "alter")))

    client.retry(attempt, repeatable=False)


def delete(client: Client, names: Sequence[str]) -> None:
    """Delete topics with all their records."""
    request = delete_topics.DeleteTopicsRequest(topic_names=list(names), timeout_ms=client.timeout_ms)

    def attempt() -> None:
        answers = client.controller().ask(request, delete_topics.DeleteTopicsResponse, BY_NAME_VERSION).responses
        request.topic_names = [answer.name or "" for answer in answers if answer.error_code]  # a quota may refuse only some
        for answer in answers:
            needs = client.access.needs(on_topic(answer.name or "", "delete"))
            check(answer.error_code, f"delete topic {answer.name}", answer.error_message, needs)

    client.retry(attempt, repeatable=False)


# Settings

ALL_BROKERS = "all"
"""As the name of a broker: the settings that apply to all of them, unless one has its own."""


def settings(client: Client, kind: str, name: str) -> list[Row]:
    """All settings of a topic or broker: name, value, source, whether somebody has set it (`changed`)."""
    return _rows(describe_settings(client, kind, name))


def cached_settings(client: Client, key: Key) -> list[Row]:
    """Return `settings`, or at least those of the key. With a client `for_setup` they can be some seconds old, so no change should rest on them."""
    cached = client.cached(key)
    return settings(client, key.kind, key.name) if cached is None else _rows(cached)


def _rows(configs: Iterable[describe_configs.DescribeConfigsResourceResult]) -> list[Row]:
    return [
        {
            "name": config.name,
            "value": None if config.is_sensitive else config.value,
            "source": _SOURCES.get(config.config_source, "unknown"),
            "changed": config.config_source not in _DEFAULTS,
            "read_only": config.read_only,
        }
        for config in configs
    ]


def setting_values(client: Client, kind: str, name: str) -> dict[str, str]:
    """Return the values of `settings` by name, with "" for those that have none."""
    return {row["name"]: row["value"] or "" for row in settings(client, kind, name)}


def held(client: Client, name: str) -> Row:
    """The bytes that a topic keeps beyond its retention, and for whom. Only Chronik reports any, from 0.6.0 on."""
    resource = describe_configs.DescribeConfigsResource(resource_type=RESOURCES["topic"], resource_name=name, configuration_keys=["retention.ms"])
    request = describe_configs.DescribeConfigsRequest(resources=[resource], include_held=True)

    def attempt() -> Row:
        found = _connection(client, "topic", name).ask(request, describe_configs.DescribeConfigsResponse).results[0]
        check(found.error_code, f"topic {name}", found.error_message, client.access.needs(on_topic(name, "describe-configs")))
        return {"held_bytes": found.held_bytes, "held_for": list(found.held_for)}

    return client.retry(attempt)


def describe_settings(client: Client, kind: str, name: str, with_synonyms: bool = False) -> list[describe_configs.DescribeConfigsResourceResult]:
    """The settings as the broker describes them, by name."""
    resource = describe_configs.DescribeConfigsResource(
        resource_type=RESOURCES[kind], resource_name=_resource_name(kind, name), configuration_keys=None
    )
    request = describe_configs.DescribeConfigsRequest(resources=[resource], include_synonyms=with_synonyms)

    def attempt() -> list[describe_configs.DescribeConfigsResourceResult]:
        found = _connection(client, kind, name).ask(request, describe_configs.DescribeConfigsResponse).results[0]
        check(found.error_code, f"settings of {kind} {name}", found.error_message, _needs(client, kind, name, "describe-configs"))
        return sorted(found.configs, key=lambda config: config.name)

    return client.retry(attempt)


def change_settings(
    client: Client, kind: str, name: str, new: Mapping[str, str], unset: Iterable[str] = (), validate_only: bool = False, operation: int = SET
) -> None:
    """Set and unset settings of a topic or broker. All or none are changed. APPEND and SUBTRACT apply `new` to lists."""
    configs = [incremental_alter_configs.AlterableConfig(name=key, config_operation=operation, value=value) for key, value in new.items()]
    configs += [incremental_alter_configs.AlterableConfig(name=key, config_operation=DELETE, value=None) for key in unset]
    resource = incremental_alter_configs.AlterConfigsResource(
        resource_type=RESOURCES[kind], resource_name=_resource_name(kind, name), configs=configs
    )
    request = incremental_alter_configs.IncrementalAlterConfigsRequest(resources=[resource], validate_only=validate_only)

    def attempt() -> None:
        found = _connection(client, kind, name).ask(request, incremental_alter_configs.IncrementalAlterConfigsResponse).responses[0]
        check(found.error_code, f"change settings of {kind} {name}", found.error_message, _needs(client, kind, name, "alter-configs"))

    try:
        client.retry(attempt)
    finally:
        client.cache.setup.on_change(kind, name, monotonic())


def _connection(client: Client, kind: str, name: str) -> Any:
    """The broker that answers for a resource: a broker itself for its own settings."""
    if kind != "broker" or name == ALL_BROKERS:
        return client.controller()
    if not name.isdigit():
        raise RefusedError(f"broker '{name}'", ErrorCode.INVALID_REQUEST, f"give the id of the broker, a number, or {ALL_BROKERS}")
    return client.broker(int(name))


def _needs(client: Client, kind: str, name: str, operation: str) -> Needs:
    """The settings of brokers and of client metrics belong to the cluster."""
    if kind == "topic":
        return client.access.needs(on_topic(name, operation))
    if kind == "group":
        return client.access.needs(on_group(name, operation))
    return client.access.needs(on_cluster(operation))


def _resource_name(kind: str, name: str) -> str:
    return "" if kind == "broker" and name == ALL_BROKERS else name
