"""Fills the `SetupCache` of a client, with requests that each name many topics or groups. Everything here raises ClientError or OSError."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from chronik._clock import monotonic
from chronik._kafka.client.administration.topics import RESOURCES
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.moves import METADATA_VERSION
from chronik._kafka.client.connection.setup_cache import METADATA, Key, Version
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from chronik._kafka.security.acls import Operation

NAMES_IN_REQUEST = 50
SETTINGS_IN_REQUEST = 10
"""One request has the settings of so many topics or groups. A broker would split a larger one, and a busy one rests after each part."""


def prefetch(client: Client) -> Version | None:
    """Read the keys that the cache lacks, and return their version. Only Chronik has one, from 0.6.0 on; otherwise the cache stays empty.

    It asks the controller, which has all changes that were confirmed. It makes one attempt, and leaves the cache empty after a failure.
    """
    cache = client.cache.setup
    began_s = monotonic()
    version = None
    values: dict[Key, Any] = {}
    try:
        connection = client.controller()
        number = connection.metadata_version()
        if number is not None:
            values = _read(connection, cache.missing((client.cluster_id, number), began_s))
            version = client.cluster_id, number
    finally:
        cache.store(version, values, began_s)
    return version


def _read(connection: Connection, keys: list[Key]) -> dict[Key, Any]:
    """It leaves out the settings of topics that the user may not read, or each would be a refusal in the audit log."""
    values = dict(_settings(connection, [key for key in keys if key.kind == "group"]))
    values |= _metadata(connection, sorted({key.name for key in keys if key.kind != "group"}))

    def may_read(name: str) -> bool:
        topic = values.get(Key(METADATA, name))
        return topic is not None and bool(topic.topic_authorized_operations & (1 << Operation.DESCRIBE_CONFIGS))

    return values | dict(_settings(connection, [key for key in keys if key.kind == "topic" and may_read(key.name)]))


def _portions(items: Sequence[Any], size: int = NAMES_IN_REQUEST) -> Iterator[Sequence[Any]]:
    return (items[first : first + size] for first in range(0, len(items), size))


def _metadata(connection: Connection, names: list[str]) -> Iterator[tuple[Key, Any]]:
    for portion in _portions(names):
        topics = [MetadataRequestTopic(name=name) for name in portion]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=False, include_topic_authorized_operations=True)
        for topic in connection.ask(request, MetadataResponse, METADATA_VERSION).topics:
            if topic.name and not topic.error_code:
                yield Key(METADATA, topic.name), topic


def _settings(connection: Connection, keys: list[Key]) -> Iterator[tuple[Key, Any]]:
    """A response tells its results apart only by their names, so each choice of settings has requests of its own."""
    alike: dict[Key, list[DescribeConfigsResource]] = {}
    for key in keys:
        chosen = None if key.settings is None else list(key.settings)
        resource = DescribeConfigsResource(resource_type=RESOURCES[key.kind], resource_name=key.name, configuration_keys=chosen)
        alike.setdefault(key._replace(name=""), []).append(resource)
    for key, resources in alike.items():
        for portion in _portions(resources, SETTINGS_IN_REQUEST):
            for result in connection.ask(DescribeConfigsRequest(resources=list(portion)), DescribeConfigsResponse).results:
                if not result.error_code:
                    yield key._replace(name=result.resource_name), result.configs


def prefetch_coordinators(client: Client, groups: Collection[str]) -> None:
    """The broker must know version 4 of the request."""
    for portion in _portions(sorted(groups)):
        request = FindCoordinatorRequest(key_type=0, coordinator_keys=list(portion))
        for one in client.any().ask(request, FindCoordinatorResponse).coordinators:
            if not one.error_code:
                client.cache.setup.coordinators[one.key] = FindCoordinatorResponse(node_id=one.node_id, host=one.host, port=one.port)
